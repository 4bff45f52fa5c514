//! Where a leader stops and waits for more promises: at a membership, and at a slot that too few voters can tell of.
//!
//! At a membership the leader waits until the entry and all before it are chosen, because only then is it known who may vote
//! for what follows; then it collects promises for the slots that follow from a quorum of the new voters, and goes on with what
//! they report. A voter that has moved is a new one: who answers at its new address may be somebody else than at the old one,
//! on a copy of the same disk, and has promised nothing. (Lamport: *Paxos Made Simple*, section 3, lets a membership decide
//! about a fixed number of slots later instead; here it decides about the next one, and the leader stops there.)
//!
//! At a slot that earlier leaders may have got something chosen at, and whose records are damaged at so many voters that
//! no quorum is left to tell, it waits for the promises of others, or for a voter that has its record back: see
//! [`catch_up`](crate::core::catch_up).

use super::{
    Leader,
    progress::Progress,
    rollback::ReportedState,
    stage::{ChangeRequest, Drain, Reconfiguration, Stage},
};
use crate::core::{
    Base,
    alarm::Alarm,
    io::{Output, Token},
    message::Message,
    next::Next,
    report::{AcceptorId, Reported},
    requests::Asker,
};
use crate::planted;
use crate::types::{ChangeRejection, Entry, Membership, NodeId, Slot};

/// A user's change of the membership is checked, drained for, and answered.
impl Leader {
    /// Makes a change that was asked for, unless it has to be refused. The nodes that it takes out are drained first.
    pub(crate) fn on_change(&mut self, base: &mut Base, asker: Asker, change: ChangeRequest) {
        let next = match self.check_change(base, &change) {
            Ok(next) => next,
            Err(refusal) => return base.answer_change(asker, Err(refusal)),
        };
        self.reconfiguration.asker = Some(asker);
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

    /// The nodes that a change takes out have been drained: proposes it, unless it has to be refused by now.
    fn end_drain(&mut self, base: &mut Base) {
        let Stage::Draining(drain, change) = core::mem::take(&mut self.reconfiguration.stage) else {
            return;
        };
        match self.check_change(base, &change) {
            Ok(next) => self.propose_membership(base, &next, Some(drain)),
            Err(refusal) => {
                // The others notice by themselves.
                base.requests.stop_draining();
                self.answer_change(base, Err(refusal));
            }
        }
    }

    fn answer_change(&mut self, base: &mut Base, result: Result<Membership, ChangeRejection>) {
        if let Some(asker) = self.reconfiguration.asker.take() {
            base.answer_change(asker, result);
        }
    }

    /// This leadership ends, perhaps with a change under way: it is known to have happened once its membership is chosen,
    /// and not to have happened as long as it is not proposed.
    pub(super) fn give_up_change(&mut self, base: &mut Base) {
        match &self.reconfiguration.stage {
            Stage::Draining(..) => self.answer_change(base, Err(ChangeRejection::NoLeader)),
            Stage::Proposed(next, _) if next != base.log.members() => {
                if let Some(Asker::Own(token)) = self.reconfiguration.asker.take() {
                    base.outputs.push_back(Output::Unknown { token });
                }
                // It may come to nothing, and with it where it says the members are.
                base.reach_members_as_told();
            }
            _ => self.answer_change(base, Ok(base.log.members().clone())),
        }
    }

    /// A user of this node has cancelled a request. Returns whether it was the change under way.
    pub(crate) fn forget_asker(&mut self, token: Token) -> bool {
        self.reconfiguration.asker.take_if(|asker| *asker == Asker::Own(token)).is_some()
    }
}

/// The leader proposes inherited entries and memberships.
impl Leader {
    /// Proposes what earlier leaders may have got chosen, and no-ops in the holes, up to the next membership.
    pub(super) fn adopt(&mut self, base: &mut Base) {
        while self.reconfiguration.is_steady() && self.next <= self.inherited {
            if !self.reconfiguration.promises.tell_of(self.next, base.log.members()) {
                self.reconfiguration.stage = Stage::Undecided { since: base.now, ask_at: base.now };
                base.unsettled = true;
                break;
            }
            let found = self.reconfiguration.promises.take_found(self.next);
            if planted::is("hole_not_filled") && found.is_none() {
                self.next = self.next.next();
                continue;
            }
            self.assign_in_turn(base, found.map_or(Entry::NOOP, |accepted| accepted.entry), None);
        }
        base.acknowledge();
    }

