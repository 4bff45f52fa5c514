//! A replica's roles and the only code that switches between them.

use alloc::{boxed::Box, vec::Vec};
use core::{cmp::Ordering, mem};

use super::{
    Base, Replica,
    alarm::Alarm,
    election::{Candidate, PreVote},
    leader::Leader,
    log::Deferred,
    message::Message,
    report::{AcceptorId, Reported},
    status::Phase,
    transition::Transition,
};
use crate::snapshot::SnapshotHeader;
use crate::types::{Accepted, Ballot, Membership, NodeId, Slot, Time};

/// A replica's role, with the state that only this role needs.
#[derive(Clone, Debug, Hash)]
pub(super) enum Role {
    /// Follows a leader or waits for one. Its state is in `Base`: see [`follower`](super::follower).
    Follower,
    /// Collects pre-votes.
    PreVote(PreVote),
    /// Collects promises (phase 1).
    Candidate(Candidate),
    /// Leads (phase 2).
    Leader(Box<Leader>),
}

impl Role {
    pub(super) fn leader(&self) -> Option<&Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    pub(super) const fn phase(&self) -> Phase {
        match self {
            Self::Follower => Phase::Follower,
            Self::PreVote(_) => Phase::Canvassing,
            Self::Candidate(_) => Phase::Candidate,
            Self::Leader(_) => Phase::Leader,
        }
    }
}

impl Replica {
    /// Performs the transition `next`. The common cases, which keep the role, are inlined.
    #[inline]
    pub(super) fn transition(&mut self, next: Transition) {
        match next {
            Transition::Stay => {}
            Transition::Follow(leader) if matches!(self.role, Role::Follower) => self.base.set_leader(leader),
            _ => self.switch_role(next),
        }
    }

    #[cold]
    fn switch_role(&mut self, next: Transition) {
        match next {
            Transition::Stay => {}
            Transition::Follow(leader) => {
                if let Role::Leader(ended) = mem::replace(&mut self.role, Role::Follower) {
                    ended.end(&mut self.base);
                }
                self.base.set_leader(leader);
            }
            Transition::StepDown => {
                self.base.reset_election_timer();
                self.transition(Transition::Follow(None));
            }
            Transition::Yield => {
                self.transition(Transition::Follow(None));
                self.base.sit_out_election();
            }
            Transition::PreVote if self.base.abstention.is_on() => {
                self.transition(Transition::StepDown);
                self.base.introduce_to_voters();
                self.base.ask_unanswered(|_| true);
            }
            Transition::PreVote => {
                self.transition(Transition::StepDown);
                self.base.expire_hints();
                self.base.wake_unknown_leader();
                if let Some(pre_vote) = PreVote::begin(&mut self.base) {
                    let next = pre_vote.conclude(&self.base);
                    self.role = Role::PreVote(pre_vote);
                    self.transition(next);
                }
            }
            Transition::Campaign { released, by_hand } => {
                self.transition(Transition::Follow(None));
                if let Some(candidate) = Candidate::campaign(&mut self.base, released, by_hand) {
                    let ballot = candidate.ballot;
                    self.role = Role::Candidate(candidate);
                    if let Some(durable) = self.base.log.gate.after(Deferred::OwnPromise { ballot }) {
                        self.release(durable);
                    }
                }
            }
            Transition::Lead => {
                if let Role::Candidate(elected) = mem::replace(&mut self.role, Role::Follower) {
                    let Candidate { ballot, promises, by_hand, .. } = elected;

                    let leader = Leader::begin(&mut self.base, ballot, promises, by_hand);
                    self.role = Role::Leader(Box::new(leader));
                }
            }
            Transition::Quarantine(why) => {
                self.transition(Transition::Follow(None));
                self.base.log.enter_quarantine(why);
                if self.base.log.gate.after(Deferred::Quarantined).is_some() {
                    self.base.report_quarantine();
                }
            }
        }
    }

    /// If this node is the leader, runs `act` and performs the transition that it returns.
    pub(super) fn lead(&mut self, act: impl FnOnce(&mut Leader, &mut Base) -> Transition) {
        if let Role::Leader(leader) = &mut self.role {
            let next = act(leader, &mut self.base);
            self.transition(next);
        }
    }

    /// Follows the leader at `ballot`, or sends `Refuse` if the ballot is too low. Returns whether it is
    /// followed.
    pub(super) fn follow(&mut self, ballot: Ballot, start: Slot) -> bool {
        if ballot < self.base.min_ballot() {
            self.base.send(ballot.node, Message::Refuse { ballot, promised: self.base.min_ballot() });
            return false;
        }
        self.transition(Transition::Follow(Some(ballot)));
        self.base.hear_leader(ballot, start);
        true
    }

    /// Sends the leader, which may be this node, one acknowledgement for everything that became durable in
    /// this cycle.
    pub(super) fn send_acknowledgement(&mut self) {
        let base = &mut self.base;
        let Some((ballot, upto)) = base.log.take_acknowledgement() else { return };
        if let Role::Leader(leader) = &mut self.role
            && leader.ballot() == ballot
        {
            leader.on_own_accepted(base, upto);
        } else if ballot.node != base.identity.node && ballot >= base.min_ballot() {
            base.send(ballot.node, Message::Accepted { ballot, upto, chosen: base.log.chosen() });
        }
    }

