//! The node's own answers to gRPC calls.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_TYPE},
    response::Response,
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::ending::Cause;

const DEADLINE_EXCEEDED: u16 = 4;
const RESOURCE_EXHAUSTED: u16 = 8;
const UNIMPLEMENTED: u16 = 12;
const INTERNAL: u16 = 13;
const UNAVAILABLE: u16 = 14;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
const MAX_MESSAGE_BYTES: usize = 1 << 10;

/// Not gRPC-Web, whose status is part of the body.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|it| it.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Turns an HTTP error into a status. A client would discard its text, and take 429, 502 and 504 for `UNAVAILABLE`.
pub(super) async fn translate(response: Response) -> Response {
    let code = match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
        StatusCode::TOO_MANY_REQUESTS => RESOURCE_EXHAUSTED,
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => DEADLINE_EXCEEDED,
        StatusCode::NOT_FOUND => UNIMPLEMENTED,
        _ => return response,
    };
    let text = to_bytes(response.into_body(), MAX_MESSAGE_BYTES).await.unwrap_or_default();
    let lines: Vec<_> = std::str::from_utf8(&text).unwrap_or_default().lines().collect();
    without_messages(status(code, &lines.join(": ")))
}

/// The status of a call that the port ends before its response has begun.
pub(super) fn unanswered(cause: Cause, may_have_executed: bool) -> HeaderMap {
    let text = cause.text();
    match cause {
        _ if may_have_executed => {
            status(DEADLINE_EXCEEDED, &format!("{text}: the call may have been executed"))
        }
        Cause::Memory => status(RESOURCE_EXHAUSTED, text),
        Cause::Closing => status(UNAVAILABLE, text),
    }
}

/// The status of one that it ends later. gRPC never repeats such a call by itself, and etcd's clients resume a
/// watch only after these two codes.
pub(super) fn broken_off(cause: Cause) -> HeaderMap {
    status(if cause == Cause::Closing { UNAVAILABLE } else { INTERNAL }, cause.text())
}

pub(super) fn without_messages(status: HeaderMap) -> Response {
    let mut response = Response::new(Body::empty());
    *response.headers_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn status(code: u16, message: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-status", code.into());
    if let Ok(message) = HeaderValue::try_from(utf8_percent_encode(message, ESCAPED).to_string()) {
        headers.insert("grpc-message", message);
    }
    headers
}
