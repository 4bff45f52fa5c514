//! What users of this node ask of the leader, wherever that is: commands, reads, other members, another leader.
//!
//! If this node leads, its users' requests go to its [leadership](super::leader) directly, else a message carries them there.
//! Each ends exactly once. When another leader comes, commands and reads are asked of that one again; what became of a
//! change of the members that the old one was asked for, nobody can tell.

mod changes;
mod proposals;
mod reads;
mod transfers;

use alloc::{collections::BTreeMap, vec::Vec};

use self::{changes::Draining, proposals::Proposals, reads::Reads, transfers::TransferRequest};
use super::{Base, io::Token};
use crate::types::{Ballot, Incarnation, NodeId};

/// Who waits for an answer of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Asker {
    /// A user of the leader's own node.
    Own(Token),
    /// A user of another node, and that node's number for the request.
    Peer { node: NodeId, number: u64 },
}

/// All open requests of this node's users.
#[derive(Clone, Debug, Hash)]
pub(super) struct Requests {
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    /// Changes asked of a leader elsewhere, by the number that names each to it: the user's token, and that leader.
    changes: BTreeMap<u64, (Token, Ballot)>,
    /// The last such number: larger than in every earlier life.
    last_change: u64,
    transfers: Vec<TransferRequest>,
    /// The leader is about to take this node out of the group.
    draining: Option<Draining>,
}

impl Requests {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            proposals: Proposals::new(),
            reads: Reads::new(incarnation),
            changes: BTreeMap::new(),
            last_change: incarnation.0 << 20,
            transfers: Vec::new(),
            draining: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.proposals.count() == 0 && self.draining.is_none() && self.reads.is_idle()
    }
}

impl Base {
    /// The leader has changed, or none is known any more: open requests are asked again, or ended.
    pub(super) fn redirect_requests(&mut self) {
        self.requests.stop_draining();
        self.requests.proposals.forward_anew();
        self.requests.reads.ask_again(self.now);
        if let Some(leader) = self.leader() {
            self.give_up_changes(leader);
            self.settle_transfers(leader);
        }
    }
}
