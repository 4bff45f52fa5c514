//! HTTP basic authentication.

use axum::{
    Router,
    extract::Request,
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use subtle::ConstantTimeEq as _;

use crate::common::{Program, net::Secret};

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

/// Protects the routes that `router` has so far, if there is a password.
pub(crate) fn require_password<S: Clone + Send + Sync + 'static>(
    router: Router<S>,
    program: Program,
    password: Option<Secret>,
) -> Router<S> {
    let Some(Secret(password)) = password else { return router };
    router.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let (_, given) = credentials(request.headers()).unwrap_or_default();
        let is_admitted = bool::from(password.as_bytes().ct_eq(given.as_bytes()));
        async move {
            if is_admitted {
                next.run(request).await
            } else {
                challenge(program, "log in with any user name and the administrator's password\n")
            }
        }
    }))
}
