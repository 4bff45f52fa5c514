//! The node's own answers to gRPC calls.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderValue, StatusCode, header::CONTENT_TYPE},
    response::Response,
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const UNIMPLEMENTED: u16 = 12;
const UNAVAILABLE: u16 = 14;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
const MAX_MESSAGE_BYTES: usize = 1 << 10;

/// Not gRPC-Web, whose status is part of the body.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|it| it.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Turns an HTTP error into a status, because a client would discard its text.
pub(super) async fn translate(response: Response) -> Response {
    let code = match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
        StatusCode::NOT_FOUND => UNIMPLEMENTED,
        _ => return response,
    };
    let text = to_bytes(response.into_body(), MAX_MESSAGE_BYTES).await.unwrap_or_default();
    let lines: Vec<_> = std::str::from_utf8(&text).unwrap_or_default().lines().collect();
    without_messages(status(code, &lines.join(": ")))
}

/// The trailers of a call that its connection's end has interrupted.
pub(super) fn interrupted() -> HeaderMap {
    status(UNAVAILABLE, "the node is closing this connection; reconnect")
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