    pub(super) fn on_time(&mut self) {
        let base = &mut self.base;
        base.poll_transfers();
        let next = match &mut self.role {
            Role::Leader(leader) => leader.on_time(base),
            Role::Candidate(candidate) => candidate.on_time(base),
            _ if base.is_election_due() => Transition::PreVote,
            _ => Transition::Stay,
        };
        self.transition(next);
    }

    pub(super) fn role_deadline(&self) -> Option<Time> {
        match &self.role {
            Role::Leader(leader) => leader.deadline(&self.base),
            Role::Candidate(candidate) => candidate.deadline(&self.base),
            Role::Follower | Role::PreVote(_) => self.base.election_at(),
        }
    }

    pub(super) fn on_promise(&mut self, from: AcceptorId, ballot: Ballot, chosen: Slot, reported: Reported) {
        let base = &mut self.base;
        if !base.is_plausible(from.0, chosen, &reported) {
            return;
        }
        let deadline = base.random_election_deadline();
        match &mut self.role {
            Role::Candidate(candidate) if candidate.ballot == ballot => {
                let next = candidate.on_promise(base, from, chosen, reported, deadline);
                self.transition(next);
            }
            Role::Leader(leader) if leader.ballot() == ballot => {
                leader.on_promise(base, from, chosen, reported);
            }
            _ => {}
        }
    }

    /// Handles a peer's notice that its answer is in flight. A new ballot would only request it again.
    pub(super) fn on_wait(&mut self, from: NodeId) {
        self.base.on_wait(from);
        match &mut self.role {
            Role::Candidate(_) => self.base.reset_election_timer(),
            Role::Leader(leader) => leader.restart_wait(),
            Role::Follower | Role::PreVote(_) => {}
        }
    }

    /// Steps down if an acceptor has refused this node's current ballot for a higher one.
    pub(super) fn on_refuse(&mut self, ballot: Ballot, promised: Ballot) {
        self.base.log.note_ballot(promised);
        let own = match &self.role {
            Role::Candidate(candidate) => candidate.ballot,
            Role::Leader(leader) => leader.ballot(),
            Role::Follower | Role::PreVote(_) => return,
        };
        if own == ballot && promised > ballot {
            self.transition(Transition::StepDown);
        }
    }

    pub(super) fn on_learned(&mut self, from: NodeId, first: Slot, entries: Vec<Accepted>, chosen: Slot) {
        let members_of = self.base.log.membership().at;
        let (newly, is_other) = self.base.on_learned(from, first, entries, chosen);
        if let Role::Leader(leader) = &mut self.role {
            let next = leader.on_learned(&mut self.base, &newly, is_other);
            self.transition(next);
        } else if !newly.is_empty() {
            self.review_candidacy(members_of);
        }
    }

    /// Handles a fetched snapshot that is now durable.
    pub(super) fn on_snapshot_received(&mut self, header: SnapshotHeader) {
        let before = self.base.log.chosen();
        let members_of = self.base.log.membership().at;
        self.base.on_snapshot_received(header);
        if self.base.log.chosen() == before {
            return;
        }
        if let Role::Leader(_) = self.role {
            // Another leader has had entries chosen beyond this leader's commit index.
            self.transition(Transition::StepDown);
        } else {
            self.review_candidacy(members_of);
        }
    }

    /// Re-evaluates an election after the commit index has advanced, which may complete phase 1. `members_of`
    /// is the slot of the membership under which the votes and promises were collected.
    fn review_candidacy(&mut self, members_of: Slot) {
        let members_changed = self.base.log.membership().at > members_of;
        match &self.role {
            // The promises may be void: a voter whose address changed is a different acceptor.
            Role::PreVote(_) | Role::Candidate(_) if members_changed => {
                self.transition(Transition::Follow(None));
            }
            Role::Candidate(candidate) => {
                self.base.reset_election_timer();
                let next = candidate.conclude(&mut self.base);
                self.transition(next);
            }
            _ => {}
        }
    }

    /// Handles a peer's claim that `membership` bars this node from leading.
    pub(super) fn on_not_admitted(&mut self, sender: AcceptorId, at: Slot, membership: &Membership) {
        let from = sender.0;
        let base = &mut self.base;
        let latest = base.log.membership();
        if latest.membership.contradicts(membership) {
            // The peer holds a different history of the group, so its claim does not apply.
            return base.alarm(Alarm::HeldFromBefore { peer: from });
        }
        match at.cmp(&latest.at) {
            Ordering::Less => base.confirm_to(from),
            Ordering::Equal => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_removal_acknowledged(base, sender);
                }
            }
            Ordering::Greater => {
                let may_vote = base.on_later_membership(from, at, membership);
                if !may_vote && !matches!(self.role, Role::Follower) {
                    self.transition(Transition::StepDown);
                }
            }
        }
    }
}
