//! Changes of the membership that users of this node ask for; and draining, by which a node that a change takes out finishes
//! what its users have under way. The leader's part of both is in [`leader::stage`](crate::core::leader).

use alloc::vec::Vec;

use super::{Asker, Requests};
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
};
use crate::types::{Ballot, Change, ChangeRejection, Membership, NodeId};

/// How many requests of this node's users may be on their way to the leader.
const MAX_ASKED: usize = 16;

impl Base {
    /// A user of this node, which does not lead, wants another membership.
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

    /// Another leader: nobody will say what became of the requests to the one before. (A leader that leaves because of the
    /// change itself still answers, so nothing is given up before there is another one.)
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

    /// Tells whoever has asked for other members what became of that.
    pub(crate) fn answer_change(&mut self, asker: Asker, result: Result<Membership, ChangeRejection>) {
        match asker {
            Asker::Own(token) => self.outputs.push_back(Output::MembershipChanged { token, result }),
            Asker::Peer { node, number } => {
                self.send(node, Message::MembershipChanged { token: number, result });
            }
        }
    }
}

/// How many heartbeats a node hears without being told to drain until it takes commands again: messages may be lost,
/// and overtake each other.
const MAX_UNTOLD_HEARTBEATS: u32 = 3;

/// What the present leader has said; forgotten when the leader changes.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Draining {
    /// Counts the drains of that leader.
    number: u64,
    /// How many of that leader's heartbeats came since it said so last.
    untold_heartbeats: u32,
    is_answer_due: bool,
}

impl Requests {
    /// Whether this node takes no commands, because the leader is about to take it out of the group.
    pub(crate) const fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// This node, which leads, is about to take itself out of the group.
    pub(crate) fn drain_own(&mut self, number: u64) {
        self.draining = Some(Draining { number, untold_heartbeats: 0, is_answer_due: false });
    }

    pub(crate) fn stop_draining(&mut self) {
        self.draining = None;
    }

    pub(crate) fn heartbeat_came(&mut self) {
        if let Some(draining) = &mut self.draining {
            draining.untold_heartbeats += 1;
            if draining.untold_heartbeats > MAX_UNTOLD_HEARTBEATS {
                self.draining = None;
            }
        }
    }
}

impl Base {
    /// A leader takes this node out.
    pub(crate) fn on_drain(&mut self, ballot: Ballot, number: u64) {
        let is_old = |known: Draining| known.number > number;
        if self.leader() == Some(ballot) && !self.requests.draining.is_some_and(is_old) {
            let told = Draining { number, untold_heartbeats: 0, is_answer_due: true };
            self.requests.draining = Some(told);
        }
    }

    /// Tells the leader when nothing is open here.
    pub(crate) fn answer_drain(&mut self) {
        if let Some(told @ Draining { number, is_answer_due: true, .. }) = self.requests.draining
            && self.requests.proposals.count() == 0
            && let Some(ballot) = self.leader()
        {
            self.requests.draining = Some(Draining { is_answer_due: false, ..told });
            self.send(ballot.node, Message::Drained { ballot, number });
        }
    }
}
