//! The two barriers at which a leader stops proposing and collects more promises.
//!
//! **A membership entry.** The voters for later slots are known only once the entry and all earlier ones are
//! chosen. The leader waits for that, runs phase 1 for the later slots with a quorum of the new voters, and
//! adopts the entries that they report. A voter whose address has changed counts as new, because the process
//! at the new address may run on a copy of the disk that lacks the promise. In the terms of *Paxos Made
//! Simple*, section 3, this is reconfiguration with α = 1, except that the leader limits its window only at
//! membership entries.
//!
//! **An undecided slot.** A value may have been chosen in the slot under an earlier leader, but so many
//! voters have damaged records that no quorum can report on it. The leader waits for promises from other
//! voters, or for a voter to recover its record: see [`catch_up`](crate::core::catch_up).

use super::{
    Leader,
    progress::Progress,
    reported::ReportedState,
    stage::{ChangeRequest, Drain, Reconfiguration, Stage},
};
use crate::core::{
    Base,
    alarm::Alarm,
    io::{Output, Token},
    message::Message,
    placement::HandoverReason,
    report::{AcceptorId, Reported},
    requests::Requester,
    transition::Transition,
};
use crate::planted::{self, Bug};
use crate::types::{ChangeRejection, Entry, Membership, NodeId, Slot};

/// Membership change requests: validation, draining and the reply.
impl Leader {
    /// Validates and starts a requested change. Nodes that it removes are drained before it is proposed.
    pub(crate) fn on_change(&mut self, base: &mut Base, requester: Requester, change: ChangeRequest) {
        let next = match self.check_change(base, &change) {
            Ok(next) => next,
            // This lets a caller wait for a change whose answer it has missed.
            Err(refusal @ ChangeRejection::NothingToChange) => {
                return base.answer_when_confirmed(requester, Err(refusal));
            }
            Err(refusal) => return base.answer_change(requester, Err(refusal)),
        };
        // The next entry, usually the membership itself, overwrites the last stale one.
        if !self.propose_no_ops(base, self.last_stored(base, &next).previous()) {
            return base.answer_change(requester, Err(ChangeRejection::NotReady));
        }
        self.reconfiguration.requester = Some(requester);
        let leaving = self.leaving(base, &next);
        if leaving.is_empty() {
            self.propose_membership(base, &next, None);
        } else {
            self.reconfiguration.drains += 1;
            let drain = Drain::begin(base, self.ballot, self.reconfiguration.drains, &leaving);
            self.reconfiguration.stage = Stage::Draining(drain, change);
        }
    }

    pub(crate) fn on_drained(&mut self, from: NodeId, number: u64) {
        if let Stage::Draining(drain, _) = &mut self.reconfiguration.stage {
            drain.note_drained(from, number);
        }
    }

    /// Validates the change again after the drain, and proposes it.
    fn end_drain(&mut self, base: &mut Base) {
        let Stage::Draining(drain, change) = core::mem::take(&mut self.reconfiguration.stage) else {
            return;
        };
        match self.check_change(base, &change) {
            Ok(next) => self.propose_membership(base, &next, Some(drain)),
            Err(refusal) => {
                // Peers stop draining when heartbeats arrive without `Drain`.
                base.requests.stop_draining();
                self.refuse_change(base, refusal);
            }
        }
    }

    fn refuse_change(&mut self, base: &mut Base, refusal: ChangeRejection) {
        if let Some(requester) = self.reconfiguration.requester.take() {
            base.answer_change(requester, Err(refusal));
        }
    }

    fn complete_change(&mut self, base: &mut Base) {
        if let Some(requester) = self.reconfiguration.requester.take() {
            base.answer_when_confirmed(requester, Ok(base.log.members().clone()));
        }
    }

    /// Ends a pending change when the leadership ends. The change succeeded if its membership is chosen, and
    /// failed if it was never proposed. Otherwise the outcome is unknown.
    pub(super) fn give_up_change(&mut self, base: &mut Base) {
        match &self.reconfiguration.stage {
            Stage::Draining(..) => self.refuse_change(base, ChangeRejection::NoLeader),
            Stage::Proposed(next, _) if next != base.log.members() => {
                if let Some(Requester::Own(token)) = self.reconfiguration.requester.take() {
                    base.outputs.push_back(Output::Unknown { token });
                }
            }
            _ => self.complete_change(base),
        }
    }

