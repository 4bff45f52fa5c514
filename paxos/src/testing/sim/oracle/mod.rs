//! The safety oracle. It sees every disk and every message, so it knows what is chosen before any replica
//! does.

mod messages;
mod replica;

use core::any::Any;
use std::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec,
    vec::Vec,
};

use super::disk::DiskState;
use crate::types::{
    Ballot, Entry, HardState, Incarnation, Member, Membership, NodeId, Slot, StorageId, WriteOp,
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

/// Returns a violation of `$oracle` unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $oracle:literal, $($detail:tt)+) => {
        if !$condition {
            return Err($crate::testing::sim::Violation::new($oracle, std::format!($($detail)+)));
        }
    };
}
pub(super) use self::replica::{alarm, within_bounds};
pub(super) use ensure;

/// The durable votes for one slot and ballot.
#[derive(Debug)]
struct Votes {
    ballot: Ballot,
    entry: Entry,
    acceptors: BTreeSet<Acceptor>,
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
    start: Option<Slot>,
    promised_by: BTreeSet<Acceptor>,
    /// The slot of the last membership proposed at this ballot.
    membership: Slot,
}

/// Everything that an acceptor has claimed in its messages and its status.
#[derive(Debug, Default)]
struct Claims {
    promised: Ballot,
    accepted: BTreeMap<Slot, Ballot>,
    /// For each promise, the slots that it must report, each with its ballot, or `None` if the record is
    /// damaged.
    held: BTreeMap<Ballot, BTreeMap<Slot, Option<Ballot>>>,
    /// The newest snapshot that it has reported.
    snapshot: Slot,
    /// The acceptor lost its newest snapshots, and has not yet reported one that covers its trimmed log.
    lost_snapshots: bool,
}

/// Checks I1 to I6 on every durable write, every message and every restart.
#[derive(Debug)]
pub struct Oracle {
    memberships: Vec<InForce>,
    votes: BTreeMap<Slot, Vec<Votes>>,
    values: BTreeMap<(Slot, Ballot), Entry>,
    decided: Vec<Entry>,
    ballots: BTreeMap<Ballot, BallotInfo>,
    claims: BTreeMap<Acceptor, Claims>,
    /// The log hash at each slot for which a replica has reported one.
    hashes: BTreeMap<Slot, u64>,
}