    /// Proposes a membership, above everything else.
    pub(super) fn propose_membership(&mut self, base: &mut Base, next: &Membership, drain: Option<Drain>) {
        self.assign_in_turn(base, next.to_entry(), drain);
        base.acknowledge();
    }

    /// Gives an entry the next slot, and stops there if it is a membership.
    fn assign_in_turn(&mut self, base: &mut Base, entry: Entry, drain: Option<Drain>) {
        let membership = Membership::from_entry(&entry);
        self.assign(base, entry);
        let Some(next) = membership.filter(|next| base.log.takes_effect(next)) else {
            return;
        };
        self.add_peers(base, &next);
        // Whoever will have to vote is sent the entry, too.
        base.outputs.push_back(Output::Peers(next.clone()));
        if !planted::is("barrier_skipped") {
            self.reconfiguration.stage = Stage::Proposed(next, drain);
        }
    }

    pub(super) fn add_peers(&mut self, base: &Base, members: &Membership) {
        let (next, round) = (base.log.chosen().next(), self.heartbeats.round);
        for member in members.members.iter().filter(|member| member.node != base.identity.node) {
            // It may have been a member before, and have forgotten that.
            self.peers.add(Progress::new(member.node, next, round, base.now));
        }
    }
}

/// The leader collects the promises that it needs in order to go on.
impl Leader {
    /// The membership that this leader has proposed is chosen.
    pub(super) fn on_change_chosen(&mut self, base: &mut Base) {
        let own = base.own();
        let (before, latest) = (base.log.memberships.previous().clone(), base.log.membership().clone());
        let (at, current) = (latest.at, latest.membership);
        let stays = |node| {
            node == own.0 || !current.has_moved(node, &before) || planted::is("moved_voter_has_promised")
        };
        self.reconfiguration.promises.keep(stays);
        for peer in self.peers.iter_mut() {
            if !peer.may_vote(&before) || !peer.may_vote(&current) {
                // What it said when it was no voter, or before, obliges it to nothing.
                peer.reported = ReportedState::since(self.heartbeats.round);
            }
        }
        let gone = self.peers.remove_others(&current).collect();
        let may_lead = current.may_vote(own.0, own.1);
        self.reconfiguration.stage = if planted::is("new_voters_not_asked") || planted::is("barrier_skipped")
        {
            Stage::Steady
        } else if may_lead {
            Stage::Chosen { before, ask_at: base.now }
        } else {
            Stage::Leaving { before }
        };
        base.send_all(gone, Message::NotAdmitted { at, membership: current });
        if !may_lead {
            // The sooner the others know, the sooner one of them leads: the best fit takes over at once, despite the lease.
            if let Some(successor) = self.best_successor(base) {
                self.tell_to_take_over(base, successor, false);
            }
            self.heartbeat(base);
        }
    }

