//! `/cluster`: what the web page shows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json,
    extract::State,
    http::HeaderMap,
    response::{IntoResponse as _, Response},
};
use futures_util::future::join_all;
use paxos::NodeId;
use serde::Serialize;
use serde_json::json;

use super::login::credentials;
use crate::{
    admin::{Report, Verdict, status},
    net::ListenerKind,
    server::instance::Server,
    values::{ValueCacheReport, ValueStore},
};

/// How long to wait for another node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of this node's replicas, which hold all of the cluster's data.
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
    let given = credentials(&headers);
    let user = given.as_ref().map(|(name, password)| (&name[..], &password[..]));
    let own = status::report(&server.cluster, &server.services, ListenerKind::Plain).await;
    let (asked, members) = (own.node_id, own.groups.iter().flat_map(|group| &group.members));
    let others: BTreeSet<u64> = members.map(|member| member.id).filter(|id| *id != asked).collect();
    let directory = &server.cluster.directory;
    let fetch = |id: u64| async move {
        let address =
            directory.endpoint(NodeId(id), user.is_some()).ok_or("it has not announced a client address")?;
        let report =
            Report::fetch(&address, user, REPORT_TIMEOUT).await.map_err(|error| error.to_string())?;
        if report.node_id == id {
            Ok(report)
        } else {
            Err(format!("node {} answers at its address", report.node_id))
        }
    };
    let fetched = join_all(others.iter().copied().map(fetch)).await;
    let nodes: BTreeMap<u64, Result<Report, String>> =
        others.into_iter().zip(fetched).chain([(asked, Ok(own))]).collect();
    let verdict = Verdict::of(&nodes.values().flatten().collect::<Vec<_>>());
    let nodes = nodes.iter().map(|(id, result)| match result {
        Ok(report) => json!({"id": id, "report": report}),
        Err(error) => json!({"id": id, "error": error}),
    });
    let overview = json!({
        "verdict": verdict,
        "asked": asked,
        "nodes": nodes.collect::<Vec<_>>(),
        "usage": Usage::of(&server).await,
        "history": server.services.traffic.cluster_history(),
    });
    Json(overview).into_response()
}
