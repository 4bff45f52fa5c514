//! The Redis server as `paxos-server` operates it: its status, its metrics and its web page.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::get,
};
use paxos::{ApplyCommand, Group, GroupId, NodeId, Slot, metrics::Exposition};
use paxos_server::{
    admin::{LocalNode, Report, View},
    internal::{Page, PoolEvent, basic_login},
    node::Running,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::slow_log::slow_log;
use crate::{
    admin::{self, ClientView, protocol::fetch_report, status},
    cluster::fetch_chosen,
    coordinator::RequestError,
    net::{ListenerKind, Login, Secret},
    planted::{self, Bug},
    program::Result,
    server::instance::Server,
    values::{ValueCacheReport, ValueStore},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Operators(pub(crate) Arc<Server>);

impl Operators {
    fn view(&self) -> ClientView<'_> {
        ClientView(&self.0.cluster, ListenerKind::Plain)
    }
}

impl View for Operators {
    fn has_incremental_digest(&self) -> bool {
        true
    }

    fn groups(&self) -> Vec<Group> {
        self.view().groups()
    }

    fn endpoint(&self, node: NodeId) -> Option<String> {
        self.view().endpoint(node)
    }

    fn describe(&self, command: &ApplyCommand) -> String {
        self.view().describe(command)
    }

    fn obstacle(&self) -> Option<String> {
        self.view().obstacle()
    }

    fn sharding_obstacle(&self) -> Option<String> {
        self.view().sharding_obstacle()
    }
}

#[async_trait]
impl Running for Operators {
    /// A restore is administered over the Redis port, which rejects reads and writes meanwhile.
    async fn prepare(&self, _: &LocalNode) -> Result<()> {
        Ok(())
    }

    /// Waits until this node has the restored keys, and they fit its memory limit. A voter's limit applies to the whole
    /// cluster, so a lower one would evict them.
    async fn may_vote(&self) {
        let Server { cluster, services, .. } = &*self.0;
        while !cluster.residents().iter().all(|it| it.has_caught_up()) || !services.tuning.is_loaded() {
            sleep(POLL_INTERVAL).await;
        }
        let memory = &services.quota.memory;
        let mut is_logged = false;
        while memory.policy().evicts()
            && memory.limit().is_some_and(|limit| memory.tracker.used_memory() > limit)
        {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    "this node remains a learner, because its --max-memory would evict restored keys; raise it, or \
                     run CONFIG SET maxmemory"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn remote_commit_indexes(&self, _: &LocalNode) -> BTreeMap<GroupId, Slot> {
        fetch_chosen(&self.0.cluster.calls).await
    }

    fn amend(&self, report: &mut Report) {
        status::amend(&self.0.cluster, &self.0.services, ListenerKind::Plain, report);
        report.ready |=
            planted::is(Bug::ReadyBeforeAdmission) && report.groups.iter().all(|it| it.leader.is_some());
    }

    async fn data_bytes(&self) -> u64 {
        status::data_bytes(&self.0.cluster).await
    }

    async fn metrics(&self, to: &mut Exposition) {
        admin::expose(&self.0.cluster, &self.0.services, to).await;
    }

    fn routes(self: Arc<Self>, standard: Router) -> Router {
        let own = Router::new().route("/slowlog", get(slow_log)).with_state(Arc::clone(&self.0));
        standard.merge(own).route_layer(middleware::from_fn_with_state(Arc::clone(&self.0), authenticate))
    }

    /// Asks with the request's credentials.
    async fn report_of(
        &self,
        _: &LocalNode,
        other: NodeId,
        headers: &HeaderMap,
        timeout: Duration,
    ) -> Result<Report, String> {
        let login = basic_login(headers).map(|(user, password)| Login { user, secret: Secret(password) });
        let address = self.0.cluster.directory.endpoint(other, login.is_some());
        let address = address.ok_or("it has not announced a client address")?;
        fetch_report(&address, login.as_ref(), timeout).await.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Page for Operators {
    fn on_http(&self, event: PoolEvent) {
        let metrics = &self.0.services.metrics;
        match event {
            PoolEvent::Open(count) => metrics.http_connections.set(count as u64),
            PoolEvent::Evicted => metrics.http_evicted.increment(),
            _ => {}
        }
    }

    fn script(&self) -> &'static str {
        include_str!("page.js")
    }

    async fn data(&self, _: &Report) -> (Value, Value) {
        (json!(Usage::of(&self.0).await), json!(self.0.services.traffic.cluster_history()))
    }
}

/// Whether protected mode rejects requests from `peer`.
async fn is_protected_from(server: &Server, peer: SocketAddr) -> bool {
    let auth = &server.services.auth;
    if !auth.users.protected_mode || peer.ip().to_canonical().is_loopback() {
        return false;
    }
    // Without a majority, logins are checked against the users of a replica.
    if auth.users.are_known() { auth.users.are_exposed() } else { auth.allows_http(None).await == Some(true) }
}

async fn authenticate(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if is_protected_from(&server, peer).await {
        return (StatusCode::FORBIDDEN, format!("{}\n", RequestError::ProtectedMode)).into_response();
    }
    let given = basic_login(request.headers());
    let given = given.as_ref().map(|(name, password)| (&name[..], &password[..]));
    match server.services.auth.allows_http(given).await {
        Some(true) => next.run(request).await,
        Some(false) => {
            let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="kvstore", charset="UTF-8""#)];
            (StatusCode::UNAUTHORIZED, challenge, "log in as a user that is allowed to run INFO\n")
                .into_response()
        }
        None => {
            let reason = "this node has no users yet and reaches no node that has; see /readyz?verbose\n";
            (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
        }
    }
}

/// The size of this node's replicas. Unless the cluster is sharded, they hold all of its data.
#[derive(Serialize)]
struct Usage {
    keys: u64,
    expiring_keys: u64,
    /// The memory that counts toward `memory_limit`.
    memory_bytes: u64,
    /// 0 if there is no limit.
    memory_limit: u64,
    /// As long as some keys can be evicted, reaching the limit is normal.
    evictable_keys: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_cache: Option<ValueCacheReport>,
}

impl Usage {
    async fn of(server: &Server) -> Self {
        let totals: Vec<_> = server.cluster.totals().await.into_iter().flatten().collect();
        let memory = &server.services.quota.memory;
        Self {
            keys: totals.iter().map(|group| group.keys).sum(),
            expiring_keys: totals.iter().map(|group| group.expiring_keys).sum(),
            memory_bytes: memory.tracker.used_memory(),
            memory_limit: memory.limit().unwrap_or_default(),
            value_cache: server.cluster.value_store().map(ValueStore::report),
            evictable_keys: memory.tracker.evictable_keys(memory.policy()),
        }
    }
}
