//! The routes of `--http`, and the guard of the service's own.

use std::sync::Arc;

use axum::{
    Json, Router,
    body::Body,
    extract::{Path, RawQuery, Request, State},
    http::{StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use paxos::{GroupId, NodeId};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::{commit_indexes, metrics, status::Instance};
use crate::{
    backup::{self, BackupHeader},
    common::{
        admin::{self, FullReport, Protocol as _, Reply, handover_report},
        http,
    },
    http_error::HttpError,
    state::Running,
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
        .route("/backup", post(move |node, query| save_backup(node, query, backups)))
        .route("/chosen", get(commit_indexes::report))
        .route("/sql/{operation}", post(operate))
        .with_state(Arc::clone(node))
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
    let (id, membership) = (NodeId(node.manifest.node), node.replicas.first_group().membership());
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
        placement: node.placement(),
        report: node.report().await,
        archive: node.archiver.as_ref().map(|archiver| archiver.report()),
        automatic_membership: node.activity.lines(),
        handovers: node.replicas.groups().iter().filter_map(handover_report).collect(),
    })
}

async fn overview(State(node): Node) -> Json<Value> {
    let (node, own) = (&*node, node.report().await);
    let usage =
        json!({"version": own.level, "applied": own.groups.iter().map(|group| group.applied).sum::<u64>()});
    let fetch = |peer, timeout| async move {
        let endpoint = node.monitor.endpoint(peer).ok_or("it has not answered since this node started")?;
        Ok(node.http.status(&endpoint, timeout).await.map_err(|error| error.to_string())?.report)
    };
    let mut overview = http::overview(node.setup.program, own, fetch).await;
    overview["usage"] = usage;
    overview["placement"] = json!(node.placement());
    Json(overview)
}

async fn execute(State(node): Node, Json(request): Json<admin::Request>) -> Result<Json<Reply>, HttpError> {
    request
        .execute(&node.local())
        .await
        .map(Json)
        .map_err(|why| HttpError::new(StatusCode::BAD_REQUEST, why.to_string()))
}

/// The replica that the query `group=N` names, or the only one.
fn select(node: &Instance, query: Option<&str>) -> Result<Arc<dyn Running>, HttpError> {
    let invalid = || HttpError::new(StatusCode::BAD_REQUEST, "expected ?group=N");
    let parse = |query: &str| query.strip_prefix("group=")?.parse().ok().map(GroupId);
    let group = query.map(|query| parse(query).ok_or_else(invalid)).transpose()?;
    node.replicas.get(group).ok_or_else(|| {
        group.map_or_else(invalid, |group| unavailable(format!("this node does not serve group {group}")))
    })
}

/// Another node may be able to answer.
fn unavailable(why: impl ToString) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why)
}

async fn operate(
    State(node): Node,
    Path(operation): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<String, HttpError> {
    select(&node, query.as_deref())?.operate(&operation).await
}

async fn save_backup(
    State(node): Node,
    RawQuery(query): RawQuery,
    backups: Arc<Semaphore>,
) -> Result<Body, HttpError> {
    let replica = select(&node, query.as_deref())?;
    if let Some(alarm) = replica.alarm() {
        return Err(unavailable(alarm));
    }
    let permit = backups.try_acquire_owned().map_err(|_| unavailable("another backup is running"))?;
    let (slot, state) = replica.freeze().await?;
    let header =
        BackupHeader::new(node.setup.program, node.version, &node.manifest, replica.group().id(), slot);
    Ok(backup::send(header, state, permit))
}
