//! Reads with bounded staleness.

use std::time::Duration;

use paxos::{Change, Group, NodeId, Read, ReadError};
use tokio::time::sleep;

use crate::cluster::{Cluster, text};

const BOUND: Duration = Duration::from_secs(3);

async fn read(group: &Group) -> Result<bytes::Bytes, ReadError> {
    group.query(Read::Bounded { max_staleness: BOUND }, text("")).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_learner_reads_locally_and_sees_its_own_writes() {
    let mut cluster = Cluster::start().await;
    cluster.leader().await;
    cluster.join(4).await;
    cluster.change(1, Change::AddLearner { node: NodeId(4), address: "node-4".into() }).await;
    let learner = cluster.group(4);
    let mut expected = String::new();
    assert_eq!(read(&learner).await.unwrap(), "");
    for pause in 1..=20 {
        sleep(Duration::from_secs(pause)).await;
        learner.propose(text("a")).await.unwrap();
        expected = cluster.list(4).await;
        assert_eq!(read(&learner).await.unwrap(), expected);
    }
    assert_eq!(expected.matches('a').count(), 20);
    let metrics = learner.metrics();
    assert_eq!((metrics.bounded_fallbacks.get(), metrics.bounded_reads.get()), (1, 20));
}

#[tokio::test(start_paused = true)]
async fn a_disconnected_node_answers_until_the_bound_and_again_after_it_has_caught_up() {
    for is_leader in [true, false] {
        let cluster = Cluster::start().await;
        let node = if is_leader { cluster.leader().await } else { cluster.follower().await };
        let group = cluster.group(node);
        read(&group).await.unwrap();
        cluster.network.cut_off(node);
        sleep(BOUND / 2).await;
        assert_eq!(read(&group).await.unwrap(), "");
        cluster.group(node % 3 + 1).propose(text("a")).await.unwrap();
        sleep(BOUND / 2).await;
        assert_eq!(read(&group).await, Err(ReadError::Expired));
        cluster.network.reconnect(node);
        assert_eq!(read(&group).await.unwrap(), "a");
    }
}

#[tokio::test(start_paused = true)]
async fn the_group_quiesces_after_the_last_read() {
    let cluster = Cluster::start().await;
    let group = cluster.group(cluster.follower().await);
    read(&group).await.unwrap();
    sleep(Duration::from_secs(70)).await;
    for _ in 0..100 {
        assert!(group.status().await.replica.resting);
        sleep(BOUND / 50).await;
    }
}
