//! The header `Idempotency-Key`.

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use paxos::service::IdempotencyKey;

use crate::http_error::HttpError;

/// Extracts a request's `Idempotency-Key` header, if it has one, for [`call_with_key`](paxos::service::Handle::call_with_key).
/// Quotes around the key are optional. An invalid one gets the status 400.
#[derive(Clone, Debug)]
pub struct Idempotency(pub Option<IdempotencyKey>);

impl<S: Sync> FromRequestParts<S> for Idempotency {
    type Rejection = HttpError;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, HttpError> {
        let mut keys =
            request.headers.get_all("idempotency-key").into_iter().map(axum::http::HeaderValue::as_bytes);
        match (keys.next(), keys.next()) {
            (None, _) => Ok(Self(None)),
            (Some([b'"', key @ .., b'"'] | key), None) => Ok(Self(Some(IdempotencyKey::new(key)?))),
            _ => Err(HttpError::new(
                StatusCode::BAD_REQUEST,
                "the request has several Idempotency-Key headers; send one",
            )),
        }
    }
}