impl Oracle {
    /// Creates the oracle of a group with this initial membership.
    pub fn new(membership: Membership) -> Self {
        let first = InForce { at: Slot::ZERO, floor: Ballot::ZERO, membership };
        Self {
            memberships: vec![first],
            votes: BTreeMap::new(),
            values: BTreeMap::new(),
            decided: Vec::new(),
            ballots: BTreeMap::new(),
            claims: BTreeMap::new(),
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
        let values: BTreeSet<&[u8]> = votes.iter().map(|votes| &votes.entry.payload[..]).collect();
        (votes.len(), values.len())
    }

    /// Checks a write as a replica submits it. `view` is the disk before the write.
    pub(super) fn submitted(&mut self, acceptor: Acceptor, view: &DiskState, op: &WriteOp) -> Check {
        let node = acceptor.0;
        match op {
            WriteOp::HardState { state, .. } => {
                ensure!(
                    state.promised >= view.hard.promised,
                    "I6",
                    "{node} lowers its promise from {} to {}",
                    view.hard.promised,
                    state.promised
                );
                ensure!(
                    state.chosen >= view.hard.chosen,
                    "I4",
                    "{node} lowers its commit index from {} to {}",
                    view.hard.chosen,
                    state.chosen
                );
                if state.promised > view.hard.promised {
                    let held = view.entries.range(view.hard.chosen.next()..);
                    let held = held.map(|(slot, accepted)| (*slot, Some(accepted.ballot)));
                    let damaged = view.damaged.range(view.hard.chosen.next()..);
                    let held = held.chain(damaged.map(|slot| (*slot, None))).collect();
                    self.claims.entry(acceptor).or_default().held.insert(state.promised, held);
                }
            }
            WriteOp::Accept { slot, ballot, entry, .. } => {
                self.one_value(*slot, *ballot, entry)?;
                ensure!(
                    *ballot >= view.hard.promised || self.decided(*slot) == Some(entry),
                    "promise",
                    "{node} accepts slot {slot} at {ballot}, but has promised {}",
                    view.hard.promised
                );
                ensure!(*slot > view.trimmed, "I7", "{node} writes slot {slot}, which it has trimmed");
                ensure!(
                    *slot > view.hard.chosen || self.decided(*slot) == Some(entry),
                    "I1",
                    "{node} overwrites slot {slot}, which it holds as chosen, with another value"
                );
            }
            WriteOp::Trim { .. } | WriteOp::RemoveGroup { .. } => {}
        }
        Ok(())
    }

    /// Checks a write that has become durable. `disk` includes it.
    pub(super) fn durable(
        &mut self,
        acceptor: Acceptor,
        op: &WriteOp,
        disk: &DiskState,
        before: HardState,
    ) -> Check {
        let node = acceptor.0;
        match op {
            WriteOp::Accept { slot, ballot, entry, .. } => self.vote(acceptor, *slot, *ballot, entry),
            WriteOp::HardState { state, .. } => {
                ensure!(
                    state.promised >= before.promised,
                    "I6",
                    "the promise of {node} went back from {} to {}",
                    before.promised,
                    state.promised
                );
                self.ballots.entry(state.promised).or_default().promised_by.insert(acceptor);
                self.holds_chosen(node, disk, before.chosen, state.chosen)
            }
            WriteOp::Trim { .. } | WriteOp::RemoveGroup { .. } => Ok(()),
        }
    }

    /// I2: at most one value per slot and ballot, on any disk and in any message.
    fn one_value(&mut self, slot: Slot, ballot: Ballot, entry: &Entry) -> Check {
        let known = self.values.entry((slot, ballot)).or_insert_with(|| entry.clone());
        ensure!(known == entry, "I2", "two values for slot {slot} at ballot {ballot}");
        Ok(())
    }

    fn vote(&mut self, acceptor: Acceptor, slot: Slot, ballot: Ballot, entry: &Entry) -> Check {
        self.one_value(slot, ballot, entry)?;
        let votes = self.votes.entry(slot).or_default();
        let place = votes.iter().position(|votes| votes.ballot == ballot).unwrap_or_else(|| {
            votes.push(Votes { ballot, entry: entry.clone(), acceptors: BTreeSet::new() });
            votes.len() - 1
        });
        votes[place].acceptors.insert(acceptor);
        if slot <= self.chosen() {
            self.still_one(slot)?;
            self.lower_floor(slot);
        }
        while let Some((ballot, entry)) = self.quorum_at(self.chosen().next()) {
            let (at, entry) = (self.chosen().next(), entry.clone());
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
        let open = self.values.range((self.chosen().next(), Ballot::ZERO)..);
        let proposed = open.filter_map(|(_, entry)| Membership::from_entry(entry));
        proposed.filter(move |membership| membership.version == next)
    }

    /// Whether an earlier leader has proposed this entry for this slot.
    pub(super) fn proposed_before(&self, slot: Slot, ballot: Ballot, entry: &Entry) -> bool {
        let mut earlier = self.values.range((slot, Ballot::ZERO)..(slot, ballot));
        earlier.any(|(_, proposed)| proposed == entry)
    }

    /// All chosen memberships, each with the slot of its entry.
    pub(super) fn memberships(&self) -> impl Iterator<Item = (Slot, &Membership)> {
        self.memberships.iter().map(|in_force| (in_force.at, &in_force.membership))
    }

    /// I11: only the voters of the slot's membership count, and only with the disks that they were admitted
    /// with.
    fn is_quorum(&self, slot: Slot, acceptors: &BTreeSet<Acceptor>) -> bool {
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

    /// I4: up to its commit index, a disk holds exactly the chosen values.
    fn holds_chosen(&self, node: NodeId, disk: &DiskState, from: Slot, upto: Slot) -> Check {
        for slot in (from.0 + 1..=upto.0).map(Slot) {
            ensure!(
                slot <= self.chosen(),
                "I4",
                "{node} marks slot {slot} as chosen, but no quorum has accepted it"
            );
            let held = disk.entries.get(&slot).map(|accepted| &accepted.entry);
            ensure!(
                slot <= disk.trimmed || disk.damaged.contains(&slot) || held == self.decided(slot),
                "I4",
                "{node} marks slot {slot} as chosen, but holds a different value"
            );
        }
        Ok(())
    }

    fn learned(&self, node: NodeId, chosen: Slot) -> Check {
        ensure!(
            chosen <= self.chosen(),
            "I4",
            "{node} reports slot {chosen} as chosen, but the last chosen slot is {}",
            self.chosen()
        );
        Ok(())
    }
}
