//! What an HTTP port serves: the probes while the node starts, and all routes afterwards.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use tokio::sync::SetOnce;

use crate::{net::pool::PoolEvent, platform::Startup};

type Observer = Box<dyn Fn(PoolEvent) + Send + Sync>;

pub(crate) struct Site {
    startup: Startup,
    running: SetOnce<(Observer, TowerToHyperService<Router>)>,
}

impl Site {
    pub(crate) fn starting(startup: Startup) -> Arc<Self> {
        Arc::new(Self { startup, running: SetOnce::new() })
    }

    /// Serves all routes from now on, also on the open connections.
    pub(crate) fn attach(&self, router: Router, observer: impl Fn(PoolEvent) + Send + Sync + 'static) {
        let _ = self.running.set((Box::new(observer), TowerToHyperService::new(router)));
    }

    pub(super) fn notify(&self, event: PoolEvent) {
        if let Some((observer, _)) = self.running.get() {
            observer(event);
        }
    }

    pub(super) async fn respond(&self, request: Request) -> Response {
        let path = request.uri().path();
        let is_probe = matches!(path, "/livez" | "/readyz" | "/trafficz");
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
