//! Drives a cluster that takes snapshots and trims its logs.

use std::{
    mem,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use paxos::{
    FileSnapshots, MemorySnapshots, NodeId, Slot, SnapshotStore,
    node::{Config, Group, GroupStatus},
};
use paxos_backends::Backend;

use super::{
    nodes::{Cluster, NODES, owner},
    wire::Link,
};
use crate::{
    directories::Directories,
    harness::{FILLER_BYTES, FILLER_ENTRIES, Inspection, Plan, Subject, Until, Workload, inspect, payload},
    opener::Opener,
};

/// Per group.
const SNAPSHOT_ENTRIES: u64 = 500;
/// Per node.
const SNAPSHOT_BYTES: u64 = 16 << 20;
/// A cluster that needs longer for one step is broken.
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A cluster and its clients.
pub(super) struct LoadedCluster {
    cluster: Cluster,
    opener: Opener,
    workload: Workload,
    /// The filler entries that have yet to be written.
    fillers: u64,
    /// The directory of each node's log.
    logs: Vec<PathBuf>,
    directories: Directories,
}

impl LoadedCluster {
    pub(super) fn start(backend: Backend, link: Link, workload: Workload, plan: Plan) -> Self {
        // All nodes stop together, so none could take over.
        let mut config = Config { max_hand_over: Duration::ZERO, ..Config::default() };
        let entries = plan.scale(SNAPSHOT_ENTRIES);
        let bytes = plan.scale(SNAPSHOT_BYTES / workload.groups);
        (config.replica.snapshot_entries, config.replica.snapshot_bytes) = (entries, bytes);
        (config.replica.keep_entries, config.replica.keep_bytes) = (entries, bytes);

        let opener = Opener::from(backend);
        let mut directories = Directories::default();
        let mut logs = Vec::new();
        let cluster = Cluster::start(&config, link, workload.groups, |owner| {
            let log = directories.create().to_owned();
            let storage = opener.open(&log, owner);
            logs.push(log);
            let snapshots: Box<dyn SnapshotStore> = if backend.is_durable() {
                Box::new(FileSnapshots::open(directories.create()).expect("a snapshot store opens"))
            } else {
                Box::new(MemorySnapshots::new())
            };
            (storage, Some(snapshots))
        });
        let fillers = if backend.is_durable() { plan.scale(FILLER_ENTRIES) } else { 0 };
        Self { cluster, opener, workload, fillers, logs, directories }
    }

    fn fill(&mut self) {
        for number in 0..mem::take(&mut self.fillers) {
            let index = (number % self.workload.groups) as usize;
            let leader = self.cluster.leader(index);
            leader.runtime.block_on(propose(&leader.groups[index], payload(number, FILLER_BYTES)));
        }
    }

    /// Whether `holds` is true for the replicas of every group.
    fn all_groups(&self, holds: impl Fn(&[GroupStatus]) -> bool) -> bool {
        (0..self.workload.groups as usize).all(|group| {
            let replicas =
                self.cluster.0.iter().map(|node| node.runtime.block_on(node.groups[group].status()));
            holds(&replicas.collect::<Vec<_>>())
        })
    }
}

impl Subject for LoadedCluster {
    fn age(&mut self) {
        self.fill();
        let began = Instant::now();
        while !self.all_groups(|replicas| replicas.iter().all(|status| status.replica.trimmed > Slot::ZERO)) {
            assert!(began.elapsed() < TIMEOUT, "the nodes have not trimmed their logs after {TIMEOUT:?}");
            self.commit(Until::Deadline(Instant::now() + 4 * POLL_INTERVAL));
        }
    }

    fn commit(&mut self, until: Until) -> Vec<Duration> {
        let Workload { commit_bytes, groups, clients, .. } = self.workload;
        let spawn = |client: u64| {
            let index = (client % groups) as usize;
            let leader = self.cluster.leader(index);
            let group = leader.groups[index].clone();
            leader.runtime.spawn(async move {
                let mut latencies = Vec::new();
                while !until.is_reached(latencies.len()) {
                    latencies.push(propose(&group, payload(fastrand::u64(..), commit_bytes)).await);
                }
                latencies
            })
        };
        let clients: Vec<_> = (0..clients).map(spawn).collect();
        let runtime = &self.cluster.0[0].runtime;
        clients.into_iter().flat_map(|client| runtime.block_on(client).expect("the client ends")).collect()
    }

    /// A leader delays the entries for the follower outside its quorum.
    fn flush(&mut self) {
        let began = Instant::now();
        while !self
            .all_groups(|replicas| replicas.iter().all(|replica| replica.applied == replicas[0].applied))
        {
            assert!(began.elapsed() < TIMEOUT, "a follower has not caught up after {TIMEOUT:?}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn copies(&self) -> u64 {
        NODES
    }

    fn finish(self: Box<Self>) -> Option<Inspection> {
        let Self { cluster, opener, logs, directories: _kept, .. } = *self;
        drop(cluster);
        inspect(&logs[0], || opener.open(&logs[0], owner(NodeId(1))))
    }
}

/// Returns the latency of a command. A stall can cause an election, so the latency includes retries.
async fn propose(group: &Group, command: Bytes) -> Duration {
    let began = Instant::now();
    while let Err(error) = group.propose(command.clone()).await {
        assert!(group.halted().is_none() && began.elapsed() < TIMEOUT, "a command failed: {error}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    began.elapsed()
}
