//! Requests from local clients: commands, reads, membership changes and leadership transfers.
//!
//! A request goes directly to the [`leader`](super::leader) role if this node leads, and is forwarded
//! otherwise. Every request completes exactly once. After a leader change, commands and reads are resent to
//! the new leader, and pending membership changes complete with an unknown outcome.

mod changes;
mod endorsement;
mod proposals;
mod read_rounds;
mod reads;
mod transfers;

use alloc::vec::Vec;

pub(crate) use self::endorsement::Endorsement;
pub(super) use self::read_rounds::ReadRounds;
use self::{
    changes::{Asked, Draining},
    proposals::Proposals,
    reads::Reads,
    transfers::TransferRequest,
};
use super::{Base, io::Token};
use crate::{
    support::SmallMap,
    types::{ChangeRejection, Incarnation, Membership, NodeId, Time},
};

/// The requester of an operation on the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Requester {
    /// A client of the leader's own node.
    Own(Token),
    /// A client of another node, with that node's request id.
    Peer { node: NodeId, number: u64 },
}

/// All pending requests from local clients.
#[derive(Clone, Debug, Hash)]
pub(super) struct Requests {
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    /// Forwarded membership changes by request id.
    changes: SmallMap<u64, Asked>,
    /// The last request id. It starts at `incarnation << 20`, above the ids of earlier incarnations.
    last_change: u64,
    /// The answers that wait for the voters to confirm the membership, and when to ask them again.
    unconfirmed: Vec<(Requester, Result<Membership, ChangeRejection>)>,
    confirm_at: Time,
    transfers: Vec<TransferRequest>,
    /// Set while the leader is about to remove this node.
    draining: Option<Draining>,
}

impl Requests {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            proposals: Proposals::new(),
            reads: Reads::new(incarnation),
            changes: SmallMap::new(),
            last_change: incarnation.0 << 20,
            unconfirmed: Vec::new(),
            confirm_at: Time::default(),
            transfers: Vec::new(),
            draining: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.proposals.count() == 0
            && self.draining.is_none()
            && self.reads.is_idle()
            && self.unconfirmed.is_empty()
    }
}

impl Base {
    /// Resends or completes pending requests after the leader has changed or become unknown.
    pub(super) fn redirect_requests(&mut self) {
        self.requests.stop_draining();
        self.requests.proposals.restart_forwarding();
        self.requests.reads.requeue();
        if let Some(leader) = self.leader() {
            self.give_up_changes(leader);
            self.settle_transfers(leader);
        }
    }
}
