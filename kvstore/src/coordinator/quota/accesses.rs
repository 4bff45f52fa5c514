//! Shares the access history between nodes. Reads are not in the log, so each node broadcasts those that it
//! has served. Any node can therefore take over eviction. A lost message only makes some keys look colder.
//!
//! The nodes of a sharded cluster share nothing: most reports would be about keys that the receiver does not have,
//! and a group's leader has served its reads itself.

use std::time::Duration;

use bytes::BytesMut;
use kvstore_engine::eviction::UsageTracker;
use paxos::{NodeId, internal::tasks::join_all};
use tokio::time::{Instant, sleep};

use super::memory::Memory;
use crate::{
    cluster::{Cluster, Replica},
    resp::{Value, number, write},
};

/// The first byte of a peer message that holds reports.
const REPORTS: u8 = 5;

/// A call for one part of a node's whole history: `access-history part`.
pub(crate) const HISTORY_REQUEST: &[u8] = b"access-history";

const MAX_MESSAGE_BYTES: usize = 8_192 * UsageTracker::REPORT_BYTES;

/// This is also the resolution of the tracker's clock.
const INTERVAL: Duration = Duration::from_millis(20);
const INTERVAL_WITHOUT_EVICTION: Duration = Duration::from_millis(100);

/// Never returns.
pub(super) async fn share(memory: &Memory, cluster: &Cluster) {
    loop {
        memory.configure_tracker();
        if !memory.policy().evicts() {
            sleep(INTERVAL_WITHOUT_EVICTION).await;
            continue;
        }
        let reports = memory.tracker.take_reports();
        if let Some(node) = cluster.peers.node().filter(|_| !cluster.sharding.is_on()) {
            for reports in reports.chunks(MAX_MESSAGE_BYTES) {
                node.broadcast([&[REPORTS], reports].concat());
            }
        }
        sleep(INTERVAL).await;
    }
}

/// After startup, copies the history of the other nodes, so that it survives a rolling restart.
pub(super) async fn fetch(memory: &Memory, cluster: &Cluster) {
    // The table is sized by the number of keys, so the replicas must catch up first.
    while !memory.tuning.is_loaded() || !cluster.residents().iter().all(|it| it.has_caught_up()) {
        sleep(INTERVAL).await;
    }
    if memory.policy().evicts() && !cluster.sharding.is_on() {
        let mut peers = cluster.replicas.first().map_or_default(Replica::voters);
        peers.retain(|peer| *peer != cluster.settings.node);
        join_all(peers.into_iter().map(|peer| fetch_from(memory, cluster, peer))).await;
    }
}

async fn fetch_from(memory: &Memory, cluster: &Cluster, peer: NodeId) {
    // A peer can be called once its first heartbeat has arrived.
    let deadline = Instant::now() + cluster.settings.request_timeout;
    while cluster.calls.callee(peer).is_none() {
        if Instant::now() > deadline {
            return;
        }
        sleep(INTERVAL).await;
    }
    for part in 0..UsageTracker::PARTS {
        let reply = cluster.calls.call(peer, &[HISTORY_REQUEST, part.to_string().as_bytes()]).await;
        let Ok(Ok(Some(Value::Bulk(reports)))) = reply.map(|reply| Value::take(&mut reply.into())) else {
            return tracing::warn!(%peer, "could not fetch the access history: some keys may be evicted too early");
        };
        memory.tracker.merge(&reports);
    }
}

/// Answers a [`HISTORY_REQUEST`].
pub(crate) fn export_accesses(memory: &Memory, part: &[u8], reply: &mut BytesMut) {
    let part = number::integer(part).and_then(|part| usize::try_from(part).ok());
    write::bulk(reply, &part.map_or_default(|part| memory.tracker.export(part)));
}

/// Merges a peer message if it holds reports, and returns whether it does.
pub(crate) fn receive_accesses(memory: &Memory, message: &[u8]) -> bool {
    message.strip_prefix(&[REPORTS]).inspect(|reports| memory.tracker.merge(reports)).is_some()
}
