//! The error of a call.

use std::string::String;

use crate::error::ProposeError;

/// Why a call has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The command was not executed and never will be: no node accepted it before the deadline, it is too
    /// large or invalid, or an operator has skipped it. Holds the last error.
    #[error("the command was not executed: {0}")]
    NotExecuted(ProposeError),
    /// The command may have been executed, or may still be. It can no longer take effect once all earlier
    /// calls have ended and a call started after that point has been answered.
    #[error("the outcome is unknown: the command may have been executed")]
    Unknown,
    /// The command was executed once, but its reply is unavailable: the group no longer caches it, it is too
    /// large to send, or it cannot be decoded.
    #[error("the command was executed, but its reply is lost")]
    ReplyDropped,
    /// The command was not executed, because client and group are incompatible: the group does not run this
    /// version of [`Sessions`](crate::sessions::Sessions), its window is smaller than the client's, or the command
    /// types differ.
    #[error("the group is incompatible with this client: {0}")]
    Misfit(String),
}

impl SessionError {
    /// Whether the command was certainly not executed and never will be.
    pub const fn is_definite(&self) -> bool {
        matches!(self, Self::NotExecuted(_) | Self::Misfit(_))
    }
}
