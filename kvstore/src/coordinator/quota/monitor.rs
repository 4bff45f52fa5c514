//! Measures the disk periodically, and reacts when it fills up.
//!
//! A write must be stored by the leader and a majority of the voters, so this node rejects writes when the
//! leader or a majority is full. A leader with a full disk transfers leadership if others have space. A
//! follower with a full disk falls behind.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_engine::Totals;
use paxos::{NodeId, alarm::AlarmKind};
use paxos_backends::Backend;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{accesses, disk, evictor, groups, state::Quota};
use crate::{
    cluster::{Cluster, Replica},
    coordinator::error::RequestError,
    settings::size::Size,
};

const INTERVAL: Duration = Duration::from_millis(100);
/// A short check interval, so that a client that has just deleted data can soon write again.
const INTERVAL_WHILE_FULL: Duration = Duration::from_millis(20);
/// How often the data is measured for the disk reserve.
const DATA_INTERVAL: Duration = Duration::from_secs(1);
const DATA_TIMEOUT: Duration = Duration::from_millis(200);
/// A disk stops counting as full once its free space reaches `reserve + reserve / HYSTERESIS_DIVISOR`.
const HYSTERESIS_DIVISOR: u64 = 16;
/// The pause between two attempts to free space; it doubles while they do not help.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_mins(10);

/// Keeps `quota` up to date, and evicts keys. Never returns.
pub(crate) async fn monitor_quota(
    quota: &Quota,
    cluster: &Arc<Cluster>,
    backend: Backend,
    data_dir: &Path,
    min_free_disk: Option<u64>,
) {
    tokio::join!(
        quota.memory.follow_cgroup(cluster),
        measure(quota, cluster, backend, data_dir, min_free_disk),
        evictor::run(&quota.memory, cluster),
        groups::run(&quota.memory, cluster),
        accesses::share(&quota.memory, cluster),
        accesses::fetch(&quota.memory, cluster),
    );
}

async fn measure(
    quota: &Quota,
    cluster: &Arc<Cluster>,
    backend: Backend,
    data_dir: &Path,
    min_free_disk: Option<u64>,
) {
    let usage = &quota.usage;
    let mut data = DataSize::default();
    let mut relief = Relief::default();
    loop {
        quota.memory.refresh(cluster);
        data.update(cluster).await;
        if backend.is_durable()
            && let Some(disk) = cluster.platform.disk_space(data_dir)
        {
            let reserve =
                min_free_disk.unwrap_or_else(|| disk::reserve(backend, data_dir, disk.total, data.totals));
            let hysteresis = usage.disk_full.get() * (reserve / HYSTERESIS_DIVISOR);
            let is_full = disk.free < reserve.saturating_add(hysteresis);
            usage.disk_free.set(disk.free);
            usage.disk_used.set(disk.total - disk.free);
            usage.disk_reserve.set(reserve);
            usage.disk_full.set(is_full.into());
            relief.attempt(cluster, is_full, disk.free, reserve);
        }
        quota.set_error(disk_error(quota, cluster));
        let error = quota.error();
        if let Some(node) = cluster.peers.node() {
            node.alarms().set(AlarmKind::NoSpace, shortage(quota, error.as_ref()));
        }
        tokio::time::sleep(if error.is_some() { INTERVAL_WHILE_FULL } else { INTERVAL }).await;
    }
}

/// The text of the alarm. `error` is that of commands that add data.
fn shortage(quota: &Quota, error: Option<&RequestError>) -> Option<String> {
    let usage = &quota.usage;
    let own_disk = || {
        let free = Size(usage.disk_free.get());
        let reserve = Size(usage.disk_reserve.get());
        format!(
            "its disk is full: {free} free, {reserve} needed. Free up space, or writes stop if more nodes fill up"
        )
    };
    let rejection = error.map(|error| format!("it is rejecting commands that add data: {error}"));
    rejection.or_else(|| (usage.disk_full.get() > 0).then(own_disk))
}

/// The size of all local replicas.
#[derive(Default)]
struct DataSize {
    totals: Totals,
    /// When it was measured, and the sum of the applied slots at that time.
    measured: Option<(Instant, u64)>,
}

impl DataSize {
    async fn update(&mut self, cluster: &Cluster) {
        let applied =
            cluster.replicas.local().iter().map(|replica| replica.metrics().applied_index.get()).sum();
        let is_current = |(at, upto): (Instant, u64)| upto == applied || at.elapsed() < DATA_INTERVAL;
        if !self.measured.is_some_and(is_current)
            && let Ok(totals) = tokio::time::timeout(DATA_TIMEOUT, cluster.totals()).await
            && totals.iter().all(Option::is_some)
        {
            let sum = |field: fn(&Totals) -> u64| totals.iter().flatten().map(field).sum();
            self.totals.keys = sum(|it| it.keys);
            self.totals.bytes = sum(|it| it.bytes);
            self.measured = Some((Instant::now(), applied));
        }
    }
}

