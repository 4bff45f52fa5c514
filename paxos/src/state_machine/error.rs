//! The errors of a state machine.

use alloc::string::String;

/// A fatal error: the replica can no longer follow the log. It halts with this reason and applies nothing
/// more.
///
/// Do not use it to reject a command. A rejection is a *reply*, which is the same on every replica.
///
/// If this node is merely too old for the log, end the text with `: upgrade it`. The node then does not treat the
/// entry as a poison command, which an operator would be advised to skip.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {0}")]
pub struct MachineError(pub String);

impl MachineError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }

    /// Wrappers of a state machine may add text on both sides.
    #[cfg(feature = "runtime")]
    pub(crate) fn needs_upgrade(&self) -> bool {
        self.0.contains(": upgrade it")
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
}
