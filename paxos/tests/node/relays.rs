//! A node without a link to the leader serves its clients through a node that reaches both.

use std::time::Duration;

use paxos::{NodeId, node::Config};
use tokio::time::sleep;

use crate::cluster::{Cluster, config, text};

/// Cuts the link from the leader to a follower, and returns the leader, that follower and the third node.
async fn cut_leader_from_follower(cluster: &Cluster, both_ways: bool) -> [u64; 3] {
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    // Long enough for the group to quiesce, before and after the cut.
    sleep(Duration::from_secs(3)).await;
    cluster.network.cut_link(leader, follower);
    if both_ways {
        cluster.network.cut_link(follower, leader);
    }
    // A quiesced leader would be replaced before the relay is found.
    for _ in 0..20 {
        cluster.list(leader).await;
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(3)).await;
    [leader, follower, 6 - leader - follower]
}

fn relay(cluster: &Cluster, node: u64, peer: u64) -> Option<u64> {
    let health = cluster.nodes[&node].peers().into_iter().find(|health| health.node == NodeId(peer));
    health.unwrap().relay.map(|relay| relay.0)
}

#[tokio::test(start_paused = true)]
async fn a_follower_serves_through_a_relay_until_its_link_returns() {
    for both_ways in [true, false] {
        let cluster = Cluster::start().await;
        let [leader, follower, third] = cut_leader_from_follower(&cluster, both_ways).await;
        let began = tokio::time::Instant::now();
        cluster.group(follower).propose(text("a")).await.unwrap();
        assert_eq!(cluster.list(follower).await, "a");
        assert_eq!(began.elapsed(), Duration::ZERO, "no timer was involved");
        assert_eq!(cluster.leader().await, leader);
        assert_eq!([relay(&cluster, leader, follower), relay(&cluster, follower, leader)], [Some(third); 2]);
        let metric = format!("paxos_peer_relayed{{peer=\"{leader}\"}} 1");
        assert!(cluster.nodes[&follower].prometheus().contains(&metric));

        cluster.network.restore_links();
        sleep(Duration::from_millis(500)).await;
        assert_eq!([relay(&cluster, leader, follower), relay(&cluster, follower, leader)], [None; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_restarts_and_fetches_a_snapshot_through_a_relay() {
    let replica = paxos::core::Config { snapshot_entries: 2, keep_entries: 0, ..config().replica };
    let mut cluster = Cluster::start_with_snapshots(Config { replica, ..config() }).await;
    let [leader, follower, _] = cut_leader_from_follower(&cluster, true).await;
    cluster.crash(follower).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(relay(&cluster, leader, follower), None);
    for _ in 0..10 {
        cluster.group(leader).propose(text("a")).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    cluster.start_node(follower).await;
    assert_eq!(cluster.list(follower).await, cluster.list(leader).await);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_fails_behind_a_relay_is_replaced() {
    let mut cluster = Cluster::start().await;
    let [leader, follower, _] = cut_leader_from_follower(&cluster, true).await;
    cluster.crash(leader).await;
    cluster.group(follower).propose(text("a")).await.unwrap();
    assert_eq!(cluster.list(follower).await, "a");
}
