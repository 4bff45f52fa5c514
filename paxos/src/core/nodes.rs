//! What this replica knows of the other nodes, whoever leads.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::types::{Membership, NodeId};

/// Which nodes live, as the driver has said; nothing is known of those in neither set. And whom it was vain to hand
/// leadership to.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Nodes {
    alive: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    /// Those that can be reached, but were not heard since: they may not know yet where this node is, or that it is.
    unheard: BTreeSet<NodeId>,
    /// How many hand-overs to each member have come to nothing since it led: over several leaderships, because a
    /// hand-over that fails may end one.
    failed_handovers: BTreeMap<NodeId, u32>,
    /// Where somebody waits for whatever is chosen.
    pub(super) hurried: Vec<NodeId>,
}

impl Nodes {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    pub(super) fn is_unheard(&self, node: NodeId) -> bool {
        self.unheard.contains(&node)
    }

    /// Whether a group may rest without this node: it is gone.
    pub(super) fn is_excused(&self, node: NodeId) -> bool {
        self.silent.contains(&node) && !self.unheard.contains(&node)
    }

    /// The node can be reached. Also of one that counts as alive that says something: perhaps it was back before it was
    /// missed, and falls silent yet.
    pub(super) fn connected(&mut self, node: NodeId) {
        self.unheard.insert(node);
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.unheard.remove(&node);
    }

    /// The node is heard. Whether it was not before.
    pub(super) fn heard(&mut self, node: NodeId) -> bool {
        self.silent.remove(&node);
        self.unheard.remove(&node);
        self.alive.insert(node)
    }

    /// The node is not heard any more.
    pub(super) fn fell_silent(&mut self, node: NodeId) {
        self.alive.remove(&node);
        self.silent.insert(node);
    }

    pub(super) fn failed_handovers(&self, node: NodeId) -> u32 {
        self.failed_handovers.get(&node).copied().unwrap_or_default()
    }

    /// That node leads.
    pub(super) fn has_led(&mut self, node: NodeId) {
        self.failed_handovers.remove(&node);
    }

    /// A hand-over to that node has come to nothing.
    pub(super) fn handover_failed(&mut self, node: NodeId, members: &Membership) {
        self.failed_handovers.retain(|node, _| members.member(*node).is_some());
        *self.failed_handovers.entry(node).or_default() += 1;
    }
}
