//! HTTP basic authentication.

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};

use crate::common::Program;

/// The username and password of a request.
pub fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(given.trim()).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Asks the client to log in.
pub fn challenge(program: Program, text: &'static str) -> Response {
    let challenge = [(header::WWW_AUTHENTICATE, format!(r#"Basic realm="{program}", charset="UTF-8""#))];
    (StatusCode::UNAUTHORIZED, challenge, text).into_response()
}
