//! The errors of a service as HTTP responses.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use paxos::{ReadError, service};

/// The error of an HTTP handler, so that it can use `?` on a [`Handle`](service::Handle).
///
/// | cause | status | executed? |
/// |---|---|---|
/// | [`Rejected`](service::Error::Rejected) | 400 | no |
/// | a SQLite or key-value service's rejection, or a violated constraint | 409 | rolled back |
/// | another SQL error | 500 | rolled back |
/// | [`Unavailable`](service::Error::Unavailable) | 503 | no; it is safe to retry |
/// | [`Unknown`](service::Error::Unknown), [`ReplyLost`](service::Error::ReplyLost) | 504 | possibly |
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct HttpError {
    status: StatusCode,
    text: String,
}

impl HttpError {
    /// A response with this status and a plain text body.
    pub fn new(status: StatusCode, text: impl ToString) -> Self {
        Self { status, text: text.to_string() }
    }
}

impl From<service::Error> for HttpError {
    fn from(error: service::Error) -> Self {
        let status = match error {
            service::Error::Rejected(_) => StatusCode::BAD_REQUEST,
            service::Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error)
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
        (self.status, self.text + "\n").into_response()
    }
}
