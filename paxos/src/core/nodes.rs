//! This replica's view of the other nodes. Unlike a leader's view of its peers, it survives role changes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::types::{Membership, NodeId};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Nodes {
    /// Liveness, as reported by the driver. A node is in at most one of the two sets, and in neither until
    /// the first report.
    alive: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    /// The nodes that have not been heard from since the transport connected to them. Such a node may not
    /// know this node's address, or even that this node exists.
    unheard: BTreeSet<NodeId>,
    /// The number of failed leadership transfers to each member since that member last led. Kept across
    /// ballots, because a failed transfer can end this node's leadership.
    failed_transfers: BTreeMap<NodeId, u32>,
    /// The nodes that must learn of each chosen entry immediately; see
    /// [`Input::HurryTo`](super::Input::HurryTo).
    urgent: Vec<NodeId>,
}

impl Nodes {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    pub(super) fn is_unheard(&self, node: NodeId) -> bool {
        self.unheard.contains(&node)
    }

    /// Whether the node is known to be down, so that the group may quiesce without it.
    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.silent.contains(&node) && !self.is_unheard(node)
    }

    pub(super) fn on_connected(&mut self, node: NodeId) {
        self.unheard.insert(node);
    }

    pub(super) fn on_disconnected(&mut self, node: NodeId) {
        self.unheard.remove(&node);
    }

    /// Marks `node` as alive. Returns whether that is a change.
    pub(super) fn on_alive(&mut self, node: NodeId) -> bool {
        self.silent.remove(&node);
        self.unheard.remove(&node);
        self.alive.insert(node)
    }

    pub(super) fn on_silent(&mut self, node: NodeId) {
        self.alive.remove(&node);
        self.silent.insert(node);
    }

    pub(super) fn failed_transfers(&self, to: NodeId) -> u32 {
        self.failed_transfers.get(&to).copied().unwrap_or(0)
    }

    /// Counts a failed transfer. Also drops the counts of former members, to keep the map bounded.
    pub(super) fn on_transfer_failed(&mut self, to: NodeId, members: &Membership) {
        self.failed_transfers.retain(|node, _| members.member(*node).is_some());
        *self.failed_transfers.entry(to).or_default() += 1;
    }

    pub(super) fn on_new_leader(&mut self, leader: NodeId) {
        self.failed_transfers.remove(&leader);
    }

    pub(super) fn urgent(&self) -> &[NodeId] {
        &self.urgent
    }

    pub(super) fn set_urgent(&mut self, nodes: Vec<NodeId>) {
        self.urgent = nodes;
    }
}
