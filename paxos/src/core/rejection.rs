//! Reasons for rejecting client requests.

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// Why a proposal or read was rejected. A rejected request never takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rejection {
    /// This node is not the leader, and forwarding is disabled.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A limit on pending requests has been reached.
    Overloaded,
    /// The command exceeds [`Config::max_command_bytes`](super::Config::max_command_bytes).
    TooLarge,
    /// The request was cancelled before it could take effect.
    Expired,
    /// This node is being removed from the group, or has been. Clients must use another node.
    Leaving,
}

/// Why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum TransferRejection {
    /// No leader is known.
    #[error("no leader is known; retry after the election")]
    NoLeader,
    /// The target is not a voter in the group.
    #[error("node {node} is not a voter in the group; choose a voter")]
    NotVoter {
        /// The target.
        node: NodeId,
    },
    /// The leader has not heard from the target for an election timeout.
    #[error("node {node} is not responding to the leader; retry later or choose another node")]
    NotAlive {
        /// The target.
        node: NodeId,
    },
    /// The target is not ready to lead, usually because it is still replaying its log, or its disk is new or stalled.
    #[error(
        "node {node} is still starting, or its disk is new or stalled; retry later or choose another node"
    )]
    NotReady {
        /// The target.
        node: NodeId,
    },
    /// No other voter is alive and ready.
    #[error("no other voter is alive and ready to lead")]
    NobodyElse,
    /// A transfer to another node is in progress.
    #[error("a leadership transfer to node {to} is in progress; retry when it has finished")]
    UnderWay {
        /// The target of that transfer.
        to: NodeId,
    },
    /// The target did not take over within an election timeout. It may still do so.
    #[error("the node did not take over in time; the current leader continues")]
    TimedOut,
    /// A node other than the target became leader.
    #[error("node {node} became leader instead")]
    OtherLeader {
        /// The new leader.
        node: NodeId,
    },
    /// Too many transfer requests are pending on this node.
    #[error("too many transfer requests are pending; retry later")]
    TooMany,
    /// The target is a witness.
    #[error("node {node} is a witness, which cannot lead; choose a voter with data")]
    Witness {
        /// The target.
        node: NodeId,
    },
}
