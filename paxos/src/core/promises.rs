//! What acceptors have promised a candidate or leader, and what they reported with it: phase 1 of Paxos.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::report::{AcceptorId, Reported};
use crate::planted;
use crate::types::{Accepted, Member, Membership, NodeId, Slot, StorageId};

/// The promises at one ballot.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Promises {
    reports: BTreeMap<NodeId, Report>,
    /// For each slot the entry of the highest ballot reported, as long as it has not been adopted.
    found: BTreeMap<Slot, Accepted>,
}

/// How far an acceptor has reported.
#[derive(Clone, Debug, Hash)]
struct Report {
    /// The reporter's disk.
    storage: StorageId,
    /// Everything up to this slot has been reported; [`Slot::MAX`] when all has.
    covered: Slot,
    /// The reporter's watermark.
    chosen: Slot,
    /// The slots of which it cannot tell what it has accepted.
    damaged: BTreeSet<Slot>,
}

/// Whether a quorum of the voters takes part, each with its admitted disk. `with` gives the disk of a node that takes part.
pub(super) fn is_quorum(members: &Membership, with: impl Fn(NodeId) -> Option<StorageId>) -> bool {
    members.is_quorum(|member| with(member.node).is_some_and(|storage| member.admits(storage)))
}

impl Promises {
    /// Takes in one chunk of a promise; `known` is where reports begin. Returns whether it told anything new.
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
        let told = report.covered;
        report.covered = told.max(last);
        // Nothing changes any more in what has been told once: who has a record back tells of it, too.
        report.damaged.retain(|slot| !within(slot) || damaged.contains(slot));
        let untold = damaged.into_iter().filter(|slot| within(slot) && *slot > told);
        report.damaged.extend(untold);
        for (slot, accepted) in entries {
            if within(&slot) && !planted::is("promise_entries_dropped") {
                self.find(slot, accepted, planted::is("wrong_ballot_of_promises"));
            }
        }
        last > told
    }

    /// The candidate's own report: all that its log holds above the watermark is found at the end, by
    /// [`add_own`](Self::add_own).
    pub(super) fn take_own(&mut self, (own, storage): AcceptorId, chosen: Slot, damaged: BTreeSet<Slot>) {
        self.reports.insert(own, Report { storage, covered: Slot::MAX, chosen, damaged });
    }

    /// Adds what the candidate's own log holds above the watermark.
    pub(super) fn add_own<'a>(&mut self, held: impl Iterator<Item = (Slot, &'a Accepted)>) {
        for (slot, accepted) in held {
            self.find(slot, accepted.clone(), false);
        }
    }

    /// Of two entries for one slot the one with the higher ballot counts.
    fn find(&mut self, slot: Slot, accepted: Accepted, is_wrong: bool) {
        let is_wrong = is_wrong || planted::is("wrong_ballot_adopted");
        let known = self.found.get(&slot);
        if known.is_none_or(|known| (known.ballot < accepted.ballot) != is_wrong) {
            self.found.insert(slot, accepted);
        }
    }

    /// Keeps the promises of these nodes only.
    pub(super) fn keep(&mut self, of: impl Fn(NodeId) -> bool) {
        self.reports.retain(|node, _| of(*node));
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node)
    }

    /// Whether a quorum of these voters has reported everything, and everything that any of them knows to be chosen is
    /// known here.
    pub(super) fn are_complete(&self, members: &Membership, chosen: Slot) -> bool {
        let done = |report: &&Report| report.covered == Slot::MAX;
        let with = |node| self.reports.get(&node).filter(done).map(|report| report.storage);
        let inherited = self.reports.values().filter(done).map(|report| report.chosen);
        is_quorum(members, with) && inherited.max().is_none_or(|inherited| inherited <= chosen)
    }

    /// The last slot that anybody has accepted something at, or may have.
    pub(super) fn last(&self) -> Slot {
        let damaged = self.reports.values().filter_map(|report| report.damaged.last().copied());
        let found = self.found.keys().next_back().copied();
        damaged.chain(found).max().unwrap_or_default()
    }

    /// Whether a quorum of these voters has told what it has accepted at `slot`: where its record is damaged, a voter
    /// tells nothing.
    pub(super) fn tell_of(&self, slot: Slot, members: &Membership) -> bool {
        let is_whole = self.reports.values().all(|report| report.damaged.is_empty());
        if is_whole || planted::is("damaged_slot_counts") {
            return true;
        }
        let tells = |report: &&Report| {
            report.covered == Slot::MAX && report.chosen < slot && !report.damaged.contains(&slot)
        };
        is_quorum(members, |node| self.reports.get(&node).filter(tells).map(|report| report.storage))
    }

    /// What is still to be asked of the voters: from which slot on. `known` is where reports begin.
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

    /// Whose records of `slot` are damaged, as they have told: they may have them back.
    pub(super) fn damaged_at(&self, slot: Slot) -> impl Iterator<Item = NodeId> + '_ {
        let damaged = self.reports.iter().filter(move |(_, report)| report.damaged.contains(&slot));
        damaged.map(|(node, _)| *node)
    }

    /// The entry that an earlier leader may have got chosen at `slot`, if any was found. It is handed out once.
    pub(super) fn take_found(&mut self, slot: Slot) -> Option<Accepted> {
        self.found.remove(&slot)
    }
}
