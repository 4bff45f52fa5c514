//! The safety oracle. It sees every disk and every message, so it knows what is chosen before any replica
//! does.

mod conformance;
mod messages;
mod replica;

use core::any::Any;
use std::{collections::BTreeMap, string::String, vec, vec::Vec};

use super::disk::DiskState;
use crate::{
    support::{SmallMap, SmallSet},
    types::{Ballot, Entry, Incarnation, Member, Membership, NodeId, Slot, StorageId, WriteOp},
};

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant: `I1` to `I14` for safety, `L1` to `L3` for liveness, or a word for any other
    /// guarantee.
    pub oracle: &'static str,
    /// What was observed.
    pub detail: String,
}

impl Violation {
    pub(super) fn new(oracle: &'static str, detail: impl Into<String>) -> Self {
        Self { oracle, detail: detail.into() }
    }

    pub(super) fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Self::new("panic", text.unwrap_or("a panic without a message"))
    }
}

pub(super) type Check = Result<(), Violation>;

/// Whether `.ci/helpers/planted` has silenced the other oracles, to see whether the specification alone rejects a bug.
pub(super) fn is_silenced() -> bool {
    cfg!(paxos_planted) && std::env::var_os("PAXOS_SPECIFICATION_ONLY").is_some()
}

/// Returns a violation of `$oracle` unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $oracle:literal, $($detail:tt)+) => {
        if !$condition && !$crate::testing::sim::oracle::is_silenced() {
            return Err($crate::testing::sim::Violation::new($oracle, std::format!($($detail)+)));
        }
    };
}
pub(super) use self::{
    conformance::{Conformance, StepCounts},
    replica::within_bounds,
};
pub(super) use ensure;

/// The durable votes for one slot and ballot.
#[derive(Debug)]
struct Votes {
    ballot: Ballot,
    entry: Entry,
    acceptors: SmallSet<Acceptor>,
}

/// A node together with its disk. A node with a new disk is a different acceptor.
pub(super) type Acceptor = (NodeId, StorageId);

/// A membership that is in force from the slot after `at`.
#[derive(Debug)]
struct InForce {
    at: Slot,
    /// The lowest ballot at which it was chosen. A proposal for a later slot at a lower ballot was made under
    /// an older membership, so it does not count, however many acceptors it reached.
    floor: Ballot,
    membership: Membership,
}

#[derive(Debug, Default)]
struct BallotInfo {
    incarnation: Option<Incarnation>,

    promised_by: SmallSet<Acceptor>,
}

/// What an acceptor has claimed about its snapshots.
#[derive(Debug, Default)]
struct Claims {
    /// The newest snapshot that it has reported.
    snapshot: Slot,
    /// The acceptor lost its newest snapshots, and has not yet reported one that covers its trimmed log.
    lost_snapshots: bool,
}

/// Checks every durable write, every message and every restart.
#[derive(Debug)]
pub struct Oracle {
    pub(super) conformance: Conformance,
    memberships: Vec<InForce>,
    votes: BTreeMap<Slot, Vec<Votes>>,

    decided: Vec<Entry>,
    ballots: SmallMap<Ballot, BallotInfo>,
    claims: SmallMap<Acceptor, Claims>,
    /// The log hash at each slot for which a replica has reported one.
    hashes: BTreeMap<Slot, u64>,
}

impl Oracle {
    /// Creates the oracle of a group with this initial membership.
    pub fn new(membership: Membership) -> Self {
        let first = InForce { at: Slot::ZERO, floor: Ballot::ZERO, membership };
        Self {
            conformance: Conformance::new(first.membership.clone()),
            memberships: vec![first],
            votes: BTreeMap::new(),

            decided: Vec::new(),
            ballots: SmallMap::new(),
            claims: SmallMap::new(),
            hashes: BTreeMap::new(),
        }
    }

    /// The last slot up to which every slot has been durably accepted by a quorum at a single ballot.
    pub const fn chosen(&self) -> Slot {
        Slot(self.decided.len() as u64)
    }

