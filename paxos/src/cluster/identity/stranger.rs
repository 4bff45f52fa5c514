//! Nodes whose messages are ignored, and how they are reported.

use core::fmt;

use crate::{
    support::SmallMap,
    types::{GroupId, GroupIdentity, Membership, NodeId, StorageId},
};

/// The most nodes that a table of peers holds. Node ids come from the network, so every table needs a bound.
const MAX_PEERS: usize = 256;

pub(super) fn insert_bounded<T>(table: &mut SmallMap<NodeId, T>, node: NodeId, value: T) {
    if table.len() >= MAX_PEERS && !table.contains_key(&node) {
        table.pop_first();
    }
    table.insert(node, value);
}

/// A message from a node that does not belong to this replica's group, or has not proved that it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub(crate) node: NodeId,
    pub(crate) storage: StorageId,
    /// The membership of another bootstrap. `None` if an empty replica has not reached the node.
    pub(crate) foreign: Option<Membership>,
}

/// A node that contacts this one under the same cluster id, and is ignored. Its `Display` output says what
/// happened and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stranger {
    /// The id that the node claims.
    pub node: NodeId,
    /// The group that it addressed.
    pub group: GroupId,
    /// Whether its group is known to come from another bootstrap. Otherwise this node's replica is empty, and
    /// the stranger is not at an address that this node was given.
    pub is_foreign: bool,
    /// The identity of its group, if known.
    pub identity: Option<GroupIdentity>,
}

impl fmt::Display for Stranger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, group, is_foreign, identity } = self;
        if !is_foreign {
            return write!(
                f,
                "a node {node} wants this empty node to join its group {group}, but does not answer at the \
                 addresses that this node was given, so it is ignored. If that is this node's cluster, restart \
                 this node with the address of a current member"
            );
        }
        write!(f, "a node {node} of another cluster with the same name ")?;
        if let Some(identity) = identity {
            write!(f, "(identity {identity}) ")?;
        }
        write!(
            f,
            "contacts group {group} on this node, and is ignored. Either that cluster lists this node's address \
             by mistake, or the cluster was bootstrapped again and there are now two, each with its own data. \
             In that case choose one, stop the nodes of the other, move their data aside and let them join"
        )
    }
}
