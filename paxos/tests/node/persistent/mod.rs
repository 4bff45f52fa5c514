//! State machines that keep their state in a database.

mod bootstrap;
mod checkpoints;
mod database;
mod provenance;
mod wrappers;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use bytes::Bytes;
use paxos::{Group, MemorySnapshots, Node, NodeError, Read, SnapshotStore, StateMachine, node::Config};
use tokio::time::{sleep, timeout};

use self::database::Database;
use crate::{
    cluster::{GROUP, config, members, text},
    doubles::{Disk, Network},
};

/// The state that outlives a node's process.
#[derive(Clone)]
struct Host {
    disk: Disk,
    snapshots: MemorySnapshots,
    database: Database,
}

impl Host {
    fn new(node: u64) -> Self {
        Self { disk: Disk::new(node), snapshots: MemorySnapshots::new(), database: Database::default() }
    }

    fn has_full_snapshot(&self) -> bool {
        self.snapshots.newest(GROUP).unwrap().newest.is_some()
    }
}

struct Cluster {
    network: Network,
    config: Config,
    hosts: BTreeMap<u64, Host>,
    nodes: BTreeMap<u64, Node>,
}

impl Cluster {
    /// Three hosts, none of them started, with a checkpoint every 20 entries.
    fn new() -> Self {
        let mut config = config();
        config.replica.snapshot_entries = 20;
        config.replica.keep_entries = 5;
        config.replica.max_laggard_entries = 10;
        config.replica.snapshot_chunk_bytes = 100;
        config.replica.max_cache_bytes = 100;
        let hosts = (1..=3).map(|node| (node, Host::new(node))).collect();
        Self { network: Network::default(), config, hosts, nodes: BTreeMap::new() }
    }

    /// Three running nodes that have applied this many rows.
    async fn with_rows(rows: u32) -> Self {
        let mut cluster = Self::new();
        cluster.start_all().await;
        cluster.write(1, 0..rows).await;
        cluster.assert_rows(0..rows).await;
        cluster
    }

    fn host(&mut self, node: u64) -> &mut Host {
        self.hosts.get_mut(&node).unwrap()
    }

    /// Starts the node's process, without a group.
    async fn spawn(&mut self, node: u64) -> &Node {
        let Host { disk, snapshots, .. } = self.hosts[&node].clone();
        let builder = Node::builder(disk, self.network.transport()).config(self.config.clone());
        self.nodes.insert(node, builder.snapshots(snapshots).spawn().await.unwrap());
        &self.nodes[&node]
    }

    async fn start_with(&mut self, node: u64, machine: impl StateMachine) -> Result<Group, NodeError> {
        self.spawn(node).await.add_group(GROUP, members(1..=3), machine).await
    }

    async fn start(&mut self, node: u64) -> Result<Group, NodeError> {
        self.start_with(node, self.hosts[&node].database.clone()).await
    }

    async fn start_all(&mut self) {
        for node in 1..=3 {
            self.start(node).await.unwrap();
        }
    }

    async fn crash(&mut self, node: u64) {
        drop(self.nodes.remove(&node));
        sleep(Duration::from_millis(1)).await;
    }

    /// Replaces the log and the snapshot directory of a stopped node, and keeps its database.
    fn lose_log(&mut self, node: u64) {
        let host = self.host(node);
        (host.disk, host.snapshots) = (Disk::another(node), MemorySnapshots::new());
    }

    fn group(&self, node: u64) -> Group {
        self.nodes[&node].group(GROUP).unwrap()
    }

    async fn write(&self, node: u64, rows: Range<u32>) {
        for row in rows {
            self.group(node).propose(text(&format!("row-{row}"))).await.unwrap();
        }
    }

    /// Asserts that every running node reads exactly these rows, once it has caught up.
    async fn assert_rows(&self, expected: Range<u32>) {
        for node in self.nodes.keys() {
            assert_eq!(
                read(&self.group(*node), Bytes::new()).await,
                rows(expected.clone()).join(" "),
                "node {node}"
            );
        }
    }

    /// How many times the databases were copied in full.
    fn snapshots_taken(&self) -> u32 {
        self.hosts.values().map(|host| host.database.file().snapshots).sum()
    }
}

fn rows(rows: Range<u32>) -> Vec<String> {
    rows.map(|row| format!("row-{row}")).collect()
}

async fn read(group: &Group, query: Bytes) -> Bytes {
    eventually(async || {
        assert_eq!(group.halted(), None);
        group.query(Read::Linearizable, query.clone()).await.ok()
    })
    .await
}

async fn eventually<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match check().await {
                Some(value) => return value,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(Duration::from_mins(2), poll).await.expect("the condition never held")
}
