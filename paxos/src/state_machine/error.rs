//! The errors of a state machine.

use alloc::string::String;

/// Marks an [outdated](MachineError::outdated) program. The error has no other field, and wrappers of a state machine
/// pass on only its text.
const OUTDATED: &str = ": upgrade it (this program is too old)";
/// Likewise for [damage](MachineError::damaged).
const DAMAGED: &str = " (this replica's state is damaged)";
/// Likewise for an [unavailable](QueryError::unavailable) state.
const UNAVAILABLE: &str = " (this replica's state is unavailable)";

/// A fatal error: the replica can no longer follow the log. It halts with this reason and applies nothing
/// more.
///
/// Do not use it to reject a command. A rejection is a *reply*, which is the same on every replica.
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
        Self(why.into() + OUTDATED)
    }

    /// This copy of the state is damaged, and [`restore`](crate::StateMachine::restore) can still replace it. Instead of
    /// halting, the replica takes a healthy peer's state (`paxos/book/operations/divergence.md`).
    pub fn damaged(why: impl Into<String>) -> Self {
        Self(why.into() + DAMAGED)
    }

    /// A local failure that may pass, such as a full disk. Instead of halting, a running node repeats a
    /// [`restore`](crate::StateMachine::restore) that returns it. While [`health`](crate::StateMachine::health) returns it, the node
    /// raises an alarm and sends clients elsewhere.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self(why.into() + UNAVAILABLE)
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn may_pass(&self) -> bool {
        self.0.contains(UNAVAILABLE)
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_damage(&self) -> bool {
        self.0.contains(DAMAGED)
    }

    /// The same as an ordinary error, whatever text it quotes.
    #[cfg(feature = "runtime")]
    pub(crate) fn irreparable(self) -> Self {
        Self(self.0.replace(DAMAGED, ""))
    }

    /// Wrappers of a state machine may add text on both sides.
    #[cfg(feature = "runtime")]
    pub(crate) fn is_outdated(&self) -> bool {
        self.0.contains(OUTDATED)
    }
}

/// A query failed. The state is unchanged and the group continues; the caller gets
/// [`ReadError::Failed`](crate::ReadError::Failed) with this text.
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
        Self(why.into() + DAMAGED)
    }

    /// Likewise for a local failure that may pass.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self(why.into() + UNAVAILABLE)
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_local(&self) -> bool {
        self.0.contains(DAMAGED) || self.0.contains(UNAVAILABLE)
    }
}
