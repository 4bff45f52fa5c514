//! A snapshot replaces an applied entry that no peer can repair.

use std::time::Duration;

use paxos::{Change, NodeId, Slot};
use tokio::time::sleep;

use crate::{
    cluster::{Cluster, GROUP, config, members, text},
    doubles::{Disk, Network, Snapshots},
    list::List,
};

const LONG: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn a_leader_covers_a_damaged_entry_that_it_has_applied() {
    let mut config = config();
    config.replica.max_cache_bytes = 0;
    let mut cluster = Cluster::start_with_snapshots(config).await;
    sleep(LONG).await;
    let leader = cluster.leader().await;
    let behind = leader % 3 + 1;
    let dead = behind % 3 + 1;
    cluster.crash(behind).await;
    for _ in 0..10 {
        cluster.group(leader).propose(text("a")).await.unwrap();
    }
    cluster.disks[&leader].damage(GROUP, Slot(5));
    cluster.crash(dead).await;
    cluster.start_node(behind).await;
    sleep(LONG).await;
    cluster.group(leader).propose_within(text("b"), LONG).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_learner_does_not_stop_a_sole_voter_with_a_damaged_entry() {
    let mut config = config();
    config.replica.max_cache_bytes = 0;
    let cluster = Cluster {
        network: Network::default(),
        disks: [1, 2].map(|node| (node, Disk::new(node))).into(),
        nodes: [].into(),
        snapshots: [1, 2].map(|node| (node, Snapshots::default())).into(),
        config,
    };
    let voter = cluster.spawn_node(1).await.unwrap();
    let learner = cluster.spawn_node(2).await.unwrap();
    let group = voter.add_group(GROUP, members([1]), List::default()).await.unwrap();
    sleep(LONG).await;
    for _ in 0..10 {
        group.propose(text("a")).await.unwrap();
    }
    cluster.disks[&1].damage(GROUP, Slot(5));
    learner.join_group(GROUP, List::default()).await.unwrap();
    let version = group.membership().borrow().version;
    group
        .change_membership(
            version,
            vec![Change::AddLearner { node: NodeId(2), address: "node-2".into() }],
            false,
        )
        .await
        .unwrap();
    sleep(LONG).await;
    group.propose_within(text("b"), LONG).await.unwrap();
}
