//! Following the applied entries while the log is trimmed.

use std::time::Duration;

use paxos::{
    Group, Slot,
    node::{AppliedEntry, SubscribeError},
};
use tokio::time::timeout;

use super::{catches_up, eager, leave_behind, write};
use crate::cluster::{Cluster, text};

/// The entries from `from` to the end of the log, which must be consecutive.
async fn entries(group: &Group, from: Slot) -> Vec<AppliedEntry> {
    let last = group.read_barrier().await.unwrap();
    let mut subscription = group.subscribe(from);
    let mut all = Vec::new();
    while from.plus(all.len() as u64) <= last {
        all.extend(subscription.next().await.unwrap());
    }
    assert!(all.iter().zip(from.0..).all(|(entry, slot)| entry.slot.0 == slot));
    all
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_node_returns_each_command_once_from_any_slot_after_failovers() {
    let mut cluster = Cluster::start_with(eager()).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let follower = cluster.group(cluster.follower().await);
        write(&follower, round * 400..round * 400 + 399).await;
        // The follower does not learn that its command was chosen, and sends it again.
        cluster.network.cut_link(leader, follower.node().0);
        let pending = follower.propose(text(&format!("command-{}", round * 400 + 399)));
        tokio::time::sleep(Duration::from_millis(20)).await;
        cluster.crash(leader).await;
        cluster.network.restore_links();
        pending.await.unwrap();
        cluster.start_node(leader).await;
    }
    let all = entries(&cluster.group(1), Slot(1)).await;
    let payloads = all.iter().flat_map(|entry| &entry.commands).map(|command| command.payload.clone());
    assert!(payloads.eq((0..1_200).map(|number| text(&format!("command-{number}")))));
    for (node, from) in [(1, 2), (2, 401), (2, 1_100), (3, 1_100), (3, all.len())] {
        assert!(entries(&cluster.group(node), Slot(from as u64)).await == all[from - 1..]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_falls_behind_is_told_where_the_log_begins() {
    let mut cluster = Cluster::start_with_snapshots(eager()).await;
    let mut slow = cluster.group(cluster.leader().await).subscribe(Slot(1));
    slow.next().await.unwrap();
    let (leader, follower) = leave_behind(&mut cluster).await;
    assert!(matches!(slow.next().await, Err(SubscribeError::Truncated { .. })));
    // The follower first installs a snapshot, and then restarts from it.
    for _ in 0..2 {
        cluster.start_node(follower).await;
        write(&cluster.group(leader), 0..1).await;
        for group in [leader, follower].map(|node| cluster.group(node)) {
            catches_up(&group, &cluster.group(leader)).await;
            let first = group.status().await.replica.snapshot.next();
            assert_eq!(group.subscribe(Slot(50)).next().await, Err(SubscribeError::Truncated { first }));
            assert_eq!(entries(&group, first).await.pop().unwrap().commands[0].payload, "command-0");
        }
        cluster.crash(follower).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_waits_survives_cancellation_and_ends_with_its_group() {
    let mut cluster = Cluster::start().await;
    let group = cluster.group(1);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut subscription = group.subscribe(group.read_barrier().await.unwrap().plus(2));
    for number in 0..2 {
        assert!(timeout(Duration::from_mins(1), subscription.next()).await.is_err());
        write(&group, number..number + 1).await;
    }
    assert_eq!(subscription.next().await.unwrap()[0].commands[0].payload, "command-1");
    let (ended, ()) = tokio::join!(subscription.next(), cluster.crash(1));
    assert!(matches!(ended, Err(SubscribeError::Stopped(_))));
    assert!(matches!(subscription.next().await, Err(SubscribeError::Stopped(_))));
}
