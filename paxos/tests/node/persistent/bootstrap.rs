//! Starting a group from existing state.

use std::time::Duration;

use paxos::{Change, Node, NodeError, NodeId, Provenance, Slot, StateMachine};

use super::{Cluster, Database, database::Contents, eventually, rows};
use crate::{
    cluster::{GROUP, config, members},
    doubles::{Disk, Network},
    list::List,
};

impl Cluster {
    /// Starts a node that joins node 1, and makes it a voter.
    async fn add_voter(&mut self, node: u64, machine: impl StateMachine) {
        self.spawn(node).await.join_group(GROUP, machine).await.unwrap();
        let group = self.group(1);
        let change = Change::AddLearner { node: NodeId(node), address: format!("node-{node}") };
        eventually(async || {
            let version = group.membership().borrow().version;
            group.change_membership(version, vec![change.clone()], false).await.ok()
        })
        .await;
        group.promote(NodeId(node), Duration::from_mins(1)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn later_members_receive_an_imported_database_or_a_backup_by_snapshot() {
    let imported =
        Contents { applied: Slot::ZERO, rows: rows(0..50), provenance: Some(Provenance::IMPORTED) };
    let backup = Cluster::with_rows(50).await.hosts[&2].database.contents();
    for contents in [imported, backup] {
        let mut cluster = Cluster::new();
        let database = Database::with(contents);
        cluster.host(1).database = database.clone();
        cluster.spawn(1).await.bootstrap_group(GROUP, "node-1", database.clone()).await.unwrap();
        assert_eq!(cluster.snapshots_taken(), 0);

        cluster.crash(1).await;
        database.lose_unsynced();
        cluster.spawn(1).await.join_group(GROUP, database).await.unwrap();
        cluster.write(1, 50..52).await;
        for node in [2, 3] {
            cluster.add_voter(node, cluster.hosts[&node].database.clone()).await;
            assert!(
                cluster.group(node).status().await.replica.snapshot > Slot::ZERO,
                "a voter has the state"
            );
        }
        cluster.assert_rows(0..52).await;
        cluster.crash(1).await;
        cluster.write(2, 52..60).await;
        cluster.assert_rows(0..60).await;
    }
}

#[tokio::test(start_paused = true)]
async fn state_in_memory_is_bootstrapped_too() {
    let mut cluster = Cluster::new();
    let mut list = List::default();
    list.commands = rows(0..50).into_iter().map(Into::into).collect();
    cluster.spawn(1).await.bootstrap_group(GROUP, "node-1", list).await.unwrap();
    cluster.crash(1).await;
    cluster.spawn(1).await.join_group(GROUP, List::default()).await.unwrap();
    cluster.add_voter(2, List::default()).await;
    cluster.write(2, 50..52).await;
    cluster.assert_rows(0..52).await;
}

#[tokio::test(start_paused = true)]
async fn bootstrap_is_refused_over_an_existing_log_and_without_a_snapshot_store() {
    let mut cluster = Cluster::with_rows(5).await;
    cluster.crash(1).await;
    let refused = cluster.spawn(1).await.bootstrap_group(GROUP, "node-1", Database::default()).await;
    assert!(matches!(refused, Err(NodeError::Configuration(why)) if why.contains("already has a log")));

    let node = Node::spawn(config(), Disk::new(1), Network::default().transport()).await.unwrap();
    let refused = node.bootstrap_group(GROUP, "node-1", Database::default()).await;
    assert!(matches!(refused, Err(NodeError::Configuration(why)) if why.contains("snapshot store")));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_bootstrap_starts_no_group_and_can_be_repeated() {
    let imported =
        Contents { applied: Slot::ZERO, rows: rows(0..50), provenance: Some(Provenance::IMPORTED) };
    let mut cluster = Cluster::new();
    let database = Database::with(imported);
    database.file().fails_checkpoints = true;
    cluster.spawn(1).await.bootstrap_group(GROUP, "node-1", database.clone()).await.unwrap_err();
    cluster.crash(1).await;
    let alone = cluster.spawn(1).await.add_group(GROUP, members([1]), database.clone()).await;
    assert!(matches!(alone, Err(NodeError::ForeignState(_))), "{alone:?}");

    // The checkpoint is saved, but the log's first write is lost.
    database.file().fails_checkpoints = false;
    cluster.nodes[&1].bootstrap_group(GROUP, "node-1", database.clone()).await.unwrap();
    cluster.crash(1).await;
    cluster.host(1).disk = Disk::new(1);

    cluster.spawn(1).await.bootstrap_group(GROUP, "node-1", database).await.unwrap();
    cluster.add_voter(2, Database::default()).await;
    cluster.write(2, 50..52).await;
    cluster.assert_rows(0..52).await;
}
