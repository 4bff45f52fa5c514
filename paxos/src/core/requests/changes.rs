//! Changes of the membership that users of this node ask for.

use alloc::{collections::BTreeMap, vec::Vec};

use super::Asker;
use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
};
use crate::types::{Ballot, Change, ChangeRejection, Incarnation, Membership, NodeId};

/// How many requests of this node's users may be on their way to the leader.
const MAX_ASKED: usize = 16;

/// Requests of this node's users to a leader elsewhere.
#[derive(Clone, Debug, Hash)]
pub(super) struct Changes {
    /// By the number that names each to the leader: the user's token, and the leader asked.
    asked: BTreeMap<u64, (Token, Ballot)>,
    /// Larger than in every earlier life.
    last: u64,
}

impl Changes {
    pub(super) const fn new(incarnation: Incarnation) -> Self {
        Self { asked: BTreeMap::new(), last: incarnation.0 << 20 }
    }

    /// The user waits no longer. Whether this was its request.
    pub(super) fn cancel(&mut self, token: Token) -> bool {
        self.asked.extract_if(.., |_, (asked, _)| *asked == token).count() > 0
    }
}

impl Base {
    /// A user of this node, which does not lead, wants another membership.
    pub(crate) fn ask_for_change(&mut self, token: Token, expected: u64, changes: Vec<Change>, force: bool) {
        let leader = self.leader();
        let open = &mut self.requests.changes;
        let refusal = match leader {
            None => ChangeRejection::NoLeader,
            Some(_) if open.asked.len() >= MAX_ASKED => ChangeRejection::UnderWay,
            Some(ballot) => {
                open.last += 1;
                let number = open.last;
                open.asked.insert(number, (token, ballot));
                let message = Message::ChangeMembership { token: number, expected, changes, force };
                return self.send(ballot.node, message);
            }
        };
        self.outputs.push_back(Output::MembershipChanged { token, result: Err(refusal) });
    }

    /// Another leader: nobody will say what became of the requests to the one before. (A leader that leaves because of the
    /// change itself still answers, so nothing is given up before there is another one.)
    pub(super) fn give_up_changes(&mut self, leader: Ballot) {
        let lost = self.requests.changes.asked.extract_if(.., |_, (_, asked)| *asked != leader);
        self.outputs.extend(lost.map(|(_, (token, _))| Output::Unknown { token }));
    }

    /// The leader has answered.
    pub(crate) fn on_membership_changed(
        &mut self,
        from: NodeId,
        number: u64,
        result: Result<Membership, ChangeRejection>,
    ) {
        let asked = &mut self.requests.changes.asked;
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
