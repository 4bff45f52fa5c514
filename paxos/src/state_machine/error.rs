//! The errors of a state machine.

use alloc::string::String;

use super::marker::FaultKind;

/// A fatal error: the replica can no longer follow the log. It halts with this reason and applies nothing
/// more.
///
/// Do not use it to reject a command. A rejection is a *reply*, which is the same on every replica.
///
/// The constructors other than [`new`](Self::new) add a marker to the text, so a wrapper keeps the error's kind if it passes
/// the text on, with any additions. The marker is a secret of this process, so text from a client cannot imitate it. The
/// node removes it. Never put it into a reply or the state; see [`unmarked`](Self::unmarked).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {0}")]
pub struct MachineError(pub String);

impl MachineError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }

    /// This program is too old for the log, and `why` names both versions. The node advises an upgrade, and does not
    /// treat the entry as a poison command, which an operator would be advised to skip.
    pub fn outdated(why: impl Into<String>) -> Self {
        Self(FaultKind::Outdated.mark(why.into()))
    }

    /// This copy of the state is damaged, and [`restore`](crate::StateMachine::restore) can still replace it. Instead of
    /// halting, the replica takes a healthy peer's state (`paxos/book/operations/divergence.md`).
    pub fn damaged(why: impl Into<String>) -> Self {
        Self(FaultKind::Damaged.mark(why.into()))
    }

    /// A local failure that may pass, such as a full disk. Instead of halting, a running node repeats a
    /// [`restore`](crate::StateMachine::restore) that returns it. While [`health`](crate::StateMachine::health) returns it, the node
    /// raises an alarm and sends clients elsewhere.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self(FaultKind::Unavailable.mark(why.into()))
    }

    /// The same text as an ordinary error, without the marker of its kind. Use it to log or send an error that you do not
    /// return to the node.
    #[must_use]
    pub fn unmarked(self) -> Self {
        Self(FaultKind::parse(self.0).1)
    }
}

/// A query failed. The state is unchanged and the group continues; the caller gets
/// [`ReadError::Failed`](crate::ReadError::Failed) with this text. Its kinds are marked like those of a [`MachineError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("query failed: {0}")]
pub struct QueryError(pub String);

impl QueryError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }

    /// The query has hit [damage](MachineError::damaged). Its caller gets
    /// [`ReadError::Stopped`](crate::ReadError::Stopped) instead, and can try another node.
    pub fn damaged(why: impl Into<String>) -> Self {
        Self(FaultKind::Damaged.mark(why.into()))
    }

    /// Likewise for a local failure that may pass.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self(FaultKind::Unavailable.mark(why.into()))
    }

    /// The service is at fault and not the client, as when a stored value cannot be decoded. Its caller gets an error that
    /// [is internal](crate::service::Error::is_internal), as after a panic.
    pub fn internal(why: impl Into<String>) -> Self {
        Self(FaultKind::Internal.mark(why.into()))
    }
}