    /// The entry chosen at `slot`.
    pub fn decided(&self, slot: Slot) -> Option<&Entry> {
        let index = usize::try_from(slot.0.checked_sub(1)?).ok()?;
        self.decided.get(index)
    }

    /// The highest ballot that any node has promised or used.
    pub fn highest_ballot(&self) -> Ballot {
        self.ballots.keys().next_back().copied().unwrap_or_default()
    }

    /// Whether a quorum has ever promised a ballot of this node.
    pub(super) fn was_elected(&self, node: NodeId) -> bool {
        let mut own = self.ballots.iter().rev().filter(|(ballot, _)| ballot.node == node);
        own.any(|(_, info)| {
            let mut memberships = self.memberships.iter();
            memberships.any(|in_force| self.is_quorum(in_force.at.next(), &info.promised_by))
        })
    }

    /// The number of different ballots, and of different values, durably accepted at `slot`.
    pub(super) fn contention(&self, slot: Slot) -> (usize, usize) {
        let votes = self.votes.get(&slot).map_or(&[][..], Vec::as_slice);
        let values: SmallSet<&[u8]> = votes.iter().map(|votes| &votes.entry.payload[..]).collect();
        (votes.len(), values.len())
    }

    /// Checks a write as a replica submits it. `view` is the disk before the write, and `covered` the last slot whose
    /// state the node can recover without its log.
    pub(super) fn submitted(
        &mut self,
        node: NodeId,
        view: &DiskState,
        covered: Slot,
        ops: &[WriteOp],
    ) -> Check {
        self.conformance.submitted(node, ops, covered)?;
        let mut hard = view.hard;
        for op in ops {
            match op {
                WriteOp::HardState { state, .. } => {
                    ensure!(
                        state.promised >= hard.promised && state.chosen >= hard.chosen,
                        "I6",
                        "{node} goes back from {hard:?} to {state:?}"
                    );
                    hard = *state;
                }
                WriteOp::Accept { slot, .. } => {
                    ensure!(*slot > view.trimmed, "I7", "{node} writes slot {slot}, which it has trimmed");
                }
                WriteOp::Trim { upto, .. } => {
                    ensure!(
                        *upto <= covered && *upto <= hard.chosen,
                        "I7",
                        "{node} trims up to {upto}; its newest snapshot is of {covered}, its commit index {}",
                        hard.chosen
                    );
                }
                WriteOp::RemoveGroup { .. } => {}
            }
        }
        Ok(())
    }

    /// Checks one atomic write that has become durable.
    pub(super) fn durable(&mut self, acceptor: Acceptor, ops: &[&WriteOp]) -> Check {
        let mut verdict = self.conformance.durable(acceptor.0, ops);
        for op in ops {
            match op {
                WriteOp::Accept { slot, ballot, entry, .. } => {
                    verdict = verdict.and(self.vote(acceptor, *slot, *ballot, entry));
                }
                WriteOp::HardState { state, .. } => {
                    self.ballots.entry(state.promised).or_default().promised_by.insert(acceptor);
                }
                WriteOp::RemoveGroup { .. } => {
                    self.claims.remove(&acceptor);
                }
                WriteOp::Trim { .. } => {}
            }
        }
        verdict
    }

    fn vote(&mut self, acceptor: Acceptor, slot: Slot, ballot: Ballot, entry: &Entry) -> Check {
        let votes = self.votes.entry(slot).or_default();
        let place = votes
            .iter()
            .position(|votes| votes.ballot == ballot && votes.entry == *entry)
            .unwrap_or_else(|| {
                votes.push(Votes { ballot, entry: entry.clone(), acceptors: SmallSet::new() });
                votes.len() - 1
            });
        votes[place].acceptors.insert(acceptor);
        if slot <= self.chosen() {
            self.still_one(slot)?;
            self.lower_floor(slot);
        }
        while let Some((ballot, entry)) = self.quorum_at(self.chosen().next()) {
            let at = self.chosen().next();
            let entry = entry.clone();
            let next = Membership::from_entry(&entry);
            self.decided.push(entry);
            self.still_one(at)?;
            if let Some(membership) = next.filter(|next| next.version == self.membership().version + 1) {
                let floor = ballot;
                self.memberships.push(InForce { at, floor, membership });
            }
        }
        Ok(())
    }

