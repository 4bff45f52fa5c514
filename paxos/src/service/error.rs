//! The error of a [`Handle`](super::Handle).

use std::{
    format,
    string::{String, ToString},
};

use serde::de::DeserializeOwned;

use crate::{
    error::{ProposeError, ReadError},
    host::ON_STANDBY,
    sessions::SessionError,
    typed::{TypedError, decode_reply},
};

/// Why a command or query has no result. The handle has already retried it for as long as it may.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Nothing was executed, because the service has no majority, is overloaded or cannot be reached. Try again
    /// later.
    #[error("the service is unavailable: {0}")]
    Unavailable(String),
    /// Nothing was executed, and a retry will fail too until the cause is fixed. For example, the request is
    /// too large, or needs a version that some node does not run yet.
    #[error("the request was rejected: {0}")]
    Rejected(String),
    /// The command may have been executed, or may still be.
    #[error("the outcome is unknown: the command may have been executed")]
    Unknown,
    /// The command was executed, but its reply is unavailable.
    #[error("the command was executed, but its reply is lost")]
    ReplyLost,
}

impl Error {
    /// Whether the request had no effect and never will, so that sending it again cannot execute it twice.
    pub const fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Rejected(_))
    }
}

impl From<SessionError> for Error {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::NotExecuted(ProposeError::Invalid(why)) | SessionError::Misfit(why) => {
                Self::Rejected(why)
            }
            SessionError::NotExecuted(error @ (ProposeError::TooLarge { .. } | ProposeError::Skipped)) => {
                Self::Rejected(error.to_string())
            }
            SessionError::NotExecuted(error) => Self::Unavailable(error.to_string()),
            SessionError::Unknown => Self::Unknown,
            SessionError::ReplyDropped => Self::ReplyLost,
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Failed(_) | ReadError::TooLarge { .. } => Self::Rejected(error.to_string()),
            ReadError::Stopped(why) if why == ON_STANDBY => Self::Unavailable(why),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

pub(super) fn rejected(error: TypedError) -> Error {
    Error::Rejected(error.to_string())
}

pub(super) fn decode_answer<A: DeserializeOwned>(answer: &[u8]) -> Result<A, Error> {
    decode_reply(answer).map_err(|error| match error {
        TypedError::Propose(ProposeError::ReplyLost(why)) => {
            Error::Rejected(format!("cannot decode the answer: {why}"))
        }
        error => rejected(error),
    })
}
