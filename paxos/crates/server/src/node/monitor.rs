//! What a node observes in the background for its reports: traffic, free space, leaders and its peers' endpoints.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{
    Group, Incarnation, NodeId, directory::disk_space, metrics::HistogramSnapshot, node::PeerHealth,
    storage::Owner,
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::replicas::Replicas;
use crate::common::{
    admin::{LeaderChange, LocalNode, Second},
    node::{Setup, probe},
};

const HISTORY_SECONDS: usize = 60;
const MAX_LEADER_CHANGES: usize = 20;
const PEER_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Monitor(watch::Sender<Seen>);

#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) traffic: VecDeque<Second>,
    pub(super) leader_changes: VecDeque<LeaderChange>,
    /// Free and used bytes.
    pub(super) disk: (u64, u64),
    /// An endpoint can change only with its node's incarnation.
    endpoints: BTreeMap<NodeId, (Option<Incarnation>, String)>,
}

impl Monitor {
    pub(super) fn seen(&self) -> Seen {
        self.0.borrow().clone()
    }

    pub(super) fn endpoint(&self, node: NodeId) -> Option<String> {
        self.0.borrow().endpoints.get(&node).map(|(_, endpoint)| endpoint.clone())
    }

    /// The endpoints of the other nodes that have answered.
    pub(super) fn endpoints(&self) -> Vec<String> {
        self.0.borrow().endpoints.values().map(|(_, endpoint)| endpoint.clone()).collect()
    }

    /// Never returns.
    pub(super) async fn run(&self, setup: &Setup, local: &LocalNode<'_>, replicas: &Replicas) {
        tokio::join!(
            self.sample(setup, replicas),
            self.follow_leader(setup, replicas.first_group()),
            self.find_endpoints(setup, local)
        );
    }

    async fn sample(&self, setup: &Setup, replicas: &Replicas) {
        loop {
            let groups: Vec<_> = replicas.serving().iter().map(|replica| replica.group().clone()).collect();
            let take = || (Instant::now(), groups.iter().map(reads).sum::<u64>(), writes(&groups));
            let ((began, reads_before, writes_before), data_dir) = (take(), setup.config.data_dir.clone());
            if let Ok(Some(disk)) = spawn_blocking(move || disk_space(&data_dir)).await {
                self.0.send_modify(|seen| seen.disk = (disk.free, disk.total.saturating_sub(disk.free)));
            }
            sleep(Duration::from_secs(1)).await;
            let (now, reads, writes) = take();
            let (seconds, writes) = ((now - began).as_secs_f64(), writes.since(&writes_before));
            let [p50_ms, p99_ms] = [0.5, 0.99]
                .map(|it| 1000.0 * writes.quantile(it))
                .map(|it| if it.is_finite() { it } else { 0.0 });
            let second = Second {
                reads: (reads - reads_before) as f64 / seconds,
                writes: writes.count as f64 / seconds,
                p50_ms,
                p99_ms,
            };
            self.0.send_modify(|seen| push(&mut seen.traffic, second, HISTORY_SECONDS));
        }
    }

    async fn follow_leader(&self, setup: &Setup, group: &Group) {
        let (mut leader, mut last) = (group.leader(), None);
        leader.mark_changed();
        while leader.changed().await.is_ok() {
            let Some(ballot) = *leader.borrow_and_update() else {
                tracing::info!("there is no leader");
                continue;
            };
            tracing::info!(leader = %ballot.node, %ballot, "the leader is known");
            if last.replace(ballot.node).is_some_and(|last| last != ballot.node) {
                let change = LeaderChange {
                    at: setup.prober.platform.unix_time().as_secs(),
                    group: group.id().0,
                    leader: ballot.node.0,
                };
                self.0.send_modify(|seen| push(&mut seen.leader_changes, change, MAX_LEADER_CHANGES));
            }
        }
    }

    async fn find_endpoints(&self, setup: &Setup, local: &LocalNode<'_>) {
        loop {
            let peers = local.consensus.upgrade().map(|node| node.peers()).unwrap_or_default();
            self.0.send_modify(|seen| {
                seen.endpoints.retain(|node, _| peers.iter().any(|peer| peer.node == *node));
            });
            join_all(peers.iter().map(|peer| self.find_endpoint(setup, local, peer))).await;
            sleep(PEER_INTERVAL).await;
        }
    }

    async fn find_endpoint(&self, setup: &Setup, local: &LocalNode<'_>, peer: &PeerHealth) {
        let is_known =
            self.0.borrow().endpoints.get(&peer.node).is_some_and(|(known, _)| *known == peer.incarnation);
        if !is_known
            && peer.alive == Some(true)
            && let Ok((owner, introduction)) = probe(setup, &peer.address).await
            && owner == (Owner { cluster: local.cluster, node: peer.node })
        {
            self.0.send_modify(|seen| {
                _ = seen.endpoints.insert(peer.node, (peer.incarnation, introduction.clients));
            });
        }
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