    /// Handles the cancellation of a local request. Returns whether it was the pending change.
    pub(crate) fn forget_requester(&mut self, token: Token) -> bool {
        self.reconfiguration.requester.take_if(|requester| *requester == Requester::Own(token)).is_some()
    }
}

/// Proposing inherited entries and memberships.
impl Leader {
    /// Re-proposes the entries found in phase 1 and fills gaps with no-ops. Stops at a membership or an
    /// undecided slot.
    pub(super) fn adopt(&mut self, base: &mut Base) {
        while self.reconfiguration.is_steady() && self.next <= self.inherited {
            if !self.reconfiguration.promises.quorum_reported(self.next, base.log.members()) {
                self.reconfiguration.stage = Stage::Undecided { since: base.now, ask_at: base.now };
                base.needs_flush = true;
                break;
            }
            let found = self.reconfiguration.promises.take_found(self.next);
            if planted::is(Bug::HoleNotFilled) && found.is_none() {
                self.next = self.next.next();
                continue;
            }
            self.assign_next_slot(base, found.map_or(Entry::NOOP, |accepted| accepted.entry), None);
        }
        base.acknowledge();
    }

    /// Proposes a membership in the next slot.
    pub(super) fn propose_membership(&mut self, base: &mut Base, next: &Membership, drain: Option<Drain>) {
        self.assign_next_slot(base, next.to_entry(), drain);
        base.acknowledge();
    }

    /// Assigns the next slot to `entry`, and blocks further proposals if it is a membership that takes
    /// effect.
    fn assign_next_slot(&mut self, base: &mut Base, entry: Entry, drain: Option<Drain>) {
        let membership = Membership::from_entry(&entry);
        self.assign(base, entry);
        let Some(next) = membership.filter(|next| base.log.takes_effect(next)) else {
            return;
        };
        self.add_peers(base, &next);
        // The new members must receive the entry too.
        base.poll_addresses();
        self.reconfiguration.stage = Stage::Proposed(next, drain);
    }

    pub(super) fn add_peers(&mut self, base: &Base, members: &Membership) {
        let next = base.log.chosen().next();
        let round = self.heartbeats.round;
        for member in members.members.iter().filter(|member| member.node != base.identity.node) {
            // Start with fresh progress: a former member may have discarded its state.
            self.peers.add(Progress::new(member.node, next, round, base.now));
        }
    }
}

/// Collecting promises at a barrier.
impl Leader {
    /// Called when the membership that this leader proposed is chosen.
    pub(super) fn on_change_chosen(&mut self, base: &mut Base) {
        let own = base.own();
        let before = base.log.memberships.previous().clone();
        let latest = base.log.membership().clone();
        let at = latest.at;
        let current = latest.membership;
        let stays = |node| node == own.0 || !current.has_moved(node, &before);
        self.reconfiguration.promises.keep(stays);
        for peer in self.peers.iter_mut() {
            if before.member(peer.node).is_none() {
                peer.missed = at;
            }
            if !stays(peer.node) {
                peer.contact.granted = None;
            }
            if !peer.may_vote(&before) || !peer.may_vote(&current) {
                // Non-voters may discard state, so rollback detection starts over.
                peer.reported = ReportedState::since(self.heartbeats.round);
            }
        }
        let gone = self.peers.remove_others(&current).collect();
        let may_lead = current.may_vote(own.0, own.1);
        self.reconfiguration.stage = if planted::is(Bug::NewVotersNotAsked) {
            Stage::Steady
        } else if may_lead {
            Stage::Chosen { before, ask_at: base.now }
        } else {
            Stage::Leaving { before }
        };
        base.send_all(gone, Message::NotAdmitted { at, membership: current });
        if !may_lead {
            // Shorten the leaderless period: the best successor takes over without waiting for the lease to
            // expire.
            if let Some(successor) = self.best_successor(base) {
                self.send_take_over(base, successor, HandoverReason::Removed);
            }
            self.heartbeat(base);
            self.complete_change(base);
        }
    }

