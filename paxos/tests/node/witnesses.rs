//! A witness as a running node.

use std::time::Duration;

use paxos::{Node, ProposeError, Read, ReadError};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, GROUP, config, members, text},
    doubles::{Disk, Snapshots},
    list::List,
};

async fn spawn_witness(cluster: &Cluster, node: u64) -> Node {
    let builder = Node::builder(cluster.disks[&node].clone(), cluster.network.transport());
    builder
        .config(cluster.config.clone())
        .snapshots(cluster.snapshots[&node].clone())
        .witness()
        .spawn()
        .await
        .unwrap()
}

/// Node 3 is replaced by a witness after `writes` commands.
async fn pair(writes: usize) -> Cluster {
    let mut config = config();
    (config.replica.snapshot_entries, config.replica.keep_entries, config.replica.max_cache_bytes) =
        (5, 0, 0);
    let mut cluster = Cluster::start_with_snapshots(config).await;
    sleep(Duration::from_secs(3)).await;
    write(&cluster, writes).await;
    cluster.crash(3).await;
    cluster.disks.insert(3, Disk::another(3));
    cluster.snapshots.insert(3, Snapshots::default());
    let witness = spawn_witness(&cluster, 3).await;
    witness.witness_group(GROUP, Some(members(1..=3))).await.unwrap();
    cluster.nodes.insert(3, witness);
    sleep(Duration::from_secs(5)).await;
    cluster
}

async fn write(cluster: &Cluster, count: usize) {
    for _ in 0..count {
        cluster.group(cluster.leader().await).propose(text("x")).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_witness_votes_but_receives_and_serves_no_state() {
    let mut cluster = pair(20).await;
    let witness = cluster.group(3);
    assert!(matches!(witness.propose(text("x")).await, Err(ProposeError::Stopped(_))));
    for read in [Read::Linearizable, Read::Stale { at_least: paxos::Slot::ZERO }] {
        assert!(matches!(witness.query(read, text("")).await, Err(ReadError::Stopped(_))));
    }
    assert!(witness.subscribe(witness.status().await.applied.next()).next().await.is_err());
    assert_eq!(witness.metrics().snapshot_received_bytes.get(), 0);

    cluster.crash(2).await;
    write(&cluster, 10).await;
    assert_eq!(witness.metrics().uncovered_voters.get(), 0);
    write(&cluster, 30).await;
    assert_eq!(witness.metrics().uncovered_voters.get(), 1);
    cluster.start_node(2).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(witness.metrics().uncovered_voters.get(), 0);
    assert_eq!(cluster.list(2).await.matches('x').count(), 60);
}

#[tokio::test(start_paused = true)]
async fn stores_do_not_change_between_a_witness_and_a_node_with_data() {
    for writes in [1, 20] {
        let mut cluster = pair(writes).await;
        cluster.crash(2).await;
        cluster.crash(3).await;
        let as_witness = spawn_witness(&cluster, 2).await;
        let error = as_witness.witness_group(GROUP, None).await.unwrap_err();
        assert!(error.to_string().contains("with empty stores"), "{error}");
        assert!(as_witness.join_group(GROUP, List::default()).await.is_err());
        let with_data = cluster.spawn_node(3).await.unwrap();
        assert!(with_data.join_group(GROUP, List::default()).await.is_err());
    }
}
