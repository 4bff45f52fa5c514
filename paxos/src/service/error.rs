//! The error of a [`Handle`](super::Handle).

use std::{
    fmt::Display,
    format,
    string::{String, ToString},
};

use serde::de::DeserializeOwned;

use crate::{
    cause::{Code, Reason, UnavailableCause},
    error::{ProposeError, ReadError},
    sessions::SessionError,
    typed::{TypedError, decode_reply},
};

/// Why a command or query has no result. The handle has already retried it for as long as it may.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Nothing was executed, because the service has no majority, is overloaded or cannot be reached. Try again
    /// later. [`unavailable_cause`](Self::unavailable_cause) says which.
    #[error("the service is unavailable: {0}")]
    Unavailable(Reason),
    /// Nothing was executed, and a retry will fail too until the cause is fixed. For example, the request is
    /// too large, or needs a version that some node does not run yet, or a query has [failed](Self::is_internal).
    #[error("the request was rejected: {0}")]
    Rejected(Reason),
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

    /// Why the service is [`Unavailable`](Self::Unavailable), or `None` for any other error.
    pub fn unavailable_cause(&self) -> Option<UnavailableCause> {
        let Self::Unavailable(why) = self else { return None };
        Some(why.unavailable_cause().unwrap_or(UnavailableCause::Other))
    }

    pub(super) fn is_overload(&self) -> bool {
        matches!(self.unavailable_cause(), Some(UnavailableCause::Overloaded | UnavailableCause::ReadersBusy))
    }

    /// Whether a query was [`Rejected`](Self::Rejected) through a fault of the service, and not of its client: it has panicked,
    /// or a stored value or the answer cannot be decoded. See [`QueryError::internal`](crate::QueryError::internal).
    pub fn is_internal(&self) -> bool {
        matches!(self, Self::Rejected(why) if why.cause == Some(Code::Internal))
    }

    /// Whether a command was [`Rejected`](Self::Rejected) because its [idempotency key](super::Handle::call_with_key) names another one.
    pub fn is_key_reused(&self) -> bool {
        matches!(self, Self::Rejected(why) if why.cause == Some(Code::KeyReused))
    }

    /// [`Unavailable`](Self::Unavailable) with this cause, for an [`Endpoint`](super::Endpoint) of your own.
    pub fn unavailable(cause: UnavailableCause, why: impl Into<String>) -> Self {
        Self::Unavailable(Reason::unavailable(cause, why))
    }

    /// The client is at fault. `why` may quote it.
    pub(super) fn rejected(why: impl ToString) -> Self {
        Self::Rejected(why.to_string().into())
    }
}

impl From<SessionError> for Error {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::NotExecuted(error) => not_executed(error),
            SessionError::Misfit(why) => Self::rejected(why),
            SessionError::Unknown => Self::Unknown,
            SessionError::ReplyDropped => Self::ReplyLost,
        }
    }
}

fn not_executed(error: ProposeError) -> Error {
    let cause = match &error {
        ProposeError::Invalid(why) => return Error::rejected(why),
        ProposeError::TooLarge { .. } | ProposeError::Skipped => return Error::rejected(error),
        ProposeError::Stopped(why) => return refused(why, UnavailableCause::Stopped, &error),
        ProposeError::Unreachable(why) => return refused(why, UnavailableCause::Unreachable, &error),
        ProposeError::Overloaded { .. } | ProposeError::Deferred => UnavailableCause::Overloaded,
        ProposeError::NotLeader { .. } | ProposeError::Expired => UnavailableCause::NoLeader,
        ProposeError::Leaving => UnavailableCause::Removed,
        ProposeError::ReplyLost(_) | ProposeError::Unknown => UnavailableCause::Other,
    };
    Error::unavailable(cause, error.to_string())
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        let cause = match &error {
            ReadError::Failed(why) => return Self::Rejected(Reason::new(why.cause, error.to_string())),
            ReadError::TooLarge { .. } => return Self::rejected(error),
            ReadError::Stopped(why) => return refused(why, UnavailableCause::Stopped, &error),
            ReadError::Unreachable(why) => return refused(why, UnavailableCause::Unreachable, &error),
            ReadError::Overloaded { .. } => UnavailableCause::Overloaded,
            ReadError::NotLeader { .. } | ReadError::Expired => UnavailableCause::NoLeader,
            ReadError::ReadersBusy => UnavailableCause::ReadersBusy,
            ReadError::Left => UnavailableCause::Removed,
        };
        Self::unavailable(cause, error.to_string())
    }
}

/// The cause of `why` overrides the `usual` cause of the variant, whose own words would then mislead.
fn refused(why: &Reason, usual: UnavailableCause, error: &dyn Display) -> Error {
    match why.unavailable_cause() {
        Some(cause) if cause != usual => Error::Unavailable(why.clone()),
        _ => Error::unavailable(usual, error.to_string()),
    }
}

pub(super) fn rejected(error: TypedError) -> Error {
    Error::rejected(error)
}

pub(super) fn decode_answer<A: DeserializeOwned>(answer: &[u8]) -> Result<A, Error> {
    decode_reply(answer).map_err(|error| match error {
        TypedError::Propose(ProposeError::ReplyLost(why)) => {
            Error::Rejected(Reason::new(Some(Code::Internal), format!("cannot decode the answer: {why}")))
        }
        error => rejected(error),
    })
}
