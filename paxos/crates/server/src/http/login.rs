//! HTTP basic authentication.

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, header},
    middleware,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use subtle::ConstantTimeEq as _;

use crate::{
    net::{Secret, basic_login},
    program::Program,
};

/// Asks the client to log in.
fn challenge(program: Program, text: &'static str) -> Response {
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
        let (_, given) = basic_login(request.headers()).unwrap_or_default();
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