    /// Goes on from where it stands, if what it waits for has come.
    pub(crate) fn tend_reconfiguration(&mut self, base: &mut Base) -> Next {
        let Reconfiguration { stage, promises, .. } = &self.reconfiguration;
        let (members, chosen) = (base.log.members(), base.log.chosen());
        let is_complete = match stage {
            Stage::Steady | Stage::Proposed(..) => return Next::Stay,
            Stage::Draining(drain, _) => {
                if drain.is_over(base) {
                    self.end_drain(base);
                }
                return Next::Stay;
            }
            Stage::Leaving { .. } => return self.leave_if_known(base),
            Stage::Chosen { .. } => promises.are_complete(members, chosen),
            // Who came late may know more to be chosen, of which it reports nothing: that must be learned.
            Stage::Undecided { .. } => {
                promises.are_complete(members, chosen) && promises.tell_of(self.next, members)
            }
        };
        if !is_complete {
            self.ask_voters(base);
            return Next::Stay;
        }
        self.inherited = self.inherited.max(promises.last());
        let has_changed = matches!(stage, Stage::Chosen { .. });
        self.reconfiguration.stage = Stage::Steady;
        if has_changed {
            self.answer_change(base, Ok(base.log.members().clone()));
            // Whoever leads alone from now on hears no answer any more that would do it.
            self.confirm_reads(base);
        }
        self.adopt(base);
        Next::Stay
    }

    fn ask_voters(&mut self, base: &mut Base) {
        let Reconfiguration { stage, promises, .. } = &mut self.reconfiguration;
        let (Stage::Chosen { ask_at, .. } | Stage::Undecided { ask_at, .. }) = stage else {
            return;
        };
        if base.now < *ask_at {
            return;
        }
        *ask_at = base.ask_again_at();
        let mut asked = promises.missing(base.log.members(), base.log.chosen());
        if let Stage::Undecided { since, .. } = stage {
            let patience = base.config.election_timeout * 4;
            // What somebody knows to be chosen is being learned.
            let is_undecidable = asked.is_empty() && !base.log.lags() && base.now.since(*since) >= patience;
            asked.extend(promises.damaged_at(self.next).map(|voter| (voter, self.next)));
            if is_undecidable && base.catch_up.give_up_deciding(self.next) {
                // All voters have said for long what they have, and it is not enough: somebody has to know.
                base.alarm(Alarm::Undecidable { slot: self.next });
            }
        }
        base.ask_for_promises(self.ballot, asked, None);
    }

    /// The slot that this leader waits at because too few voters can tell what they have accepted there.
    pub(crate) const fn undecided(&self) -> Option<Slot> {
        match self.reconfiguration.stage {
            Stage::Undecided { .. } => Some(self.next),
            _ => None,
        }
    }

    /// A promise to a leader that waits for more of them.
    pub(crate) fn on_promise(
        &mut self,
        base: &mut Base,
        from: AcceptorId,
        chosen: Slot,
        mut reported: Reported,
    ) {
        let collects = matches!(self.reconfiguration.stage, Stage::Chosen { .. } | Stage::Undecided { .. });
        // Whoever has forgotten something may have forgotten what it should report.
        let counts = |peer: &Progress| peer.counts() || peer.storage != Some(from.1);
        let counts = self.peers.get(from.0).is_none_or(counts);
        if collects && counts {
            let known = base.log.chosen();
            reported.entries.retain(|(slot, _)| *slot > known);
            self.reconfiguration.promises.take(from, chosen, known, reported);
            base.log.note_watermark(from.0, chosen);
        }
    }
}

/// A leader that is no longer a voter steps down.
impl Leader {
    /// A voter knows the present membership, by which this node may not lead.
    pub(crate) fn on_removal_acknowledged(&mut self, base: &Base, from: AcceptorId) {
        if matches!(self.reconfiguration.stage, Stage::Leaving { .. })
            && let Some(peer) = self.peers.sender(from)
        {
            peer.known_chosen = peer.known_chosen.max(base.log.membership().at);
        }
    }

    /// Leads no longer, because this node is no voter any more, once a quorum of the voters knows that.
    fn leave_if_known(&mut self, base: &mut Base) -> Next {
        let latest = base.log.membership();
        if !self.has_quorum(base, &latest.membership, |peer| peer.known_chosen >= latest.at) {
            return Next::Stay;
        }
        let told = Message::Chosen { ballot: self.ballot, start: self.start, chosen: base.log.chosen() };
        base.send_all(base.other_members().collect(), told);
        self.answer_change(base, Ok(base.log.members().clone()));
        Next::StepDown
    }
}