/// The error for commands that add data, if too many disks are full.
fn disk_error(quota: &Quota, cluster: &Cluster) -> Option<RequestError> {
    let usage = &quota.usage;
    let own = cluster.settings.node;
    let mut full = cluster.peers.announcing(|peer| peer.is_full);
    full.remove(&own);
    full.extend(quota.is_own_disk_full().then_some(own));
    let cannot_commit = |replica: &Replica| {
        replica.leader().is_some_and(|leader| full.contains(&leader.node))
            || !replica.membership().borrow().is_quorum(|member| !full.contains(&member.node))
    };
    // In a sharded cluster, clients reach a group through its leader.
    let receives_writes = |replica: &Replica| !cluster.sharding.is_on() || replica.is_leader();
    let is_cluster_full = !full.is_empty()
        && cluster.replicas.local().iter().any(|it| receives_writes(it) && cannot_commit(it));
    usage.cluster_full.set(is_cluster_full.into());

    if !is_cluster_full {
        return None;
    }
    let problem = if usage.disk_full.get() > 0 {
        let free = Size(usage.disk_free.get());
        let reserve = Size(usage.disk_reserve.get());
        format!("the disk of node {own} is full: {free} free, {reserve} needed")
    } else {
        format!("node {} is out of space", full.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
    };
    Some(RequestError::DiskFull(format!("{problem}; reads and deletes still work. Free up space there")))
}

/// The actions that a node takes when its disk fills up.
#[derive(Default)]
struct Relief {
    transfer: Job,
    snapshots: Job,
    backoff: Duration,
    free_at_last_snapshot: u64,
}

impl Relief {
    fn attempt(&mut self, cluster: &Arc<Cluster>, is_full: bool, free: u64, reserve: u64) {
        if is_full
            && self.transfer.is_due()
            && cluster.replicas.local().iter().any(|it| !successors(cluster, it).is_empty())
        {
            self.transfer.start(MIN_BACKOFF, transfer_leadership(Arc::clone(cluster)));
        }
        if free >= reserve.saturating_add(reserve / 2) {
            self.backoff = Duration::ZERO;
        } else if self.snapshots.is_due() {
            let has_helped = free > std::mem::replace(&mut self.free_at_last_snapshot, free);
            self.backoff =
                if has_helped { MIN_BACKOFF } else { (2 * self.backoff).clamp(MIN_BACKOFF, MAX_BACKOFF) };
            self.snapshots.start(self.backoff, trim_logs(Arc::clone(cluster)));
        }
    }
}

/// A background task of which at most one instance runs, with a minimum interval between starts.
#[derive(Default)]
struct Job(Option<(AbortOnDropHandle<()>, Instant)>);

impl Job {
    fn is_due(&self) -> bool {
        self.0.as_ref().is_none_or(|(task, not_before)| task.is_finished() && Instant::now() >= *not_before)
    }

    fn start(&mut self, interval: Duration, job: impl Future<Output = ()> + Send + 'static) {
        self.0 = Some((AbortOnDropHandle::new(tokio::spawn(job)), Instant::now() + interval));
    }
}

/// The other voters that have free space. Empty unless this node leads and they form a majority.
fn successors(cluster: &Cluster, replica: &Replica) -> Vec<NodeId> {
    let full = cluster.peers.announcing(|peer| peer.is_full);
    let has_space = |node: &NodeId| *node != cluster.settings.node && !full.contains(node);
    if !replica.is_leader() || !replica.membership().borrow().is_quorum(|member| has_space(&member.node)) {
        return Vec::new();
    }
    replica
        .membership()
        .borrow()
        .voting()
        .filter(|it| !it.is_witness())
        .map(|it| it.node)
        .filter(has_space)
        .collect()
}

async fn transfer_leadership(cluster: Arc<Cluster>) {
    for replica in &cluster.replicas.local() {
        let group = replica.id();
        for successor in successors(&cluster, replica) {
            match replica.transfer_leadership(successor).await {
                Ok(leader) => {
                    tracing::warn!(%group, %leader, "disk full: transferred leadership");
                    break;
                }
                Err(error) => {
                    tracing::warn!(%group, %successor, %error, "disk full: cannot transfer leadership");
                }
            }
        }
    }
}

/// A new snapshot lets the group trim its log.
async fn trim_logs(cluster: Arc<Cluster>) {
    for replica in &cluster.replicas.local() {
        let metrics = replica.metrics();
        if metrics.applied_index.get() > metrics.snapshot_index.get()
            && let Err(error) = replica.save_snapshot().await
        {
            tracing::warn!(group = %replica.id(), %error, "cannot trim the log to free disk space");
        }
    }
}
