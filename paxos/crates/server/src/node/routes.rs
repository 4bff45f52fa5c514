//! The routes of the operators' port, and the guard of a service's own.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{RawQuery, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use paxos::{
    Group, GroupId,
    metrics::{Exposition, Kind},
    node::Condition,
};
use serde_json::{Value, json};

use super::{commit_indexes, page::Page, running::Running};
use crate::{
    admin::{self, Http, LocalNode, Report},
    draining::Draining,
    http::{self, Site},
    http_error::HttpError,
    members::Members,
    net::Secret,
    platform::expose_process,
};

/// What a node's tasks and routes share.
pub(super) struct Instance {
    pub(super) local: LocalNode,
    pub(super) running: Arc<dyn Running>,
    pub(super) page: Arc<dyn Page>,
    pub(super) password: Option<Secret>,
    pub(super) monitor_password: Option<Secret>,
    pub(super) allow_unauthenticated_access: bool,
    pub(super) own_metrics: Box<dyn Fn(&mut Exposition) + Send + Sync>,
    pub(super) is_witness: bool,
}

type Node = State<Arc<Instance>>;

impl Instance {
    /// Without the size of the data.
    pub(super) async fn status(&self) -> Report {
        let mut status = self.local.status(&*self.running).await;
        self.running.amend(&mut status);
        status
    }

    pub(super) async fn full_status(&self) -> Report {
        let data_bytes = self.running.data_bytes().await;
        let mut status = self.status().await;
        status.data_bytes = data_bytes;
        status
    }

    /// The groups whose replicas are in such a condition. Empty during a shutdown, when halting is expected.
    pub(super) fn groups_that(&self, holds: impl Fn(Condition) -> bool) -> Vec<GroupId> {
        let groups = self.running.groups().into_iter().filter(|_| !self.local.is_stopping());
        groups.filter(|group| holds(group.condition())).map(|group| group.id()).collect()
    }

    pub(super) fn halted(&self) -> Vec<GroupId> {
        self.groups_that(|condition| !condition.is_running())
    }

    /// Whether a restart may help a replica, and would cost no other its last copy.
    pub(super) fn needs_restart(&self) -> bool {
        !self.groups_that(Condition::needs_restart).is_empty()
            && self.groups_that(Condition::forbids_restart).is_empty()
    }

    async fn metrics(&self) -> Response {
        let node = &*self.local.context;
        let mut to = Exposition::default();
        self.running.metrics(&mut to).await;
        to.family("process_uptime_seconds", Kind::Gauge, "Time since the server started");
        to.value(&[], node.started.elapsed().as_secs());
        to.family("build_info", Kind::Gauge, "Always 1; the label is the version of the program");
        to.value(&[("version", &node.program.version)], 1);
        node.archiver.get().inspect(|archiver| archiver.expose(&mut to));
        expose_placement(&self.local, &mut to);
        expose_process(&mut to);
        (self.own_metrics)(&mut to);
        http::metrics(node.consensus.upgrade().map_or_default(|node| node.prometheus()) + &to.into_text())
    }

    fn protect(&self, routes: Router) -> Router {
        http::require_password(
            routes,
            self.local.context.program,
            self.password.clone(),
            self.monitor_password.clone(),
        )
    }
}

fn expose_placement(local: &LocalNode, to: &mut Exposition) {
    let Some(map) = local.sharding().and_then(|it| it.map()) else { return };
    let groups = || map.groups.values();
    let is_waiting = map.waiting.is_some() || map.policy.paused;
    for (name, help, value) in [
        (
            "paxos_placement_moves",
            "Unfinished moves in the cluster",
            groups().filter(|it| it.moving.is_some()).count(),
        ),
        (
            "paxos_placement_waiting",
            "1 while placement is paused, or cannot do what its policy requires",
            is_waiting.into(),
        ),
        (
            "paxos_placement_replicas",
            "Shards in which this node votes",
            map.groups_on(local.context.owner.node).count(),
        ),
    ] {
        to.family(name, Kind::Gauge, help);
        to.value(&[], value);
    }
    to.family("paxos_placement_largest_group_bytes", Kind::Gauge, "Size of the cluster's largest shard");
    to.value(&[], groups().map(|it| it.bytes).max().unwrap_or_default());
}

