//! What this replica knows of the other nodes, whoever leads.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::types::NodeId;

/// Which nodes live, as the driver has said; nothing is known of those in neither set. Kept up to date in
/// [`waking`](super::waking).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Nodes {
    pub(super) alive: BTreeSet<NodeId>,
    pub(super) silent: BTreeSet<NodeId>,
    /// Those that can be reached, but were not heard since: they may not know yet where this node is, or that it is.
    pub(super) unheard: BTreeSet<NodeId>,
    /// How many hand-overs to each member have come to nothing since it led: over several leaderships, because a
    /// hand-over that fails may end one.
    pub(super) failed_handovers: BTreeMap<NodeId, u32>,
    /// The nodes on which somebody waits for everything that is chosen.
    pub(super) hurried: Vec<NodeId>,
}

impl Nodes {
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    /// Whether a group may rest without this node: it is gone.
    pub(super) fn is_excused(&self, node: NodeId) -> bool {
        self.silent.contains(&node) && !self.unheard.contains(&node)
    }
}
