//! Administrative requests.

use std::time::Duration;

use paxos::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use super::membership::Goal;

/// An administrative request, which is always idempotent. Services send it as JSON, also to nodes of other releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// What to do.
    pub action: Action,
    /// `None` for all groups.
    pub group: Option<u32>,
    /// Whether to skip the safety checks.
    #[serde(default)]
    pub force: bool,
}

/// What a [`Request`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Action {
    /// Returns the leader.
    Leader,
    /// Makes a node the leader.
    Transfer { to: NodeId },
    /// Takes a snapshot.
    Snapshot,
    /// Returns the members.
    Members,
    /// Brings a node to a goal.
    Change { node: NodeId, goal: Goal },
    /// Sent by a node at a peer address that wants to join `cluster`.
    Enrol { node: NodeId, address: String, cluster: ClusterId },
    /// Changes the placement, and returns it.
    Placement(PlacementChange),
    /// Returns the poison commands.
    Poison,
    /// Skips the poison command in a slot, which `command` selects if there are several suspects.
    Skip { slot: u64, command: Option<String> },
    /// Notifies one node that `node` is in maintenance for `duration`. Zero ends it.
    Maintain { node: NodeId, duration: Duration },
    /// Returns where the replicas of one group differ.
    Diff,
    /// Replaces the state of one node's replica by that of `donor`. With `force`, `donor` itself keeps an outvoted state.
    Adopt { donor: NodeId },
    /// Ends the reports of replaced states on `node`, which must be the one that gets the request.
    Dismiss { node: NodeId },
    /// Steps cluster time to the clocks of most nodes, if it is behind them.
    StepTime,
    /// Returns the length of the step that `StepTime` would take.
    TimeLag,
}

/// A change of the placement. Absent fields stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacementChange {
    /// Whether each group is on only its voters.
    pub sharded: Option<bool>,
    /// The number of replicas of each group.
    pub voters: Option<usize>,
    /// How long a node may be down before its replicas are replaced.
    pub replace_after: Option<Duration>,
    /// Whether no more moves are planned.
    pub paused: Option<bool>,
    /// A node, and whether it is to be drained.
    pub drain: Option<(NodeId, bool)>,
    /// A group, and the nodes to pin it to. None end the pin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<(u32, Vec<NodeId>)>,
}

/// Why a node has not executed a [`Request`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request is invalid on every node.
    #[error("{0}")]
    Invalid(String),
    /// This node cannot execute it now, but another one may.
    #[error("{0}")]
    Unavailable(String),
}

impl From<String> for RequestError {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

impl From<&str> for RequestError {
    fn from(why: &str) -> Self {
        Self::Invalid(why.into())
    }
}

impl From<Action> for Request {
    fn from(action: Action) -> Self {
        Self { action, group: None, force: false }
    }
}