    /// A slot that is already chosen may later reach a quorum at a lower ballot too.
    fn lower_floor(&mut self, slot: Slot) {
        let chosen = self.quorum_at(slot).map(|(ballot, _)| ballot);
        let mut memberships = self.memberships.iter_mut();
        if let Some(in_force) = memberships.find(|in_force| in_force.at == slot && slot > Slot::ZERO) {
            in_force.floor = in_force.floor.min(chosen.unwrap_or(in_force.floor));
        }
    }

    fn in_force(&self, slot: Slot) -> &InForce {
        let mut memberships = self.memberships.iter().rev();
        let found = memberships.find(|in_force| in_force.at < slot);
        found.unwrap_or(&self.memberships[0])
    }

    /// The latest chosen membership.
    pub fn membership(&self) -> &Membership {
        &self.in_force(Slot::MAX).membership
    }

    /// The proposed memberships that may still become the next one.
    pub(super) fn proposed_memberships(&self) -> impl Iterator<Item = Membership> {
        let next = self.membership().version + 1;
        let open = self.conformance.proposals().range((self.chosen().next(), Ballot::ZERO)..);
        let proposed = open.filter_map(|(_, entry)| Membership::from_entry(entry));
        proposed.filter(move |membership| membership.version == next)
    }

    /// Whether an earlier leader has proposed this entry for this slot.
    pub(super) fn proposed_before(&self, slot: Slot, ballot: Ballot, entry: &Entry) -> bool {
        let mut earlier = self.conformance.proposals().range((slot, Ballot::ZERO)..(slot, ballot));
        earlier.any(|(_, proposed)| proposed == entry)
    }

    /// All chosen memberships, each with the slot of its entry.
    pub(super) fn memberships(&self) -> impl Iterator<Item = (Slot, &Membership)> {
        self.memberships.iter().map(|in_force| (in_force.at, &in_force.membership))
    }

    /// Only the voters of the slot's membership count, and only with the disks that they were admitted
    /// with.
    fn is_quorum(&self, slot: Slot, acceptors: &SmallSet<Acceptor>) -> bool {
        let membership = &self.in_force(slot).membership;
        let voted = |member: &&Member| {
            let admitted = |(node, storage): &Acceptor| {
                *node == member.node && member.storage.is_none_or(|admitted| admitted == *storage)
            };
            acceptors.iter().any(admitted)
        };
        2 * membership.voting().filter(voted).count() > membership.voting().count()
    }

    /// The lowest ballot at which a quorum accepted `slot`, and its entry. All earlier slots must be chosen.
    fn quorum_at(&self, slot: Slot) -> Option<(Ballot, &Entry)> {
        let votes = self.votes.get(&slot)?.iter();
        let floor = self.in_force(slot).floor;
        let chosen = votes.filter(|votes| votes.ballot >= floor && self.is_quorum(slot, &votes.acceptors));
        chosen.min_by_key(|votes| votes.ballot).map(|votes| (votes.ballot, &votes.entry))
    }

    /// I1: no quorum ever accepts a different value at a chosen slot.
    fn still_one(&self, slot: Slot) -> Check {
        let decided = self.decided(slot);
        let floor = self.in_force(slot).floor;
        for votes in self.votes.get(&slot).into_iter().flatten() {
            ensure!(
                decided == Some(&votes.entry)
                    || votes.ballot < floor
                    || !self.is_quorum(slot, &votes.acceptors),
                "I1",
                "two values chosen at slot {slot}, the second at ballot {}",
                votes.ballot
            );
        }
        Ok(())
    }
}
