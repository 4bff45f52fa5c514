//! The routes of `--http`, and the guard of the service's own.

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Body,
    extract::{RawQuery, Request, State},
    http::{StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use paxos::NodeId;
use serde_json::{Value, json};

use tokio::sync::Semaphore;

use super::{metrics, status::Instance};
use crate::{
    backup::{self, BackupHeader},
    common::{
        admin::{self, FullReport, Protocol as _, Reply, handover_report},
        http,
    },
    http_error::HttpError,
};

type Node = State<Arc<Instance>>;

pub(super) fn monitoring(node: &Arc<Instance>) -> Router {
    let private =
        Router::new().route("/metrics", get(async |State(node): Node| http::metrics(metrics::render(&node))));
    http::require_password(private, node.setup.program, node.http.password.clone())
        .route("/livez", get(async |State(node): Node| http::livez(node.halted())))
        .route(
            "/readyz",
            get(async |State(node): Node, RawQuery(query)| http::readyz(&node.report().await, query)),
        )
        .with_state(Arc::clone(node))
}

pub(super) fn all(node: &Arc<Instance>) -> Router {
    // Each backup may hold a copy of the state.
    let backups = Arc::new(Semaphore::new(1));
    let administration = Router::new()
        .route("/status", get(status))
        .route("/request", post(execute))
        .route("/backup", post(move |node| save_backup(node, backups)))
        .with_state(Arc::clone(node))
        .merge(node.running.routes())
        .route_layer(middleware::from_fn(reject_browsers));
    let private = Router::new()
        .route("/", get(http::page(node.setup.program, include_str!("page.js"))))
        .route("/status", get(status))
        .route("/cluster", get(overview))
        .with_state(Arc::clone(node))
        .nest(node.http.path("").trim_end_matches('/'), administration);
    http::require_password(private, node.setup.program, node.http.password.clone()).merge(monitoring(node))
}

/// A removed node would hold each request until it times out. Closing the connection moves the client elsewhere.
pub(super) fn unless_removed(node: &Instance, routes: Router) -> Router {
    let (id, membership) = (NodeId(node.manifest.node), node.running.group().membership());
    routes.layer(middleware::from_fn(move |request: Request, next: Next| {
        let now = membership.borrow();
        let is_removed = now.member(id).is_none() && now.removed.contains(&id);
        async move {
            if !is_removed {
                return next.run(request).await;
            }
            let why = "this node was removed from the cluster: use another node\n";
            (StatusCode::SERVICE_UNAVAILABLE, [(header::CONNECTION, "close")], why).into_response()
        }
    }))
}

/// Any web page could otherwise use an operator's browser, which reaches loopback ports and remembers passwords.
async fn reject_browsers(request: Request, next: Next) -> Response {
    if request.headers().contains_key(header::ORIGIN) {
        return HttpError::new(StatusCode::FORBIDDEN, "web pages cannot administer the cluster")
            .into_response();
    }
    next.run(request).await
}

async fn status(State(node): Node) -> Json<FullReport> {
    Json(FullReport {
        placement: None,
        report: node.report().await,
        archive: node.archiver.as_ref().map(|archiver| archiver.report()),
        automatic_membership: node.activity.lines(),
        handovers: Vec::from_iter(handover_report(node.running.group())),
    })
}

async fn overview(State(node): Node) -> Json<Value> {
    let (node, own) = (&*node, node.report().await);
    let usage = json!({"version": own.level, "applied": own.groups.first().map_or(0, |group| group.applied)});
    let fetch = |peer, timeout| async move {
        let endpoint = node.monitor.endpoint(peer).ok_or("it has not answered since this node started")?;
        Ok(node.http.status(&endpoint, timeout).await.map_err(|error| error.to_string())?.report)
    };
    let mut overview = http::overview(node.setup.program, own, fetch).await;
    overview["usage"] = usage;
    Json(overview)
}

async fn execute(State(node): Node, Json(request): Json<admin::Request>) -> Result<Json<Reply>, HttpError> {
    request
        .execute(&node.local())
        .await
        .map(Json)
        .map_err(|why| HttpError::new(StatusCode::BAD_REQUEST, why.to_string()))
}

async fn save_backup(State(node): Node, backups: Arc<Semaphore>) -> Result<Body, HttpError> {
    let unavailable = |why: String| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why);
    // Another node may be able to provide the backup.
    if let Some(alarm) = node.running.alarm() {
        return Err(unavailable(alarm));
    }
    let permit = backups.try_acquire_owned().map_err(|_| unavailable("another backup is running".into()))?;
    let (slot, state) = node.running.freeze().await?;
    let header = BackupHeader::new(
        node.setup.program,
        node.version,
        node.manifest.cluster_label(),
        NodeId(node.manifest.node),
        slot,
    );
    Ok(backup::send(header, state, permit))
}
