//! What a replica contributes to the identity of its group. The checks of peers are in `crate::cluster::identity`.

use super::Replica;
use crate::types::{ChosenMembership, GroupIdentity, NodeId, Slot};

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