pub(super) fn attach(site: &Site, node: &Arc<Instance>) {
    let page = Arc::clone(&node.page);
    site.attach(all(node), move |event| page.on_http(event));
}

pub(super) fn all(node: &Arc<Instance>) -> Router {
    let pages = if node.is_witness {
        Router::new()
            .route("/", get("This node is a witness. Open the page of a node with data, or see /status.\n"))
    } else {
        Router::new()
            .route("/", get(http::page(node.local.context.program, node.page.script())))
            .route("/cluster", get(overview))
    };
    let mut private = pages.route("/status", get(status)).merge(metrics()).with_state(Arc::clone(node));
    if let Some(http) = &node.local.http {
        let routes = Router::new()
            .route("/status", get(status))
            .route("/request", post(execute))
            .route("/chosen", get(chosen));
        private = private.merge(administration(http, routes.with_state(Arc::clone(node))));
    }
    node.protect(Arc::clone(&node.running).routes(private)).merge(probes(node))
}

pub(super) fn monitoring(node: &Arc<Instance>) -> Router {
    node.protect(metrics().with_state(Arc::clone(node))).merge(probes(node))
}

/// Puts `routes` where [`Http::path`] expects them.
pub(crate) fn administration(http: &Http, routes: Router) -> Router {
    Router::new()
        .nest(http.path("").trim_end_matches('/'), routes.route_layer(middleware::from_fn(reject_browsers)))
}

fn metrics() -> Router<Arc<Instance>> {
    Router::new().route("/metrics", get(async |State(node): Node| node.metrics().await))
}

fn probes(node: &Arc<Instance>) -> Router {
    Router::new()
        .route("/livez", get(liveness))
        .route("/readyz", get(readiness))
        .route("/trafficz", get(traffic))
        .with_state(Arc::clone(node))
}

/// Gives a service's routes their extensions, and refuses requests on a removed node, which would hold each until it times out.
/// Closing the connection moves the client elsewhere.
pub(super) fn of_service(routes: Router, first: &Group, draining: Draining, members: Members) -> Router {
    let id = first.node();
    let membership = first.membership();
    routes.layer(middleware::from_fn(move |mut request: Request, next: Next| {
        request.extensions_mut().insert(draining.clone());
        request.extensions_mut().insert(members.clone());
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

/// With `?any`, it passes as long as some group runs. With `?restart`, it passes unless a restart may help.
async fn liveness(State(node): Node, RawQuery(query): RawQuery) -> (StatusCode, String) {
    let mut halted = node.halted();
    let runs_some = http::has_flag(query.as_deref(), "any") && halted.len() < node.running.groups().len();
    let awaits_operator = http::has_flag(query.as_deref(), "restart") && !node.needs_restart();
    if runs_some || awaits_operator {
        halted.clear();
    }
    http::livez(halted)
}

async fn readiness(State(node): Node, RawQuery(query): RawQuery) -> (StatusCode, String) {
    http::readyz(
        node.local.context.program,
        &node.status().await,
        http::has_flag(query.as_deref(), "verbose"),
    )
}

async fn traffic(State(node): Node) -> (StatusCode, &'static str) {
    if node.local.takes_traffic(&*node.running, &node.status().await) && !node.is_witness {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not serving; see /readyz?verbose, and the alarms in /status\n")
    }
}

async fn status(State(node): Node) -> Json<Report> {
    Json(node.full_status().await)
}

async fn chosen(State(node): Node) -> Response {
    Json(commit_indexes::of(&*node.running)).into_response()
}

/// What the web page shows.
async fn overview(State(node): Node, headers: HeaderMap) -> Json<Value> {
    let Instance { local, running, .. } = &*node;
    let own = node.full_status().await;
    let (usage, history) = node.page.data(&own).await;
    let fetch = |other, timeout| running.report_of(local, other, &headers, timeout);
    let placement = json!(own.placement);
    let mut overview = http::overview(local.context.program, own, fetch).await;
    overview["usage"] = usage;
    overview["history"] = history;
    overview["placement"] = placement;
    Json(overview)
}

async fn execute(State(node): Node, Json(request): Json<admin::Request>) -> Result<Response, HttpError> {
    let reply = node.local.execute(&request, &*node.running).await;
    Ok(Json(reply.map_err(|why| HttpError::new(StatusCode::BAD_REQUEST, why.to_string()))?).into_response())
}
