//! What is known of each of a few nodes.

use alloc::vec::Vec;

use crate::types::NodeId;

/// A map with as few entries as a group has members, sorted by node. A leader goes through all of them at every turn, which
/// takes less in a vector than in a tree.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ByNode<T>(Vec<(NodeId, T)>);

impl<T> ByNode<T> {
    pub(super) fn get(&self, node: NodeId) -> Option<&T> {
        self.iter().find(|(known, _)| **known == node).map(|(_, of)| of)
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut T> {
        self.iter_mut().find(|(known, _)| **known == node).map(|(_, of)| of)
    }

    /// Adds what `new` makes if nothing is known of the node.
    pub(super) fn add(&mut self, node: NodeId, new: impl FnOnce() -> T) {
        if let Err(place) = self.0.binary_search_by_key(&node, |(known, _)| *known) {
            self.0.insert(place, (node, new()));
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &T)> {
        self.0.iter().map(|(node, of)| (node, of))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeId, &mut T)> {
        self.0.iter_mut().map(|(node, of)| (&*node, of))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, of)| of)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&NodeId) -> bool) {
        self.0.retain(|(node, _)| keep(node));
    }
}
