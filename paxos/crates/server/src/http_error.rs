//! The errors of a service as HTTP responses.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use paxos::{
    ReadError,
    service::{self, UnavailableCause},
};

/// The error of an HTTP handler, so that it can use `?` on a [`Handle`](service::Handle).
///
/// | cause | status | executed? |
/// |---|---|---|
/// | [`Rejected`](service::Error::Rejected) | 400 | no |
/// | a key-value command exceeds a limit, or has a value that cannot be serialized: `Error::Refused` | 400 | rolled back |
/// | a SQLite or key-value service's rejection, or a violated constraint | 409 | rolled back |
/// | another SQL error | 500 | rolled back |
/// | a query that panics or cannot decode a value, which [is internal](service::Error::is_internal) | 500 | no |
/// | [`Unavailable`](service::Error::Unavailable) | 503 | no; it is safe to retry |
/// | [`Unknown`](service::Error::Unknown), [`ReplyLost`](service::Error::ReplyLost) | 504 | possibly |
///
/// A 503 has the header `Retry-After` if waiting helps: see `paxos/book/library/server.md#errors`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct HttpError {
    status: StatusCode,
    text: String,
    retry_after_seconds: Option<u32>,
}

impl HttpError {
    /// A response with this status and a plain text body.
    pub fn new(status: StatusCode, text: impl ToString) -> Self {
        Self { status, text: text.to_string(), retry_after_seconds: None }
    }
}

impl From<service::Error> for HttpError {
    fn from(error: service::Error) -> Self {
        let status = match error {
            service::Error::Rejected(_) if error.is_internal() => StatusCode::INTERNAL_SERVER_ERROR,
            service::Error::Rejected(_) => StatusCode::BAD_REQUEST,
            service::Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::GATEWAY_TIMEOUT,
        };
        Self {
            retry_after_seconds: error.unavailable_cause().and_then(retry_after_seconds),
            ..Self::new(status, error)
        }
    }
}

/// `None` if the client should try another node at once, or if nobody knows how long the cause will last.
const fn retry_after_seconds(cause: UnavailableCause) -> Option<u32> {
    match cause {
        UnavailableCause::Overloaded | UnavailableCause::ReadersBusy | UnavailableCause::TimedOut => Some(1),
        // Enough for an election.
        UnavailableCause::NoLeader | UnavailableCause::Unreachable => Some(2),
        // Keys are retained for an hour by default, so space returns slowly.
        UnavailableCause::TooManyKeys => Some(60),
        _ => None,
    }
}

impl From<ReadError> for HttpError {
    fn from(error: ReadError) -> Self {
        service::Error::from(error).into()
    }
}

impl From<StatusCode> for HttpError {
    fn from(status: StatusCode) -> Self {
        Self::new(status, status.canonical_reason().unwrap_or_default())
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let retry_after = self.retry_after_seconds.map(|seconds| [(header::RETRY_AFTER, seconds)]);
        (self.status, retry_after, self.text + "\n").into_response()
    }
}
