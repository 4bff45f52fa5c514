//! Membership change requests from local clients, and the draining of a node that is being removed. The
//! leader's side of both is in [`leader::stage`](crate::core::leader).

use alloc::vec::Vec;

use super::{Requester, Requests};
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
};
use crate::planted::{self, Bug};
use crate::types::{Ballot, Change, ChangeRejection, Membership, NodeId, Time};

/// Maximum number of changes that are forwarded to the leader, and of those that await confirmation.
const MAX_ASKED: usize = 16;

/// A change that was forwarded to the leader.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Asked {
    pub(super) token: Token,
    leader: Ballot,
    give_up_at: Option<Time>,
}

impl Base {
    /// Forwards a local change request to the leader, which is another node.
    pub(crate) fn ask_for_change(&mut self, token: Token, expected: u64, changes: Vec<Change>, force: bool) {
        let leader = self.leader();
        let open = &mut self.requests;
        let refusal = match leader {
            None => ChangeRejection::NoLeader,
            Some(_) if open.changes.len() >= MAX_ASKED => ChangeRejection::UnderWay,
            Some(ballot) => {
                open.last_change += 1;
                let number = open.last_change;
                open.changes.insert(number, Asked { token, leader: ballot, give_up_at: None });
                let message = Message::ChangeMembership { token: number, expected, changes, force };
                return self.send(ballot.node, message);
            }
        };
        self.outputs.push_back(Output::MembershipChanged { token, result: Err(refusal) });
    }

    /// Completes the requests sent to earlier leaders as unknown, now that there is a new one. A leader that has left
    /// the voters may still be collecting confirmations, and gets one more election timeout.
    pub(super) fn give_up_changes(&mut self, leader: Ballot) {
        for asked in self.requests.changes.values_mut().filter(|asked| asked.leader != leader) {
            let is_voter = self.log.members().voters().any(|voter| voter == asked.leader.node);
            asked.give_up_at.get_or_insert(if is_voter {
                self.now
            } else {
                self.now.plus(self.config.election_timeout)
            });
        }
    }

    pub(crate) fn poll_changes(&mut self) {
        if !self.requests.changes.is_empty() {
            let lost = self
                .requests
                .changes
                .extract_if(|_, asked| asked.give_up_at.is_some_and(|at| at <= self.now));
            self.outputs.extend(lost.map(|(_, asked)| Output::Unknown { token: asked.token }));
        }
        if !self.requests.unconfirmed.is_empty() {
            self.confirm_changes();
        }
    }

    pub(crate) fn on_membership_changed(
        &mut self,
        from: NodeId,
        number: u64,
        result: Result<Membership, ChangeRejection>,
    ) {
        let asked = &mut self.requests.changes;
        if asked.get(&number).is_some_and(|asked| asked.leader.node == from)
            && let Some(Asked { token, .. }) = asked.remove(&number)
        {
            self.outputs.push_back(Output::MembershipChanged { token, result });
        }
    }

    /// Answers once the voters have confirmed the latest membership. Until then they may need the former voters to
    /// choose it again. This node need not lead for that long.
    pub(crate) fn answer_when_confirmed(
        &mut self,
        requester: Requester,
        result: Result<Membership, ChangeRejection>,
    ) {
        let unconfirmed = &mut self.requests.unconfirmed;
        if unconfirmed.len() >= MAX_ASKED
            && let (Requester::Own(token), _) = unconfirmed.remove(0)
        {
            self.outputs.push_back(Output::Unknown { token });
        }
        unconfirmed.push((requester, result));
        self.requests.confirm_at = self.now;
        self.confirm_changes();
    }

    fn confirm_changes(&mut self) {
        if self.is_membership_confirmed()
            || planted::is(Bug::ChangeAnsweredEarly)
            || planted::is(Bug::PlacementDoesNotSeal)
        {
            for (requester, result) in core::mem::take(&mut self.requests.unconfirmed) {
                self.answer_change(requester, result);
            }
        } else if self.now >= self.requests.confirm_at {
            self.requests.confirm_at = self.retry_at();
            self.ask_for_confirmations();
        }
    }

    pub(crate) fn changes_deadline(&self) -> Option<Time> {
        let confirm_at = (!self.requests.unconfirmed.is_empty()).then_some(self.requests.confirm_at);
        self.requests.changes.values().filter_map(|asked| asked.give_up_at).chain(confirm_at).min()
    }

    /// Delivers the result of a membership change to its requester.
    pub(crate) fn answer_change(
        &mut self,
        requester: Requester,
        result: Result<Membership, ChangeRejection>,
    ) {
        match requester {
            Requester::Own(token) => self.outputs.push_back(Output::MembershipChanged { token, result }),
            Requester::Peer { node, number } => {
                self.send(node, Message::MembershipChanged { token: number, result });
            }
        }
    }
}

/// A node stops draining after more than this many heartbeats without a `Drain`. A single heartbeat is not
/// enough evidence, because messages can be lost or reordered.
const MAX_HEARTBEATS_WITHOUT_DRAIN: u32 = 3;

/// A drain requested by the current leader. Cleared when the leader changes.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Draining {
    /// The leader's sequence number for the drain.
    number: u64,
    /// The number of heartbeats received since the last `Drain`.
    heartbeats_without_drain: u32,
    is_answer_due: bool,
}

impl Requests {
    /// Whether this node rejects commands because the leader is about to remove it.
    pub(crate) const fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// Starts draining on a leader that is about to remove itself.
    pub(crate) fn drain_own(&mut self, number: u64) {
        self.draining = Some(Draining { number, heartbeats_without_drain: 0, is_answer_due: false });
    }

    pub(crate) fn stop_draining(&mut self) {
        self.draining = None;
    }

    pub(crate) fn heartbeat_came(&mut self) {
        if let Some(draining) = &mut self.draining {
            draining.heartbeats_without_drain += 1;
            if draining.heartbeats_without_drain > MAX_HEARTBEATS_WITHOUT_DRAIN {
                self.draining = None;
            }
        }
    }
}

impl Base {
    /// Handles the leader's `Drain`.
    pub(crate) fn on_drain(&mut self, ballot: Ballot, number: u64) {
        let is_old = |known: Draining| known.number > number;
        if self.leader() == Some(ballot) && !self.requests.draining.is_some_and(is_old) {
            let draining = Draining { number, heartbeats_without_drain: 0, is_answer_due: true };
            self.requests.draining = Some(draining);
        }
    }

    /// Replies `Drained` once no command is pending.
    pub(crate) fn answer_drain(&mut self) {
        if let Some(draining @ Draining { number, is_answer_due: true, .. }) = self.requests.draining
            && self.requests.proposals.count() == 0
            && let Some(ballot) = self.leader()
        {
            self.requests.draining = Some(Draining { is_answer_due: false, ..draining });
            self.send(ballot.node, Message::Drained { ballot, number });
        }
    }
}
