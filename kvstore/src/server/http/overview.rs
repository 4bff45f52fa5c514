//! `/cluster`: what the web page shows.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    http::HeaderMap,
    response::{IntoResponse as _, Response},
};
use paxos_server::common::http::{credentials, overview};
use serde::Serialize;
use serde_json::json;

use crate::{
    admin::{protocol::fetch_report, status},
    net::{ListenerKind, Login, Secret},
    program::KVSTORE,
    server::instance::Server,
    values::{ValueCacheReport, ValueStore},
};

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

/// Returns the cluster's health, its recent load, the size of its data, and each node's report. The other
/// nodes' reports are fetched with the request's credentials.
pub(super) async fn cluster(State(server): State<Arc<Server>>, headers: HeaderMap) -> Response {
    let login = credentials(&headers).map(|(user, password)| Login { user, secret: Secret(password) });
    let (login, directory) = (login.as_ref(), &server.cluster.directory);
    let fetch = |node, timeout| async move {
        let address =
            directory.endpoint(node, login.is_some()).ok_or("it has not announced a client address")?;
        Ok(fetch_report(&address, login, timeout).await.map_err(|error| error.to_string())?.report)
    };
    let own = status::report(&server.cluster, &server.services, ListenerKind::Plain).await;
    let mut overview = overview(KVSTORE, own, fetch).await;
    overview["usage"] = json!(Usage::of(&server).await);
    overview["placement"] = json!(status::placement(&server.cluster, ListenerKind::Plain));
    overview["history"] = json!(server.services.traffic.cluster_history());
    Json(overview).into_response()
}
