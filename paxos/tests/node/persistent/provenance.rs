//! Databases that do not match their log. A foreign database is rejected, and one that belongs to the group
//! is repaired.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    Chosen, ClusterId, GroupId, Identity, MemorySnapshots, NodeError, Provenance, Read, Slot, StateMachine,
    internal::GroupExt as _, node::Obstacle,
};
use tokio::time::sleep;

use super::{Cluster, Database, Host, database::Contents, eventually, rows};
use crate::{
    cluster::{GROUP, members, text},
    list::List,
};

fn assert_foreign<T: std::fmt::Debug>(result: Result<T, NodeError>, reason: &str) {
    match result {
        Err(NodeError::ForeignState(why)) => {
            assert!(why.contains(reason) && why.contains("bootstrap_group"), "{why}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_database_of_another_group_or_cluster_or_of_none_is_rejected_and_left_unchanged() {
    let mut cluster = Cluster::with_rows(50).await;
    let identity = cluster.nodes[&3].identity();
    let elsewhere = Identity { cluster: ClusterId::from_name("other"), ..identity };
    for (provenance, applied, reason) in [
        (Provenance::IMPORTED, 0, "not written by this group"),
        (Provenance::new(identity, GroupId(2)), 45, "written by group 2"),
        (Provenance::new(elsewhere, GROUP), 500, "written by group 1 of cluster"),
    ] {
        cluster.crash(3).await;
        let contents = Contents { applied: Slot(applied), rows: rows(7..9), provenance: Some(provenance) };
        let database = Database::with(contents.clone());
        assert_foreign(cluster.start_with(3, database.clone()).await, reason);
        assert_eq!(database.contents(), contents);
    }
    cluster.nodes[&3].join_group(GROUP, cluster.hosts[&3].database.clone()).await.unwrap();
    cluster.assert_rows(0..50).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_with_an_empty_log_is_rejected() {
    let backup = Cluster::with_rows(50).await.hosts[&1].database.contents();
    let mut cluster = Cluster::new();
    assert_foreign(cluster.start_with(2, Database::with(backup.clone())).await, "the log is empty");
    let unmarked = Contents { provenance: None, ..backup.clone() };
    assert_foreign(cluster.start_with(3, Database::with(unmarked)).await, "the log is empty");
    cluster.lose_log(1);
    let alone = cluster.spawn(1).await.add_group(GROUP, members([1]), Database::with(backup)).await;
    assert_foreign(alone, "no other member");
}

#[tokio::test(start_paused = true)]
async fn databases_that_outlived_all_logs_halt_the_group_and_are_left_unchanged() {
    let mut cluster = Cluster::with_rows(50).await;
    for node in 1..=3 {
        cluster.crash(node).await;
        cluster.lose_log(node);
    }
    cluster.start_all().await;
    cluster.group(1).propose(text("new")).await.unwrap_err();
    for node in 1..=3 {
        let why = eventually(async || cluster.group(node).halted()).await;
        assert!(why.contains("another log") && why.contains("bootstrap_group"), "{why}");
        assert_eq!(cluster.hosts[&node].database.contents().rows, rows(0..50));
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_surviving_database_is_not_overwritten_by_a_group_that_started_empty() {
    let backup = Cluster::with_rows(50).await.hosts[&1].database.contents();
    let mut cluster = Cluster::new();
    cluster.lose_log(1);
    cluster.host(1).database = Database::with(backup.clone());
    cluster.start_all().await;
    cluster.write(2, 100..200).await;
    eventually(async || cluster.group(1).halted()).await;
    assert_eq!(cluster.hosts[&1].database.contents(), backup);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lost_its_log_does_not_use_its_database_until_a_peer_has_replaced_it() {
    for count in [5, 100] {
        let mut cluster = Cluster::with_rows(count).await;
        cluster.crash(3).await;
        cluster.lose_log(3);
        cluster.hosts[&3].database.file().contents.rows.push("from another history".into());
        cluster.network.cut_off(3);
        let group = cluster.start(3).await.unwrap();
        group.query(Read::Stale { at_least: Slot::ZERO }, Bytes::new()).await.unwrap_err();
        let inspected = group.inspect(Read::Stale { at_least: Slot::ZERO }, |_: &Database| ()).await;
        assert!(inspected.unwrap_err().to_string().contains("awaits a snapshot"));
        cluster.network.reconnect(3);
        cluster.assert_rows(0..count).await;
        cluster.write(3, count..count + 30).await;

        cluster.crash(3).await;
        cluster.start(3).await.unwrap();
        cluster.assert_rows(0..count + 30).await;
        assert_eq!(cluster.hosts[&3].database.file().restores, 1);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_heals_when_its_database_is_lost_or_older_or_a_peers_or_its_checkpoint_is_lost() {
    let mut cluster = Cluster::with_rows(30).await;
    let older = cluster.hosts[&3].database.contents();
    let of_peer = cluster.hosts[&2].database.contents();
    let faults: [&dyn Fn(&mut Host); 4] = [
        &|host| host.database = Database::default(),
        &|host| host.database = Database::with(older.clone()),
        &|host| host.database = Database::with(of_peer.clone()),
        &|host| host.snapshots = MemorySnapshots::new(),
    ];
    let mut written = 30;
    for fault in faults {
        cluster.write(3, written..written + 70).await;
        written += 70;
        sleep(Duration::from_secs(10)).await;
        cluster.crash(3).await;
        fault(cluster.host(3));
        cluster.start(3).await.unwrap();
        cluster.assert_rows(0..written).await;
    }
    cluster.write(3, written..written + 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_sole_member_with_an_outdated_database_says_what_to_do() {
    let mut cluster = Cluster::new();
    let database = Database::default();
    cluster.spawn(1).await.add_group(GROUP, members([1]), database.clone()).await.unwrap();
    cluster.write(1, 0..10).await;
    // The entry that records the member's disk is trimmed along with the rows.
    eventually(async || (cluster.group(1).membership().borrow().version > 1).then_some(())).await;
    let older = Database::with(database.contents());
    cluster.write(1, 10..100).await;
    cluster.crash(1).await;
    let why = cluster.spawn(1).await.add_group(GROUP, members([1]), older).await.unwrap_err().to_string();
    assert!(why.contains("older than the last checkpoint") && why.contains("bootstrap_group"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lost_its_database_takes_a_trimmed_membership_from_its_checkpoint() {
    let mut cluster = Cluster::with_rows(10).await;
    sleep(Duration::from_secs(10)).await;
    cluster.write(1, 10..100).await;
    let membership = cluster.group(3).membership().borrow().clone();
    assert!(membership.version > 1, "the log has recorded the members' disks");
    cluster.crash(3).await;
    cluster.host(3).database = Database::default();
    cluster.network.cut_off(3);
    let status = cluster.start(3).await.unwrap().status().await.replica;
    assert_eq!((status.lacks_snapshot, status.membership), (true, membership));
    cluster.network.reconnect(3);
    cluster.assert_rows(0..100).await;
}

#[tokio::test(start_paused = true)]
async fn a_database_left_behind_by_remove_group_is_not_trusted() {
    let mut cluster = Cluster::new();
    let database = Database::default();
    let node = cluster.spawn(1).await;
    let group = node.add_group(GROUP, members([1]), database.clone()).await.unwrap();
    group.propose(text("row")).await.unwrap();
    node.remove_group(GROUP).await.unwrap();
    assert_foreign(node.add_group(GROUP, members([1]), database).await, "another log");
}

#[tokio::test(start_paused = true)]
async fn any_machine_that_is_ahead_of_its_group_halts_instead_of_swallowing_writes() {
    let mut cluster = Cluster::new();
    let ahead = || {
        let mut list = List::default();
        list.apply(Chosen { upto: Slot(404), commands: &[] }, &mut Vec::new()).unwrap();
        list
    };
    let alone = cluster.spawn(1).await.add_group(GROUP, members([1]), ahead()).await.unwrap();
    alone.propose(text("write")).await.unwrap_err();

    let mut unused = Cluster::new();
    for node in [1, 2] {
        unused.start_with(node, List::default()).await.unwrap();
    }
    let idle = unused.start_with(3, ahead()).await.unwrap();
    unused.group(1).read_barrier().await.unwrap();
    let healthy = unused.group(1).status().await;
    assert_eq!(idle.in_sync_at(&healthy, 1_000).obstacle, Some(Obstacle::AheadOfLog(Slot(404))));
    for group in [alone, idle] {
        let why = eventually(async || group.halted()).await;
        assert!(why.contains("started at slot 404") && why.contains("bootstrap_group"), "{why}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_distrusted_database_is_compared_only_after_a_snapshot_has_replaced_it() {
    let mut cluster = Cluster::with_rows(50).await;
    cluster.crash(3).await;
    cluster.lose_log(3);
    cluster.hosts[&3].database.file().contents.rows.push("from another history".into());
    let fail_snapshots = |cluster: &Cluster, fails| {
        cluster.hosts.values().for_each(|host| host.database.file().fails_snapshots = fails);
    };
    fail_snapshots(&cluster, true);
    let group = cluster.start(3).await.unwrap();
    cluster.group(1).compare_digests();
    sleep(Duration::from_secs(20)).await;
    assert_eq!((group.digest_comparison().borrow().clone(), group.halted()), (None, None));

    fail_snapshots(&cluster, false);
    eventually(async || group.digest_comparison().borrow().clone().filter(|it| it.equal.len() == 2)).await;

    // While the database was distrusted, a placeholder without a stable digest stood in for it. The restored
    // machine's digest is stable, so divergence is now detected.
    cluster.hosts[&3].database.file().contents.rows.push("diverged".into());
    cluster.write(1, 50..51).await;
    eventually(async || group.last_repair()).await;
    assert!(!cluster.hosts[&3].database.file().contents.rows.contains(&"diverged".into()));
}
