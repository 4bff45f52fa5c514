//! What a node observes in the background for its reports: traffic, free space, leaders and its peers' endpoints.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use paxos::{
    Group, GroupId, internal::tasks::join_all, metrics::HistogramSnapshot, node::PeerHealth, storage::Owner,
};
use tokio::time::{Instant, sleep};

use crate::{
    admin::{LocalNode, View},
    cluster::{Setup, probe},
    node_context::{Endpoints, LeaderChange, NodeContext, Second},
};

const HISTORY_SECONDS: usize = 60;
const MAX_LEADER_CHANGES: usize = 20;
const PEER_INTERVAL: Duration = Duration::from_millis(250);

/// Returns at once if the application has its own protocol, and so observes all this itself.
pub(super) async fn run(
    LocalNode { context: node, http }: &LocalNode,
    view: &dyn View,
    setup: &Setup,
    data_groups: &[GroupId],
) {
    if http.is_some() {
        let first = view.groups().into_iter().next();
        tokio::join!(
            sample(node, view, setup, data_groups),
            OptionFuture::from(first.as_ref().map(|group| follow_leader(node, group))),
            find_endpoints(node, setup)
        );
    }
}

async fn sample(node: &NodeContext, view: &dyn View, setup: &Setup, data_groups: &[GroupId]) {
    loop {
        let mut groups = view.groups();
        groups.retain(|group| data_groups.binary_search(&group.id()).is_ok());
        let take = || (Instant::now(), groups.iter().map(reads).sum::<u64>(), writes(&groups));
        let (began, reads_before, writes_before) = take();
        let platform = Arc::clone(&node.prober.platform);
        let data_dir = setup.config.data_dir.clone();
        if let Ok(Some(disk)) = node.prober.platform.blocking(move || platform.disk_space(&data_dir)).await {
            node.observations
                .send_modify(|seen| seen.disk = (disk.free, disk.total.saturating_sub(disk.free)));
        }
        sleep(Duration::from_secs(1)).await;
        let (now, reads, writes) = take();
        let seconds = (now - began).as_secs_f64();
        let writes = writes.since(&writes_before);
        let [p50_ms, p99_ms] = [0.5, 0.99]
            .map(|it| 1000.0 * writes.quantile(it))
            .map(|it| if it.is_finite() { it } else { 0.0 });
        let second = Second {
            reads: (reads - reads_before) as f64 / seconds,
            writes: writes.count as f64 / seconds,
            p50_ms,
            p99_ms,
        };
        node.observations.send_modify(|seen| push(&mut seen.traffic, second, HISTORY_SECONDS));
    }
}

async fn follow_leader(node: &NodeContext, group: &Group) {
    let mut leader = group.leader();
    let mut last = None;
    leader.mark_changed();
    while leader.changed().await.is_ok() {
        let Some(ballot) = *leader.borrow_and_update() else {
            tracing::info!("there is no leader");
            continue;
        };
        tracing::info!(leader = %ballot.node, %ballot, "the leader is known");
        if last.replace(ballot.node).is_some_and(|last| last != ballot.node) {
            let at = node.prober.platform.unix_time().as_secs();
            let change = LeaderChange { at, group: group.id().0, leader: ballot.node.0 };
            node.observations.send_modify(|seen| push(&mut seen.leader_changes, change, MAX_LEADER_CHANGES));
        }
    }
}

async fn find_endpoints(node: &NodeContext, setup: &Setup) {
    loop {
        let peers = node.consensus.upgrade().map_or_default(|node| node.peers());
        node.observations
            .send_modify(|seen| seen.endpoints.retain(|id, _| peers.iter().any(|peer| peer.node == *id)));
        join_all(peers.iter().map(|peer| find_endpoint(node, setup, peer))).await;
        sleep(PEER_INTERVAL).await;
    }
}

async fn find_endpoint(node: &NodeContext, setup: &Setup, peer: &PeerHealth) {
    let is_known = node
        .observations
        .borrow()
        .endpoints
        .get(&peer.node)
        .is_some_and(|known| known.incarnation == peer.incarnation);
    if !is_known
        && peer.alive == Some(true)
        && let Ok((owner, introduction)) = probe(setup, &peer.address).await
        && owner == (Owner { node: peer.node, ..node.owner })
    {
        let endpoints = Endpoints {
            incarnation: peer.incarnation,
            admin: introduction.clients,
            listeners: introduction.listeners,
        };
        node.observations.send_modify(|seen| _ = seen.endpoints.insert(peer.node, endpoints));
    }
}

fn reads(group: &Group) -> u64 {
    let metrics = group.metrics();
    metrics.read_index_duration.snapshot().count + metrics.lease_reads.get() + metrics.bounded_reads.get()
}

fn writes(groups: &[Group]) -> HistogramSnapshot {
    let add = |mut all: HistogramSnapshot, one: HistogramSnapshot| {
        all.buckets.iter_mut().zip(one.buckets).for_each(|((_, all), (_, one))| *all += one);
        HistogramSnapshot { sum: all.sum + one.sum, count: all.count + one.count, ..all }
    };
    groups.iter().map(|group| group.metrics().commit_duration.snapshot()).reduce(add).unwrap_or_default()
}

fn push<T>(recent: &mut VecDeque<T>, newest: T, max: usize) {
    recent.push_back(newest);
    if recent.len() > max {
        recent.pop_front();
    }
}
