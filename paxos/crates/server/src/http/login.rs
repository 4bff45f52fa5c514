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
    monitor_password: Option<Secret>,
) -> Router<S> {
    let Some(password) = password else { return router };
    router.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let (_, given) = basic_login(request.headers()).unwrap_or_default();
        let is_given = |secret: &Secret| bool::from(secret.0.as_bytes().ct_eq(given.as_bytes()));
        let is_administrator = is_given(&password);
        let is_monitor = monitor_password.as_ref().is_some_and(is_given);
        async move {
            if is_administrator || is_monitor && only_monitors(program, &request) {
                next.run(request).await
            } else if is_monitor {
                (StatusCode::FORBIDDEN, "this password can only monitor; use the administrator's\n")
                    .into_response()
            } else {
                challenge(
                    program,
                    "log in with any user name and the administrator's or the monitoring password\n",
                )
            }
        }
    }))
}

fn only_monitors(program: Program, request: &Request) -> bool {
    let path = request.uri().path();
    request.method().is_safe()
        && (matches!(path, "/" | "/cluster" | "/status" | "/metrics")
            || path == format!("/admin/{program}/status"))
}
