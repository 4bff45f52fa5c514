//! A node keeps working while one of its machines is being restored.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use paxos::{Group, GroupId, MachineError, Node, Read, Slot, StateMachine, node::Config};

use super::{catches_up, eager, leave_behind, local_list, write};
use crate::{
    cluster::{Cluster, GROUP, members, text},
    doubles::Gate,
    list::List,
};

/// A list whose `restore` blocks until the gate is opened, and then fails once with this error, if any.
struct Slow(List, Arc<Gate>, Option<MachineError>);

impl StateMachine for Slow {
    paxos::forward_state_machine!(self.0, except restore);

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        self.1.pass();
        self.2.take().map_or_else(|| self.0.restore(upto, from), Err)
    }
}

/// Starts a lagging node and waits until its machine is blocked in `restore`.
async fn restoring(
    cluster: &Cluster,
    follower: u64,
    error: Option<MachineError>,
) -> (Node, Group, Arc<Gate>) {
    let gate = Arc::new(Gate::default());
    let node = cluster.spawn_node(follower).await.unwrap();
    let group =
        node.add_group(GROUP, members(1..=3), Slow(List::default(), gate.clone(), error)).await.unwrap();
    gate.until_blocked().await;
    (node, group, gate)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_voting_and_serving_other_groups_during_a_restore() {
    let config = Config { storage_thread: true, ..eager() };
    let mut cluster = Cluster::start_with_snapshots(config).await;
    let (leader, follower) = leave_behind(&mut cluster).await;
    let third = (1..=3).find(|node| ![leader, follower].contains(node)).unwrap();
    let other = GroupId(2);
    for node in [leader, third] {
        let node = &cluster.nodes[&node];
        node.add_group(other, members(1..=3), List::default()).await.unwrap();
    }
    let (node, restoring, gate) = restoring(&cluster, follower, None).await;
    let quick = node.add_group(other, members(1..=3), List::default()).await.unwrap();
    assert!(restoring.status().await.restoring.is_some());

    // With the third node down, both groups need this node's votes.
    cluster.crash(third).await;
    let group = cluster.group(leader);
    write(&group, 200..300).await;
    quick.propose(text("elsewhere")).await.unwrap();
    let waits = tokio::spawn(restoring.query(Read::Linearizable, Bytes::new()));
    write(&group, 300..310).await;
    assert!(!waits.is_finished(), "a read waits for the machine");
    assert!(restoring.status().await.restoring.is_some());

    gate.open();
    assert!(waits.await.unwrap().unwrap().starts_with(b"command-0 command-1 "));
    catches_up(&restoring, &group).await;
    assert_eq!(local_list(&restoring).await, local_list(&group).await);
    assert_eq!(restoring.status().await.restoring, None);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_awaits_its_restore_outlives_its_deletion_from_the_store() {
    receive_snapshots_during_a_restore(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_continues_with_the_snapshot_that_has_displaced_its_own() {
    receive_snapshots_during_a_restore(Some(MachineError::unavailable("the disk is full"))).await;
}

async fn receive_snapshots_during_a_restore(error: Option<MachineError>) {
    let config = Config { storage_thread: true, ..eager() };
    let mut cluster = Cluster::start_with_snapshots(config).await;
    let (leader, follower) = leave_behind(&mut cluster).await;
    let (node, restoring, gate) = restoring(&cluster, follower, error).await;
    let group = cluster.group(leader);
    // The store keeps two snapshots, so the third of these deletes the first.
    for _ in 0..3 {
        cluster.network.cut_off(follower);
        let missed = group.status().await.applied.next();
        for other in cluster.nodes.keys().map(|node| cluster.group(*node)) {
            while other.status().await.replica.trimmed <= missed {
                write(&group, 0..20).await;
            }
        }
        cluster.network.reconnect(follower);
        while restoring.status().await.replica.snapshot < missed {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    gate.open();
    catches_up(&restoring, &group).await;
    assert_eq!(local_list(&restoring).await, local_list(&group).await);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_does_not_wait_for_a_restore() {
    let config = Config { storage_thread: true, ..eager() };
    let mut cluster = Cluster::start_with_snapshots(config).await;
    let (_, follower) = leave_behind(&mut cluster).await;
    let (node, restoring, gate) = restoring(&cluster, follower, None).await;
    let read = tokio::spawn(restoring.query(Read::Linearizable, Bytes::new()));
    let down = tokio::spawn(node.shutdown());
    // Pending requests fail immediately, and so does the machine's next read from the snapshot.
    assert!(read.await.unwrap().is_err());
    gate.open();
    down.await.unwrap().unwrap();
}

/// The runtime has a single thread, so nothing else runs between two awaits.
#[tokio::test]
async fn requests_to_a_stopping_group_complete_immediately() {
    let config = Config {
        storage_thread: true,
        // Keep the group from dequeuing requests that arrive after the stop request.
        max_turn_inputs: 1,
        ..eager()
    };
    let mut cluster = Cluster::start_with_snapshots(config).await;
    let (_, follower) = leave_behind(&mut cluster).await;
    let (node, restoring, gate) = restoring(&cluster, follower, None).await;
    drop(node);
    let asked = tokio::time::timeout(Duration::from_secs(10), restoring.status()).await;
    gate.open();
    assert!(asked.expect("a reply during the restore").halted.is_some());
}