    /// Advances to the next stage if the current one is complete.
    pub(crate) fn poll_reconfiguration(&mut self, base: &mut Base) -> Transition {
        let Reconfiguration { stage, promises, .. } = &self.reconfiguration;
        let members = base.log.members();
        let chosen = base.log.chosen();
        let is_complete = match stage {
            Stage::Steady | Stage::Proposed(..) => return Transition::Stay,
            Stage::Draining(drain, _) => {
                if drain.is_over(base) {
                    self.end_drain(base);
                }
                return Transition::Stay;
            }
            Stage::Leaving { .. } => return self.leave_if_known(base),
            Stage::Chosen { .. } => promises.are_complete(members, chosen),
            // A late promise may carry a higher commit index and omit the entries below it. Those must be
            // learned first.
            Stage::Undecided { .. } => {
                promises.are_complete(members, chosen) && promises.quorum_reported(self.next, members)
            }
        };
        if !is_complete {
            self.ask_voters(base);
            return Transition::Stay;
        }
        self.inherited = self.inherited.max(promises.last());
        let has_changed = matches!(stage, Stage::Chosen { .. });
        self.reconfiguration.stage = Stage::Steady;
        if has_changed {
            // A voter can confirm only what it knows to be chosen.
            self.send_commit_index(base);
            self.complete_change(base);
            // If this node is now the only voter, no heartbeat reply will arrive to confirm the reads.
            self.confirm_reads(base);
        }
        self.adopt(base);
        Transition::Stay
    }

    fn ask_voters(&mut self, base: &mut Base) {
        let Reconfiguration { stage, promises, .. } = &mut self.reconfiguration;
        let (Stage::Chosen { ask_at, .. } | Stage::Undecided { ask_at, .. }) = stage else {
            return;
        };
        if base.now < *ask_at {
            return;
        }
        *ask_at = base.retry_at();
        let mut asked = promises.missing(base.log.members(), base.log.chosen());
        if let Stage::Undecided { since, .. } = stage {
            let timeout = base.config.election_timeout * 4;
            // A voter that answers from a new disk has lost its record too.
            let have_reported = asked.iter().all(|(voter, _)| promises.has_complete(*voter));
            // While the log lags, the slot may still be learned from a peer.
            let is_undecidable = have_reported && !base.log.lags() && base.now.since(*since) >= timeout;
            asked.extend(promises.damaged_at(self.next).map(|voter| (voter, self.next)));
            if is_undecidable && base.catch_up.mark_undecidable(self.next) {
                // Every voter has reported and the slot is still undecided, so an operator must be alerted.
                base.alarm(Alarm::Undecidable { slot: self.next });
            }
        }
        // A leader's ballot is already durable. Waiting for its disk would block the handover if that disk hangs.
        let own = base.identity.node;
        for (voter, from) in asked.into_iter().filter(|(voter, _)| *voter != own) {
            let send =
                if planted::is(Bug::PrepareWaitsForOwnDisk) { Base::send_when_durable } else { Base::send };
            send(base, voter, Message::Prepare { ballot: self.ballot, from, released: None });
        }
    }

    /// The slot at which this leader is blocked because too few voters have an intact record of it.
    pub(crate) const fn undecided(&self) -> Option<Slot> {
        match self.reconfiguration.stage {
            Stage::Undecided { .. } => Some(self.next),
            _ => None,
        }
    }

    /// Handles a promise that arrives while this node is already leader.
    pub(crate) fn on_promise(
        &mut self,
        base: &mut Base,
        from: AcceptorId,
        chosen: Slot,
        mut reported: Reported,
    ) {
        let collects = matches!(self.reconfiguration.stage, Stage::Chosen { .. } | Stage::Undecided { .. });
        if collects {
            let known = base.log.chosen();
            reported.entries.retain(|(slot, _)| *slot > known);
            self.reconfiguration.promises.take(from, chosen, known, reported);
            base.log.note_commit_index(from.0, chosen);
        }
    }
}

/// Stepping down after being removed from the voters.
impl Leader {
    /// Records that a voter knows the current membership, in which this node is not a voter.
    pub(crate) fn on_removal_acknowledged(&mut self, base: &Base, from: AcceptorId) {
        if matches!(self.reconfiguration.stage, Stage::Leaving { .. })
            && let Some(peer) = self.peers.sender(from)
        {
            peer.known_chosen = peer.known_chosen.max(base.log.membership().at);
        }
    }

    /// Steps down once a quorum of the new voters knows the membership that excludes this node.
    fn leave_if_known(&mut self, base: &mut Base) -> Transition {
        let latest = base.log.membership();
        if !self.has_quorum(base, &latest.membership, |peer| peer.known_chosen >= latest.at) {
            return Transition::Stay;
        }
        let message = Message::Chosen { ballot: self.ballot, start: self.start, chosen: base.log.chosen() };
        base.send_all(base.other_members().collect(), message);
        Transition::StepDown
    }
}
