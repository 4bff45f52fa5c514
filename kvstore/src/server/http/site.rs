//! What the HTTP port serves: the probes while the node starts, and all routes afterwards.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use hyper::{body::Incoming, service::Service as _};
use hyper_util::service::TowerToHyperService;
use tokio::sync::SetOnce;

use super::routes;
use crate::{platform::Startup, server::instance::Server, services::metrics::Metrics};

#[derive(Debug)]
pub(crate) struct Site {
    startup: Arc<Startup>,
    running: SetOnce<(Arc<Server>, TowerToHyperService<Router>)>,
}

impl Site {
    pub(crate) fn starting(startup: Arc<Startup>) -> Arc<Self> {
        Arc::new(Self { startup, running: SetOnce::new() })
    }

    /// Serves all routes from now on, also on the open connections.
    pub(crate) fn attach(&self, server: &Arc<Server>) {
        let _ = self.running.set((Arc::clone(server), TowerToHyperService::new(routes::router(server))));
    }

    pub(super) fn metrics(&self) -> Option<&Metrics> {
        self.running.get().map(|(server, _)| &*server.services.metrics)
    }

    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response {
        let path = request.uri().path();
        let is_probe = matches!(path, "/livez" | "/readyz");
        let (_, router) = tokio::select! {
            biased;
            running = self.running.wait() => running,
            () = async {}, if is_probe => return self.while_starting(path),
            () = self.startup.grace_ended() => return self.while_starting(path),
        };
        let Ok(response) = router.call(request).await;
        response
    }

    fn while_starting(&self, path: &str) -> Response {
        if path == "/livez" {
            return "ok\n".into_response();
        }
        (StatusCode::SERVICE_UNAVAILABLE, format!("not ready\n{}\n", self.startup.stage())).into_response()
    }
}
