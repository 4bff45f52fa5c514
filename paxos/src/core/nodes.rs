//! This replica's view of the other nodes. Unlike a leader's view of its peers, it survives role changes.

use alloc::{collections::BTreeSet, vec::Vec};

use crate::types::NodeId;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Nodes {
    /// Liveness, as reported by the driver. A node is in at most one of the two sets, and in neither until
    /// the first report.
    alive: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    /// The nodes that have not been heard from since the transport connected to them. Such a node may not
    /// know this node's address, or even that this node exists.
    unheard: BTreeSet<NodeId>,
    /// The silent nodes that were alive before.
    lost: BTreeSet<NodeId>,
    /// The nodes that must learn of each chosen entry immediately; see
    /// [`Input::HurryTo`](super::Input::HurryTo).
    urgent: Vec<NodeId>,
}

impl Nodes {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains(&node)
    }

    pub(super) fn is_unheard(&self, node: NodeId) -> bool {
        self.unheard.contains(&node)
    }

    /// The nodes that are alive or newly connected, whether or not they host this group.
    pub(super) fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.alive.union(&self.unheard).copied()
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
        if self.alive.remove(&node) {
            self.lost.insert(node);
        }
        self.silent.insert(node);
    }

    /// Whether `node` was alive and then fell silent, since the last call.
    pub(super) fn take_outage(&mut self, node: NodeId) -> bool {
        self.lost.remove(&node)
    }

    pub(super) fn urgent(&self) -> &[NodeId] {
        &self.urgent
    }

    pub(super) fn set_urgent(&mut self, nodes: Vec<NodeId>) {
        self.urgent = nodes;
    }
}
