//! Trimming the log up to a checkpoint, and taking full snapshots on demand.

use std::time::Duration;

use paxos::{Node, Slot, replay::replay, snapshot::save_from_checkpoint, storage::Storage};
use tokio::time::sleep;

use super::{Cluster, Database, eventually, rows};
use crate::{
    cluster::{GROUP, members, text},
    doubles::{Disk, Network, Snapshots},
};

/// A cluster with 300 rows, which take over ten seconds to send. Node 3 is down, and the other nodes have
/// trimmed the entries that it lacks.
async fn throttled_with_node_3_behind() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.config.max_snapshot_bytes_per_second = 200;
    cluster.start_all().await;
    cluster.write(1, 0..10).await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(3)).await;
    cluster.write(1, 10..300).await;
    sleep(Duration::from_secs(1)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn the_log_is_trimmed_without_copying_the_database() {
    let cluster = Cluster::with_rows(200).await;
    sleep(Duration::from_secs(1)).await;
    for (node, host) in &cluster.hosts {
        let status = cluster.group(*node).status().await.replica;
        assert!(status.trimmed > Slot(150), "node {node} has trimmed up to {}", status.trimmed);
        assert!(!host.has_full_snapshot());
    }
    let saved = cluster.group(1).save_snapshot().await.unwrap();
    assert_eq!(saved, cluster.hosts[&1].database.contents().applied);
    assert_eq!(cluster.snapshots_taken(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_restart_reopens_the_database_whether_or_not_it_lost_its_unsynced_commits() {
    let mut cluster = Cluster::with_rows(110).await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    for node in [1, 2] {
        let database = &cluster.hosts[&node].database;
        database.lose_unsynced();
        assert!(database.contents().rows.len() < 110);
    }
    cluster.start_all().await;
    cluster.write(3, 110..150).await;
    cluster.assert_rows(0..150).await;
    assert_eq!(cluster.snapshots_taken(), 0);
    assert!(cluster.hosts.values().all(|host| host.database.file().restores == 0));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_taken_for_a_peer_that_needs_one_and_deleted_on_both_sides() {
    let mut cluster = Cluster::with_rows(10).await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(3)).await;
    cluster.write(1, 10..200).await;
    cluster.start(3).await.unwrap();
    cluster.assert_rows(0..200).await;
    eventually(async || cluster.hosts.values().all(|host| !host.has_full_snapshot()).then_some(())).await;

    cluster.crash(3).await;
    cluster.hosts[&3].database.lose_unsynced();
    cluster.start(3).await.unwrap();
    cluster.assert_rows(0..200).await;
    assert_eq!((cluster.snapshots_taken(), cluster.hosts[&3].database.file().restores), (1, 1));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_throttled_transfer_under_constant_writes_finishes_with_one_snapshot() {
    let mut cluster = throttled_with_node_3_behind().await;
    cluster.start(3).await.unwrap();
    let mut written = 300;
    while cluster.hosts[&3].database.contents().rows.len() + 10 < written as usize {
        assert!(written < 5_000, "the node never catches up");
        cluster.write(1, written..written + 1).await;
        written += 1;
        sleep(Duration::from_millis(10)).await;
    }
    assert!(written > 1_000, "the transfer spanned many checkpoints");
    cluster.assert_rows(0..written).await;
    assert_eq!(cluster.snapshots_taken(), 1);

    sleep(Duration::from_mins(1)).await;
    for node in 1..=3 {
        let trimmed = cluster.group(node).status().await.replica.trimmed;
        assert!(trimmed.0 + 50 > written.into(), "node {node} still pins its log at {trimmed}");
        assert!(!cluster.hosts[&node].has_full_snapshot());
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_dies_during_its_transfer_releases_the_snapshot_and_the_log() {
    let mut cluster = throttled_with_node_3_behind().await;
    let group = cluster.start(3).await.unwrap();
    let fetch =
        eventually(async || group.status().await.replica.fetch.filter(|fetch| fetch.done_bytes > 0)).await;
    cluster.crash(3).await;
    cluster.write(1, 300..400).await;
    let donor = cluster.group(fetch.peer.0);
    let host = &cluster.hosts[&fetch.peer.0];
    assert!(host.has_full_snapshot() && donor.status().await.replica.trimmed <= fetch.upto);
    sleep(Duration::from_mins(1)).await;
    assert!(!host.has_full_snapshot() && donor.status().await.replica.trimmed > Slot(350));
}

#[tokio::test(start_paused = true)]
async fn a_database_that_cannot_be_copied_for_a_while_is_asked_again() {
    let mut cluster = Cluster::with_rows(10).await;
    cluster.crash(3).await;
    sleep(Duration::from_secs(3)).await;
    cluster.write(1, 10..100).await;
    for node in [1, 2] {
        cluster.hosts[&node].database.file().fails_snapshots = true;
    }
    cluster.start(3).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    assert!((2..=12).contains(&cluster.snapshots_taken()), "{} attempts", cluster.snapshots_taken());
    cluster.hosts[&2].database.file().fails_snapshots = false;
    cluster.assert_rows(0..100).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_without_checkpoints_gets_full_snapshots() {
    let disk = Disk::new(1);
    let snapshots = Snapshots::default();
    let database = Database::default();
    for round in 1..=2 {
        let builder =
            Node::builder(disk.clone(), Network::default().transport()).config(Cluster::new().config);
        let node = builder.snapshots(snapshots.clone()).spawn().await.unwrap();
        let group = node.add_group(GROUP, members([1]), database.clone()).await.unwrap();
        for _ in 0..50 {
            group.propose(text("row")).await.unwrap();
        }
        assert!(group.status().await.replica.trimmed > Slot::ZERO);
        node.shutdown().await.unwrap();
        assert_eq!(database.contents().rows.len(), 50 * round);
        database.lose_unsynced();
    }
    assert!(database.file().snapshots >= 4);
}

#[tokio::test(start_paused = true)]
async fn offline_replay_continues_from_the_database() {
    let mut cluster = Cluster::with_rows(110).await;
    cluster.crash(1).await;
    let host = cluster.host(1);
    host.database.lose_unsynced();
    let recovered = host.disk.recover().await.unwrap().groups.remove(&GROUP).unwrap();
    let replayed =
        replay(&mut host.disk, &host.snapshots, GROUP, &recovered, &mut host.database).await.unwrap();
    assert_eq!((replayed.upto, replayed.gap), (replayed.last, None));
    assert_eq!(host.database.contents().rows, rows(0..110));
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_was_interrupted_is_repeated_without_another_transfer() {
    for keeps_old_state in [false, true] {
        let mut cluster = Cluster::with_rows(30).await;
        cluster.crash(3).await;
        sleep(Duration::from_secs(3)).await;
        cluster.write(1, 30..200).await;
        let old = cluster.hosts[&3].database.contents();
        cluster.hosts[&3].database.file().fails_restores = true;
        cluster.start(3).await.unwrap().wait_halted().await;
        cluster.crash(3).await;

        cluster.host(3).database = if keeps_old_state { Database::with(old) } else { Database::default() };
        cluster.start(3).await.unwrap();
        assert_eq!(cluster.hosts[&3].database.file().restores, 1);
        cluster.assert_rows(0..200).await;
        assert_eq!(cluster.snapshots_taken(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn damage_that_is_found_outside_apply_halts_only_that_replica() {
    let mut cluster = Cluster::with_rows(5).await;
    cluster.host(3).database.file().is_damaged = true;
    cluster.group(3).wait_halted().await;
    assert!(cluster.group(3).halted().unwrap().contains("a page is damaged"));
    assert_eq!((cluster.group(1).halted(), cluster.group(2).halted()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn checkpoints_that_write_much_are_spaced_like_large_snapshots() {
    let mut cluster = Cluster::new();
    cluster.host(1).database.file().checkpoint_bytes = 1 << 30;
    cluster.start_all().await;
    cluster.write(1, 0..110).await;
    cluster.assert_rows(0..110).await;
    assert_eq!(cluster.host(1).database.file().checkpoints, 1);
    assert!(cluster.host(2).database.file().checkpoints > 3);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_the_checkpoint_replaces_the_database_unless_that_is_ahead() {
    let mut cluster = Cluster::with_rows(110).await;
    cluster.crash(1).await;
    let host = cluster.host(1);
    assert!(!save_from_checkpoint(&host.snapshots, GROUP, &mut host.database).unwrap());
    assert!(!host.has_full_snapshot());
    host.database.lose_unsynced();
    assert!(save_from_checkpoint(&host.snapshots, GROUP, &mut host.database).unwrap());

    host.database = Database::default();
    cluster.start(1).await.unwrap();
    cluster.assert_rows(0..110).await;
    assert_eq!(cluster.hosts[&1].database.file().restores, 1);
    assert_eq!(cluster.snapshots_taken(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_replica_leaves_a_peer_whose_snapshot_makes_no_progress() {
    // In one of the runs, the disk that hangs is that of the peer that is asked first.
    for (hung, healthy) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::with_rows(1).await;
        cluster.crash(3).await;
        sleep(Duration::from_secs(3)).await;
        cluster.write(1, 1..100).await;
        sleep(Duration::from_secs(1)).await;
        cluster.host(hung).disk.write_takes(Duration::from_hours(24));
        let returned = cluster.start(3).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(returned.status().await.applied, cluster.group(healthy).status().await.applied);
    }
}
