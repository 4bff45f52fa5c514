//! The faults of a test cluster.

use std::time::Duration;

use futures_util::future::join_all;
use paxos::service::UnavailableCause;
use tokio::time::sleep;

use crate::journal::{LOCAL, start};

#[tokio::test(start_paused = true)]
async fn a_graceful_stop_hands_over_the_leadership() {
    let (mut cluster, leader, follower) = start().await;
    cluster.stop(leader).await;
    let next = cluster.replica(follower).group().leader().borrow().map(|ballot| ballot.node.0);
    assert!(next.is_some_and(|next| next != leader), "{next:?}");
    cluster.restart(leader).await;
    assert_eq!(cluster.replica(leader).handle().call(&"a".into()).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn each_node_in_turn_can_be_wiped() {
    let (mut cluster, ..) = start().await;
    for node in 1..=3 {
        assert_eq!(cluster.handle().call(&"a".into()).await, Ok(node as usize));
        cluster.wipe(node).await;
        cluster.restart(node).await;
        assert_eq!(cluster.replica(node).group().status().await.applied.0, 0);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.replica(node).handle().query_with(LOCAL, &()).await.unwrap().len() as u64, node);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_works_in_a_partition_but_not_after_a_restart_in_one() {
    let (mut cluster, leader, follower) = start().await;
    cluster.replica(follower).handle().call(&"a".into()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    cluster.partition_silently(follower);
    cluster.replica(leader).handle().call(&"b".into()).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.replica(follower).handle().query_with(LOCAL, &()).await.unwrap(), ["a"]);

    cluster.restart(follower).await;
    let journal = cluster.replica(follower).handle();
    let error = journal.query_with(LOCAL, &()).await.unwrap_err();
    assert_eq!(error.unavailable_cause(), Some(UnavailableCause::NoLeader));
    cluster.heal();
    assert_eq!(journal.query_with(LOCAL, &()).await.unwrap(), ["a", "b"]);
}

/// Without the protection, commands run on the runtime's only thread, and its heartbeats wait for them.
#[tokio::test]
#[ignore = "slow"]
async fn slow_commands_cause_no_election() {
    let (cluster, leader, _) = start().await;
    cluster.stop_comparing();
    let replica = cluster.replica(leader);
    let ballot = replica.group().leader();
    let before = *ballot.borrow();
    join_all((0..600).map(|_| replica.handle().call(&"slow".into()))).await;
    assert_eq!(*ballot.borrow(), before);
}
