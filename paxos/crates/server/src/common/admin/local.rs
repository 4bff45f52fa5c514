//! The node that answers an administrative request.

use std::{sync::Weak, time::Duration};

use paxos::{ApplyCommand, ClusterId, Group, Node, NodeId};

use super::placement::Sharding;
use crate::common::{Program, platform::Prober};

/// A view of a running node, which a program builds for each request.
pub struct LocalNode<'a> {
    pub program: Program,
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The replicas that this node serves, in the order of their groups.
    pub groups: Vec<Group>,
    /// `None` if the cluster cannot be sharded.
    pub sharding: Option<Sharding>,
    /// Weak, because the node's owner can only shut it down when it holds the last reference.
    pub consensus: Weak<Node>,
    pub prober: Prober,
    pub request_timeout: Duration,
    /// The initial members of a restored cluster, until this one and a majority of them vote.
    pub restorers: Option<Vec<u64>>,
    /// The address at which a member accepts administrative requests, if it is known.
    pub endpoint_of: Box<dyn Fn(NodeId) -> Option<String> + Send + Sync + 'a>,
    /// Summarizes a poison command in one line.
    pub describe_command: fn(&ApplyCommand) -> String,
}

impl LocalNode<'_> {
    /// Whether a node is heard from, directly or through a relay; `None` right after startup.
    pub(super) fn is_alive(&self, node: NodeId) -> Option<bool> {
        if node == self.id {
            return Some(true);
        }
        let peer = self.consensus.upgrade()?.peers().into_iter().find(|peer| peer.node == node)?;
        peer.alive.map(|is_alive| is_alive || peer.relay.is_some())
    }
}
