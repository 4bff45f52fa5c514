//! What a client gets when the port ends its call before the handler has answered.

use std::time::Duration;

use axum::{
    http::{StatusCode, header::RETRY_AFTER},
    response::{IntoResponse as _, Response},
};

/// How long the rest of a refused request is read and discarded.
pub(super) const LINGER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Memory,
    #[cfg(feature = "http2")]
    Closing,
}

/// The error of a body whose call has ended.
#[derive(Debug, thiserror::Error)]
#[error("the call has ended before its body did")]
pub(super) struct Interrupted;

impl Cause {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Memory => {
                "the node's memory for clients is full; send less at once, and read the responses"
            }
            #[cfg(feature = "http2")]
            Self::Closing => "the node is closing this connection; reconnect",
        }
    }
}

/// The statuses mean what they do for an [`HttpError`](crate::HttpError).
pub(super) fn response(cause: Cause, may_have_executed: bool) -> Response {
    let text = cause.text();
    if may_have_executed {
        return (StatusCode::GATEWAY_TIMEOUT, format!("{text}\nthe request may have been executed\n"))
            .into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")], format!("{text}\n")).into_response()
}
