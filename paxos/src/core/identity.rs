//! What a replica contributes to the identity of its group. The checks of peers are in `crate::cluster::identity`.

use super::{Replica, io::Input};
use crate::types::{ChosenMembership, GroupIdentity, NodeId, Slot, Time};

/// A peer's report of chosen entries that a replica has not learned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lag {
    /// The reported commit index.
    pub(crate) known: Slot,
    pub(crate) source: NodeId,
    /// The replica has accepted an entry in the first of those slots, so it can recover it in phase 1.
    pub(crate) holds_next: bool,
}

impl Replica {
    /// Sets the identity that this replica proposes if it leads a group without one. It is recorded together
    /// with the members' storage ids.
    pub(crate) const fn propose_identity(&mut self, identity: GroupIdentity) {
        self.base.proposed_identity = Some(identity);
    }

    /// The latest chosen membership.
    pub(crate) fn chosen_membership(&self) -> &ChosenMembership {
        self.base.log.membership()
    }

    pub(crate) const fn commit_index(&self) -> Slot {
        self.base.log.chosen()
    }

    pub(crate) const fn has_leader(&self) -> bool {
        self.base.leader().is_some()
    }

    /// Whether the latest promise is for a ballot of this node.
    pub(crate) fn has_campaigned(&self) -> bool {
        let promised = self.base.log.promised();
        promised.round > 0 && promised.node == self.base.identity.node
    }

    /// Whether this replica has accepted an entry in slot 1, and does not know yet that it is chosen.
    pub(crate) fn holds_first_entry(&self) -> bool {
        self.commit_index() == Slot::ZERO && self.base.log.get(Slot(1)).is_some()
    }

    /// While `is_held`, the election timer starts no pre-vote. It expires when the hold ends.
    pub(crate) fn hold_elections(&mut self, now: Time, is_held: bool) {
        if core::mem::replace(&mut self.base.following.is_held, is_held) && !is_held && !self.has_leader() {
            self.base.wait_until(Some(now));
            self.step(now, Input::Tick);
        }
    }

    pub(crate) fn lag(&self) -> Option<Lag> {
        let log = &self.base.log;
        let source = log.source().filter(|_| log.lags())?;
        Some(Lag { known: log.known(), source, holds_next: log.get(log.chosen().next()).is_some() })
    }

    /// Whether `node` sends heartbeats, or has accepted a connection and may still be starting.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.base.nodes.is_alive(node) || self.base.nodes.is_unheard(node)
    }
}
