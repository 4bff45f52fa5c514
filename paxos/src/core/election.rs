//! Leader election: pre-vote and phase 1.
//!
//! When its election timer fires, a replica first asks the voters whether they *would* promise, without
//! raising any ballot (the *pre-vote* of Ongaro's dissertation, section 9.6). This keeps a node that cannot
//! win from disrupting the group. If a quorum agrees, the replica becomes a [`Candidate`] with a ballot above
//! any it has seen, and collects promises (phase 1 of Paxos). It becomes leader once it has a quorum of
//! promises and has learned every entry that those voters know to be chosen.
//!
//! A replica with a damaged chosen entry runs phase 1 only to repair it. Its peers may hold the entry without knowing
//! that it is chosen, and be unable to lead until they have this replica's state.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{
    Base,
    alarm::Alarm,
    message::Message,
    promises::{Promises, is_quorum},
    report::{AcceptorId, Reported},
    transition::Transition,
};
use crate::{
    support::SmallMap,
    types::{Ballot, NodeId, Slot, StorageId, Time},
};

/// How far above its commit index a replica may plausibly hold entries, in addition to its window. This
/// allows for the stored commit index lagging after a crash.
const MAX_PLAUSIBLE_TAIL: u64 = 1 << 20;

/// A pre-vote in progress.
#[derive(Clone, Debug, Hash)]
pub(super) struct PreVote {
    pub(super) ballot: Ballot,
    /// The voters that granted the pre-vote, with their storage ids.
    granted: SmallMap<NodeId, StorageId>,
}

impl PreVote {
    /// Starts a pre-vote if this node is eligible to lead.
    pub(super) fn begin(base: &mut Base) -> Option<Self> {
        base.introduce_to_voters();
        if !base.is_voter() || base.is_witness() {
            base.repeat_evidence_of_fork();
            return None;
        }
        if base.bound_until(None).is_some() {
            base.schedule_early_election();
            return None;
        }
        if base.following.is_held || (!base.could_lead() && base.repairable_by_promises().is_none()) {
            return None;
        }
        let ballot = base.next_ballot()?;
        let others = base.log.members().voters().filter(|voter| *voter != base.identity.node).collect();
        base.broadcast_evidence();
        base.send_all(others, Message::Canvass { ballot, chosen: base.log.chosen() });
        Some(Self { ballot, granted: SmallMap::from([base.own()]) })
    }

    pub(super) fn on_granted(&mut self, base: &Base, (from, storage): AcceptorId) -> Transition {
        self.granted.insert(from, storage);
        self.conclude(base)
    }

    /// Becomes a candidate if a quorum has granted the pre-vote.
    pub(super) fn conclude(&self, base: &Base) -> Transition {
        if is_quorum(base.log.members(), |node| self.granted.get(&node).copied()) {
            Transition::Campaign { released: None, by_hand: false }
        } else {
            Transition::Stay
        }
    }
}

/// A replica in phase 1.
#[derive(Clone, Debug, Hash)]
pub(super) struct Candidate {
    pub(super) ballot: Ballot,
    /// The promises received so far, including this node's own once it is durable.
    pub(super) promises: Promises,
    retry_at: Time,
    /// For a repair: from the first damaged slot to the commit index when the promises were requested. They do not
    /// determine a value that was chosen later.
    repairs: Option<RangeInclusive<Slot>>,
    /// The ballot of the leader that is transferring leadership to this candidate.
    released: Option<Ballot>,
    /// A client explicitly asked for this node to lead.
    pub(super) by_hand: bool,
}

impl Candidate {
    /// Starts phase 1 at a new ballot, unless a grant or a tombstone forbids it. For `released` and `by_hand`, see
    /// the fields of the same names.
    pub(super) fn campaign(base: &mut Base, released: Option<Ballot>, by_hand: bool) -> Option<Self> {
        base.release_grant(released);
        if base.bound_until(None).is_some() || base.has_forgotten_after(base.log.chosen()) {
            return None;
        }
        base.reset_election_timer();
        let ballot = base.next_ballot()?;
        base.log.promise(ballot);

        let damaged = base.repairable_by_promises();
        let repairs = damaged.map(|first| first..=base.log.chosen());
        let from = damaged.unwrap_or(base.log.chosen().next());
        let voters = base.log.members().voters().map(|voter| (voter, from)).collect();
        base.ask_for_promises(ballot, voters, released);
        let promises = Promises::default();
        let retry_at = base.retry_at();
        Some(Self { ballot, promises, retry_at, repairs, released, by_hand })
    }

    /// The last slot on which the voters need not report.
    fn known(&self, base: &Base) -> Slot {
        self.repairs.as_ref().map_or(base.log.chosen(), |slots| slots.start().previous())
    }

    /// Counts this node's own promise, which is now durable.
    pub(super) fn on_own_promise(&mut self, base: &mut Base) -> Transition {
        let chosen = base.log.chosen();
        let damaged = base.log.damage.lost_from(chosen.next()).collect();
        self.promises.take_own(base.own(), chosen, damaged);
        self.conclude(base)
    }

    pub(super) fn on_promise(
        &mut self,
        base: &mut Base,
        from: AcceptorId,
        chosen: Slot,
        reported: Reported,
        deadline: Time,
    ) -> Transition {
        if self.promises.take(from, chosen, self.known(base), reported) {
            self.retry_at = base.retry_at();
            base.wait_until(Some(deadline));
        }
        base.log.note_commit_index(from.0, chosen);
        self.conclude(base)
    }

