//! The promises that a candidate or leader has collected in phase 1, and the entries reported with them.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::report::{AcceptorId, Reported};
use crate::{
    support::SmallMap,
    types::{Accepted, Member, Membership, NodeId, Slot, StorageId},
};

/// The promises for one ballot.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Promises {
    reports: SmallMap<NodeId, Report>,
    /// The highest-ballot entry reported for each slot that has not been re-proposed yet.
    found: BTreeMap<Slot, Accepted>,
}

/// One acceptor's promise, assembled from its chunks.
#[derive(Clone, Debug, Hash)]
struct Report {
    /// The acceptor's storage id.
    storage: StorageId,
    /// All slots up to this one have been reported. [`Slot::MAX`] when the promise is complete.
    covered: Slot,
    /// The acceptor's commit index.
    chosen: Slot,
    /// The slots whose records are damaged on the acceptor.
    damaged: BTreeSet<Slot>,
}

/// Whether the participating nodes form a quorum, counting only voters that still have the disk with which
/// they were admitted. `with` returns a node's storage id if it participates.
pub(super) fn is_quorum(members: &Membership, with: impl Fn(NodeId) -> Option<StorageId>) -> bool {
    members.is_quorum(|member| with(member.node).is_some_and(|storage| member.admits(storage)))
}

impl Promises {
    /// Records one chunk of a promise. `known` is the local commit index, after which reports begin. Returns
    /// whether the chunk covered new slots.
    pub(super) fn take(
        &mut self,
        (from, storage): AcceptorId,
        chosen: Slot,
        known: Slot,
        reported: Reported,
    ) -> bool {
        let Reported { first, last, entries, damaged } = reported;
        let new = || Report { storage, covered: known, chosen, damaged: BTreeSet::new() };
        let report = self.reports.entry(from).or_insert_with(new);
        if report.storage != storage {
            *report = new();
        }
        report.chosen = report.chosen.max(chosen);
        if first > report.covered.next() {
            return false;
        }
        let within = |slot: &Slot| (first..=last).contains(slot);
        let covered = report.covered;
        report.covered = covered.max(last);
        // A slot that was reported intact stays intact, even if a later chunk lists it as damaged. A damaged
        // slot becomes intact when the acceptor recovers its record.
        report.damaged.retain(|slot| !within(slot) || damaged.contains(slot));
        let unreported = damaged.into_iter().filter(|slot| within(slot) && *slot > covered);
        report.damaged.extend(unreported);
        for (slot, accepted) in entries {
            if within(&slot) {
                self.find(slot, accepted);
            }
        }
        last > covered
    }

    /// Records the candidate's own promise. Its entries are added when phase 1 ends, by
    /// [`add_own`](Self::add_own).
    pub(super) fn take_own(&mut self, (own, storage): AcceptorId, chosen: Slot, damaged: BTreeSet<Slot>) {
        self.reports.insert(own, Report { storage, covered: Slot::MAX, chosen, damaged });
    }

    /// Adds the candidate's own entries above the commit index.
    pub(super) fn add_own<'a>(&mut self, held: impl Iterator<Item = (Slot, &'a Accepted)>) {
        for (slot, accepted) in held {
            self.find(slot, accepted.clone());
        }
    }

    /// Keeps the entry with the highest ballot for each slot (P2c in *Paxos Made Simple*).
    fn find(&mut self, slot: Slot, accepted: Accepted) {
        let known = self.found.get(&slot);
        if known.is_none_or(|known| known.ballot < accepted.ballot) {
            self.found.insert(slot, accepted);
        }
    }

    /// Retains only the promises of the nodes that satisfy `of`.
    pub(super) fn keep(&mut self, of: impl Fn(NodeId) -> bool) {
        self.reports.retain(|node, _| of(*node));
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node)
    }

    /// Whether `node` has reported completely, even if from a disk that has no vote.
    pub(super) fn has_complete(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.covered == Slot::MAX)
    }

    /// Whether a quorum of `members` has reported completely, and the local commit index `chosen` has reached
    /// that of every complete report.
    pub(super) fn are_complete(&self, members: &Membership, chosen: Slot) -> bool {
        let done = |report: &&Report| report.covered == Slot::MAX;
        let with = |node| self.reports.get(&node).filter(done).map(|report| report.storage);
        let inherited = self.reports.values().filter(done).map(|report| report.chosen);
        is_quorum(members, with) && inherited.max().is_none_or(|inherited| inherited <= chosen)
    }

    /// The highest slot reported as accepted or damaged.
    pub(super) fn last(&self) -> Slot {
        let damaged = self.reports.values().filter_map(|report| report.damaged.last().copied());
        let found = self.found.keys().next_back().copied();
        damaged.chain(found).max().unwrap_or_default()
    }

    /// Whether a quorum of `members` has reported on `slot`. A voter whose record of it is damaged does not
    /// count.
    pub(super) fn quorum_reported(&self, slot: Slot, members: &Membership) -> bool {
        let is_whole = self.reports.values().all(|report| report.damaged.is_empty());
        is_whole || self.quorum_covers(slot, members)
    }

    /// The value of a slot that `members` had chosen before these promises were requested, once a quorum has reported
    /// on it. That quorum includes a voter of the choosing ballot, and all higher ballots have the same value.
    pub(super) fn value_of_chosen(&self, slot: Slot, members: &Membership) -> Option<Accepted> {
        self.found.get(&slot).filter(|_| self.quorum_covers(slot, members)).cloned()
    }

    fn quorum_covers(&self, slot: Slot, members: &Membership) -> bool {
        let covers = |report: &&Report| {
            report.covered == Slot::MAX && report.chosen < slot && !report.damaged.contains(&slot)
        };
        is_quorum(members, |node| self.reports.get(&node).filter(covers).map(|report| report.storage))
    }

    /// The voters whose promises are incomplete, each with the first slot still needed. `known` is the local
    /// commit index.
    pub(super) fn missing(&self, members: &Membership, known: Slot) -> Vec<(NodeId, Slot)> {
        let ask = |voter: &Member| {
            let report = self.reports.get(&voter.node);
            match report.filter(|report| voter.admits(report.storage)) {
                None => Some((voter.node, known.next())),
                Some(report) if report.covered < Slot::MAX => Some((voter.node, report.covered.next())),
                Some(_) => None,
            }
        };
        members.voting().filter_map(ask).collect()
    }

    /// The voters that reported `slot` as damaged. They may have recovered the record since.
    pub(super) fn damaged_at(&self, slot: Slot) -> impl Iterator<Item = NodeId> + '_ {
        let damaged = self.reports.iter().filter(move |(_, report)| report.damaged.contains(&slot));
        damaged.map(|(node, _)| *node)
    }

    /// Takes the highest-ballot entry reported for `slot`, which may have been chosen under an earlier
    /// leader.
    pub(super) fn take_found(&mut self, slot: Slot) -> Option<Accepted> {
        self.found.remove(&slot)
    }
}
