//! What the execution of one request knows about its node.

use std::{sync::Weak, time::Duration};

use paxos::{ApplyCommand, ClusterId, Group, Node, NodeId};

use super::commands;
use crate::{node_context::Sharding, platform::Prober, program::Program};

/// What an application shows to an administrator. No method may block.
pub trait View: Send + Sync {
    /// The replicas on which this node's health depends, in the order of their groups. The first group is on every
    /// node.
    fn groups(&self) -> Vec<Group>;

    /// The endpoint of a member, if the application has its own [`Protocol`](super::Protocol) and knows it.
    fn endpoint(&self, _node: NodeId) -> Option<String> {
        None
    }

    /// Summarizes a poison command in one line.
    fn describe(&self, command: &ApplyCommand) -> String {
        commands::describe(command)
    }

    /// Whether [`StateMachine::digest`](paxos::StateMachine::digest) takes constant time. Otherwise the status has a
    /// digest only if the replicas have compared theirs since the last command.
    fn has_incremental_digest(&self) -> bool {
        false
    }

    /// Why the node is not ready although its replicas are in sync.
    fn obstacle(&self) -> Option<String> {
        None
    }

    /// Why the cluster cannot be sharded now.
    fn sharding_obstacle(&self) -> Option<String> {
        None
    }
}

pub(crate) struct Context<'a> {
    pub(super) program: Program,
    pub(super) id: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) view: &'a dyn View,
    /// Those of `view`.
    pub(super) groups: Vec<Group>,
    /// `None` if the cluster cannot be sharded.
    pub(super) sharding: Option<Sharding>,
    pub(super) consensus: &'a Weak<Node>,
    pub(super) prober: &'a Prober,
    pub(super) request_timeout: Duration,
    /// `None` if the node stores nothing.
    pub(super) data_dir: Option<&'a std::path::Path>,
    /// The initial members of a restored cluster, until this one and a majority of them vote.
    pub(super) restorers: Option<&'a [u64]>,
    /// The address at which a member accepts administrative requests, if it is known.
    pub(super) endpoint_of: Box<dyn Fn(NodeId) -> Option<String> + Send + Sync + 'a>,
}

impl Context<'_> {
    pub(super) fn is_removed(&self) -> bool {
        self.groups.first().map(Group::membership).is_some_and(|membership| {
            let now = membership.borrow();
            now.member(self.id).is_none() && now.removed.contains(&self.id)
        })
    }

    /// Whether a node is heard from, directly or through a relay; `None` right after startup, and on a node that has
    /// been removed, to which nobody sends heartbeats.
    pub(super) fn is_alive(&self, node: NodeId) -> Option<bool> {
        if node == self.id {
            return Some(true);
        }
        if self.is_removed() {
            return None;
        }
        let peer = self.consensus.upgrade()?.peers().into_iter().find(|peer| peer.node == node)?;
        peer.alive.map(|is_alive| is_alive || peer.relay.is_some())
    }
}
