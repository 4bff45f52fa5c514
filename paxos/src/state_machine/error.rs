//! The errors of a state machine.

use alloc::{format, string::String};
use core::fmt::Display;

/// What the node does about an error of its state machine. The text decides nothing, so it may quote a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The replica halts, or the query is rejected. An error that is rebuilt from its text has this kind, so it must never
    /// start a repair or a retry.
    Ordinary,
    /// The replica halts, and no command is at fault.
    Outdated,
    /// The replica takes a peer's state.
    Damaged,
    /// The replica waits.
    Unavailable,
    /// The query fails, and its client is not at fault.
    Internal,
}

/// A fatal error: the replica can no longer follow the log. It halts with this reason and applies nothing
/// more.
///
/// Do not use it to reject a command. A rejection is a *reply*, which is the same on every replica.
///
/// The constructors other than [`new`](Self::new) give the error a kind, to which the node reacts differently. A wrapper keeps
/// the kind if it returns the error itself, or adds to it with [`context`](Self::context). A new error with the same text halts
/// the replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {why}")]
pub struct MachineError {
    pub(crate) kind: FaultKind,
    pub(crate) why: String,
}

impl MachineError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self { kind: FaultKind::Ordinary, why: why.into() }
    }

    /// This program is too old for the log, and `why` names both versions. The node advises an upgrade, and does not
    /// treat the entry as a poison command, which an operator would be advised to skip.
    pub fn outdated(why: impl Into<String>) -> Self {
        Self { kind: FaultKind::Outdated, why: why.into() + ": upgrade it (this program is too old)" }
    }

    /// This copy of the state is damaged, and [`restore`](crate::StateMachine::restore) can still replace it. Instead of
    /// halting, the replica takes a healthy peer's state (`paxos/book/operations/divergence.md`).
    pub fn damaged(why: impl Into<String>) -> Self {
        Self { kind: FaultKind::Damaged, why: why.into() + " (this replica's state is damaged)" }
    }

    /// A local failure that may pass, such as a full disk. Instead of halting, a running node repeats a
    /// [`restore`](crate::StateMachine::restore) that returns it. While [`health`](crate::StateMachine::health) returns it, the node
    /// raises an alarm and sends clients elsewhere.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self { kind: FaultKind::Unavailable, why: why.into() + " (this replica's state is unavailable)" }
    }

    /// Puts `context` and a colon in front of the text, and keeps the kind.
    ///
    /// ```
    /// # use paxos::MachineError;
    /// let error = MachineError::damaged("a bad page").context("the index");
    /// assert_eq!(error, MachineError::damaged("the index: a bad page"));
    /// ```
    #[must_use]
    pub fn context(self, context: impl Display) -> Self {
        Self { why: format!("{context}: {}", self.why), ..self }
    }

    /// The text, without the words that `Display` puts in front of it.
    pub fn text(&self) -> &str {
        &self.why
    }
}

/// A query failed. The state is unchanged and the group continues; the caller gets
/// [`ReadError::Failed`](crate::ReadError::Failed) with this text.
///
/// It has a kind like a [`MachineError`], and the two convert into each other with it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("query failed: {why}")]
pub struct QueryError {
    pub(crate) kind: FaultKind,
    pub(crate) why: String,
}

impl QueryError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        MachineError::new(why).into()
    }

    /// The query has hit [damage](MachineError::damaged). Its caller gets
    /// [`ReadError::Stopped`](crate::ReadError::Stopped) instead, and can try another node.
    pub fn damaged(why: impl Into<String>) -> Self {
        MachineError::damaged(why).into()
    }

    /// Likewise for a local failure that may pass.
    pub fn unavailable(why: impl Into<String>) -> Self {
        MachineError::unavailable(why).into()
    }

    /// The service is at fault and not the client, as when a stored value cannot be decoded. Its caller gets an error that
    /// [is internal](crate::service::Error::is_internal), as after a panic.
    pub fn internal(why: impl Into<String>) -> Self {
        Self { kind: FaultKind::Internal, why: why.into() }
    }

    /// Puts `context` and a colon in front of the text, and keeps the kind.
    #[must_use]
    pub fn context(self, context: impl Display) -> Self {
        MachineError::from(self).context(context).into()
    }

    /// The text, without the words that `Display` puts in front of it.
    pub fn text(&self) -> &str {
        &self.why
    }
}

impl From<MachineError> for QueryError {
    fn from(MachineError { kind, why }: MachineError) -> Self {
        Self { kind, why }
    }
}

impl From<QueryError> for MachineError {
    fn from(QueryError { kind, why }: QueryError) -> Self {
        Self { kind, why }
    }
}
