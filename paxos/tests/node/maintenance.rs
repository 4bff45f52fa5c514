//! Maintenance reaches the nodes that have missed the request.

use std::time::Duration;

use paxos::NodeId;
use tokio::time::sleep;

use crate::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_learns_of_a_maintenance_and_of_its_cancellation() {
    let mut cluster = Cluster::start().await;
    sleep(Duration::from_secs(5)).await;
    cluster.crash(3).await;
    cluster.nodes[&1].set_maintenance(NodeId(3), Duration::from_hours(1));
    cluster.start_node(3).await;
    sleep(Duration::from_secs(5)).await;
    assert!(cluster.nodes.values().all(|node| node.maintenance().contains_key(&NodeId(3))));

    cluster.network.cut_off(3);
    cluster.nodes[&2].set_maintenance(NodeId(3), Duration::ZERO);
    sleep(Duration::from_secs(5)).await;
    cluster.network.reconnect(3);
    sleep(Duration::from_secs(5)).await;
    assert!(cluster.nodes.values().all(|node| node.maintenance().is_empty()));
}
