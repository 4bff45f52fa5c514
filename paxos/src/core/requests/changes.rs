//! Membership change requests from local clients, and the draining of a node that is being removed. The
//! leader's side of both is in [`leader::stage`](crate::core::leader).

use alloc::vec::Vec;

use super::{Requester, Requests};
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
};
use crate::types::{Ballot, Change, ChangeRejection, Membership, NodeId};

/// Maximum number of outstanding change requests forwarded to the leader.
const MAX_ASKED: usize = 16;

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
                open.changes.insert(number, (token, ballot));
                let message = Message::ChangeMembership { token: number, expected, changes, force };
                return self.send(ballot.node, message);
            }
        };
        self.outputs.push_back(Output::MembershipChanged { token, result: Err(refusal) });
    }

    /// Completes the requests sent to earlier leaders as unknown. Called only once a new leader is known,
    /// because a leader that is removed by the change itself still replies.
    pub(super) fn give_up_changes(&mut self, leader: Ballot) {
        let lost = self.requests.changes.extract_if(.., |_, (_, asked)| *asked != leader);
        self.outputs.extend(lost.map(|(_, (token, _))| Output::Unknown { token }));
    }

    pub(crate) fn on_membership_changed(
        &mut self,
        from: NodeId,
        number: u64,
        result: Result<Membership, ChangeRejection>,
    ) {
        let asked = &mut self.requests.changes;
        if asked.get(&number).is_some_and(|(_, ballot)| ballot.node == from)
            && let Some((token, _)) = asked.remove(&number)
        {
            self.outputs.push_back(Output::MembershipChanged { token, result });
        }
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