    /// Becomes leader once a quorum has reported completely and the local commit index has reached the
    /// highest one reported.
    pub(super) fn conclude(&self, base: &mut Base) -> Transition {
        if let Some(slots) = &self.repairs {
            return self.repair(base, slots);
        }
        if !self.promises.are_complete(base.log.members(), base.log.chosen()) {
            return Transition::Stay;
        }
        let is_too_low = self.ballot < base.log.membership().ballot || self.ballot.round < base.first_round();
        if is_too_low || !base.is_voter() {
            // The ballot was picked before this node learned the current membership.
            base.reset_election_timer();
            base.schedule_early_election();
            return Transition::Follow(None);
        }
        Transition::Lead
    }

    /// Rewrites the damaged chosen entries in `slots` that the promises determine.
    fn repair(&self, base: &mut Base, slots: &RangeInclusive<Slot>) -> Transition {
        let log = &mut base.log;
        let mut next = Transition::StepDown;
        let lost: Vec<Slot> =
            log.damage.lost_from(*slots.start()).take_while(|slot| slot <= slots.end()).collect();
        for slot in lost {
            match self.promises.value_of_chosen(slot, log.members()) {
                Some(accepted) => _ = log.repair(slot, accepted),
                None => next = Transition::Stay,
            }
        }
        next
    }

    /// Retries missing promises or chunks. Starts a new pre-vote if the election timer has expired.
    pub(super) fn on_time(&mut self, base: &mut Base) -> Transition {
        if !self.promises.has(base.identity.node) {
            // This node's own promise is not durable yet, and a new ballot would only queue behind that
            // write.
            return Transition::Stay;
        }
        if base.is_election_due() {
            return Transition::PreVote;
        }
        if base.now >= self.retry_at {
            self.retry_at = base.retry_at();
            let missing = self.promises.missing(base.log.members(), self.known(base));
            base.ask_for_promises(self.ballot, missing, self.released);
        }
        Transition::Stay
    }

    pub(super) fn deadline(&self, base: &Base) -> Option<Time> {
        if !self.promises.has(base.identity.node) {
            // No other input may arrive, and a stall must still be noticed.
            return base.disk_stalls_at().filter(|at| *at > base.now);
        }
        Some(base.election_at().map_or(self.retry_at, |at| at.min(self.retry_at)))
    }
}

impl Base {
    /// The first damaged slot that the current voters have chosen, if the others could determine its value, and no
    /// snapshot is about to replace it.
    fn repairable_by_promises(&self) -> Option<Slot> {
        let log = &self.log;
        let first = log.damage.lost_from(log.membership().at.next()).next()?;
        let is_possible = first <= log.chosen()
            && log.members().is_quorum(|voter| voter.node != self.identity.node)
            && !self.has_forgotten_after(log.chosen())
            && !(self.lacks_snapshot() || self.fetch_status().is_some() || self.is_disk_stalled());
        is_possible.then_some(first)
    }

    /// A ballot above every ballot seen, or `None` if the rounds are exhausted.
    fn next_ballot(&mut self) -> Option<Ballot> {
        let Some(round) = self.log.highest_ballot().round.checked_add(1) else {
            self.alarm(Alarm::NoBallotLeft);
            return None;
        };
        Some(Ballot { round: round.max(self.first_round()), node: self.identity.node })
    }

    /// The lowest round that this node may use.
    fn first_round(&self) -> u64 {
        let member = self.log.members().member(self.identity.node);
        member.map_or(0, |member| member.first_round)
    }

    /// Sends `Prepare` to each of `voters`, starting at the slot paired with it.
    fn ask_for_promises(&mut self, ballot: Ballot, voters: Vec<(NodeId, Slot)>, released: Option<Ballot>) {
        for (voter, from) in voters {
            if voter != self.identity.node {
                self.send_when_durable(voter, Message::Prepare { ballot, from, released });
            }
        }
    }

    /// Whether the reported slots are plausibly close to the acceptor's commit index. Raises an alarm if not.
    pub(super) fn is_plausible(&mut self, from: NodeId, chosen: Slot, reported: &Reported) -> bool {
        let last = chosen.plus(MAX_PLAUSIBLE_TAIL + 4 * self.config.max_window_entries as u64);
        let beyond = reported.slots().find(|slot| *slot > last);
        if let Some(slot) = beyond {
            self.alarm(Alarm::Implausible { from, slot });
        }
        beyond.is_none()
    }

    /// Handles the leader's request that this node take over.
    pub(super) fn on_take_over(
        &mut self,
        ballot: Ballot,
        start: Slot,
        chosen: Slot,
        by_hand: bool,
    ) -> Transition {
        // This node may already have stopped following the sender, because a membership change removed it.
        let has_left =
            self.leader().is_none() && self.log.followed().ballot == ballot && self.min_ballot() <= ballot;
        let is_followed = self.leader() == Some(ballot);
        // Only the current leader can transfer leadership.
        if !(is_followed || has_left) || !self.could_lead() {
            return Transition::Stay;
        }
        if is_followed {
            self.hear_leader(ballot, start);
        }
        self.on_leader_commit_index(ballot, chosen);
        Transition::Campaign { released: Some(ballot), by_hand }
    }
}
