//! The errors of proposals, reads, leadership transfers and membership changes.

use alloc::string::String;
use core::time::Duration;

use crate::{
    cause::Reason,
    core::TransferRejection,
    types::{ChangeRejection, NodeId},
};

/// Why a proposal did not return a reply.
///
/// Every proposal completes exactly once: with its reply, with an error that guarantees that it was not
/// applied, or with [`ProposeError::Unknown`]. Only typed services return [`ReplyLost`](Self::ReplyLost).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Not executed: this node is not the leader, and forwarding is disabled.
    #[error("this node is not the leader{}", hint(*leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Not executed: a limit on pending requests has been reached.
    #[error("overloaded, retry after {} ms", retry_after.as_millis())]
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// Not executed: the command needs a version of its service that may be about to become active. Retry it on the same
    /// node; later commands need not wait for it. A `Group` never returns this.
    #[error("the command needs a version of the service that is not active yet")]
    Deferred,
    /// Not executed: the command exceeds the configured size limit.
    #[error("the command has {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// The command's size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// Not executed: the deadline passed while the command was queued, usually because there was no leader.
    #[error("no leader accepted the command before its deadline; it was not executed")]
    Expired,
    /// Not executed: this node is being removed from the group, or has been. Retry on another member.
    #[error("this node is leaving or has left the group; use another node")]
    Leaving,
    /// Not executed: the node is stopping or has halted, or its replica cannot serve now.
    #[error("the node has stopped: {0}")]
    Stopped(Reason),
    /// Not executed: the node rejected a remote client's command, for example because it cannot decode it.
    /// Retrying does not help.
    #[error("invalid command: {0}")]
    Invalid(String),
    /// Not executed: a remote client could not send the command to any node.
    #[error("no node is reachable: {0}")]
    Unreachable(Reason),
    /// Not executed: the command was chosen, but an operator has skipped it
    /// (`paxos/book/library/service.md#poison-commands`). Proposing it again would probably halt the group.
    #[error("an operator skipped the command, because the state machine could not apply it")]
    Skipped,
    /// Executed, but a typed service's reply could not be encoded or decoded.
    #[error("the command was executed, but its reply is lost: {0}")]
    ReplyLost(String),
    /// The command may have been executed, or may be executed later.
    #[error("the outcome is unknown: the command may have been executed, or may be executed later")]
    Unknown,
}

impl ProposeError {
    /// Whether the command was definitely not executed, so that retrying it is safe.
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown | Self::ReplyLost(_))
    }
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This node is not the leader, and forwarding is disabled.
    #[error("this node is not the leader{}", hint(*leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many reads are pending.
    #[error("overloaded, retry after {} ms", retry_after.as_millis())]
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The deadline passed before a quorum confirmed the read index, or before this node applied it.
    #[error("the read was not confirmed before its deadline")]
    Expired,
    /// The deadline passed while the query waited for others.
    #[error("other queries have occupied this replica's readers until the deadline")]
    ReadersBusy,
    /// This node has left the group and serves only [`Stale`](crate::node::Read::Stale) reads. Retry on
    /// another member.
    #[error("this node has left the group; use another one")]
    Left,
    /// The query returned an error or panicked. The state is unchanged.
    #[error("the state machine could not answer: {0}")]
    Failed(Reason),
    /// The node is stopping or has halted, or its replica cannot serve now.
    #[error("the node has stopped: {0}")]
    Stopped(Reason),
    /// A remote client's query, or the answer to it, exceeds the node's limit.
    #[error("the query or its answer has {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// The size of the query or answer.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A remote client could not reach any node.
    #[error("no node is reachable: {0}")]
    Unreachable(Reason),
}

/// Why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// No leader is known, or the leader rejected or abandoned the transfer.
    #[error(transparent)]
    Rejected(#[from] TransferRejection),
    /// Too many requests are pending.
    #[error("overloaded, retry after {} ms", retry_after.as_millis())]
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The node is stopping or has halted.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// Not applied: the change was rejected.
    #[error(transparent)]
    Refused(#[from] ChangeRejection),
    /// Not applied: too many requests are pending.
    #[error("overloaded, retry after {} ms", retry_after.as_millis())]
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// Not applied: the node is stopping or has halted.
    #[error("the node has stopped: {0}")]
    Stopped(String),
    /// The change may have been applied, or may be applied later. Check the membership's version. Retrying
    /// with the same expected version is safe.
    #[error("the outcome is unknown; check the membership, and retry with the same expected version")]
    Unknown,
}

fn hint(leader: Option<NodeId>) -> String {
    leader.map_or_else(String::new, |node| alloc::format!("; node {node} is"))
}
