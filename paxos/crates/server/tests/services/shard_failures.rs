//! Bad commands and upgrades in a sharded service.

use paxos_testkit::has_tool;
use serde_json::Value;

use crate::{
    processes::{Cluster, eventually},
    sharding::{await_shares, join},
};

fn ledger(flags: &str) -> Cluster {
    let mut cluster = Cluster::new("ledger");
    cluster.release = "sharded 1";
    cluster.bootstrap(flags);
    await_shares(&cluster, &[1, 2, 3], 6);
    cluster
}

fn probe(cluster: &Cluster, node: usize, path: &str) -> String {
    cluster.curl(&cluster.http(node), path, &[])
}

#[track_caller]
fn add_to_all(cluster: &Cluster, node: usize, total: u32) {
    for shard in 0..6 {
        assert_eq!(cluster.get(node, &format!("/{shard}/add")), format!("{total} 200"));
    }
}

#[test]
#[ignore = "slow"]
fn a_command_that_halts_one_shard_leaves_the_nodes_in_the_load_balancer() {
    if !has_tool("curl") {
        return;
    }
    let archive = tempfile::tempdir().unwrap();
    let flags = format!("--archive file://{}", archive.path().display());
    let mut cluster = ledger(&flags);
    (4..=6).for_each(|node| join(&mut cluster, node, &flags));
    await_shares(&cluster, &[1, 2, 3, 4, 5, 6], 3);
    (1..=6).for_each(|node| _ = eventually("ok\n 200", || probe(&cluster, node, "/trafficz")));
    eventually("archive: restorable to", || cluster.run(&cluster.remote("status")).1);
    let log = format!("archive log file://{} --contains opened", archive.path().display());
    eventually("migration 1: CREATE TABLE entries", || cluster.run(&log).1);
    assert!(probe(&cluster, 1, "/metrics").contains("\npaxos_placement_replicas 3\n"));

    let shown: Value = serde_json::from_str(&cluster.admin("placement show -o json")).unwrap();
    let voters: Vec<usize> = serde_json::from_value(shown["groups"][0]["voters"].clone()).unwrap();
    let outsider = (1..=6).find(|node| !voters.contains(node)).unwrap();
    cluster.curl(&cluster.listen(1), "/0/panic", &["-m", "3"]);
    for node in voters {
        eventually(" 503", || probe(&cluster, node, "/readyz"));
        assert_eq!(
            [probe(&cluster, node, "/trafficz"), probe(&cluster, node, "/livez?any")],
            ["ok\n 200"; 2]
        );
        assert!(cluster.get(node, "/1/add").ends_with(" 200"));
    }
    eventually("Panic", || cluster.run(&format!("skip --endpoints {}", cluster.http(outsider))).1);
}

#[test]
#[ignore = "slow"]
fn a_version_becomes_active_only_after_the_last_node_although_shards_move_meanwhile() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = ledger("");
    add_to_all(&cluster, 1, 1);
    join(&mut cluster, 4, "");
    eventually("ready\n 200", || probe(&cluster, 4, "/readyz"));
    // Some shards will be only on upgraded nodes.
    cluster.release = "sharded 2";
    for node in 1..=3 {
        cluster.stop(node);
        cluster.start(node, "");
        eventually("ready\n 200", || probe(&cluster, node, "/readyz"));
    }
    (5..=6).for_each(|node| join(&mut cluster, node, ""));
    await_shares(&cluster, &[1, 2, 3, 4, 5, 6], 3);
    for shard in 0..6 {
        // Node 4 names no node if it rejects the command itself, as the shard's leader.
        let clear = || cluster.get(1, &format!("/{shard}/clear"));
        eventually("node 4 runs version 1", || clear().replace("`VERSION` is 1", "node 4 runs version 1"));
    }

    cluster.release = "sharded 1";
    cluster.start(1, "");
    for node in [2, 3, 5] {
        cluster.admin(&format!("member drain {node}"));
    }
    await_shares(&cluster, &[1, 4, 6], 6);
    add_to_all(&cluster, 4, 2);

    cluster.release = "sharded 2";
    for node in [1, 4] {
        cluster.start(node, "");
        eventually("ready\n 200", || probe(&cluster, node, "/readyz"));
    }
    for shard in 0..6 {
        eventually("0 200", || cluster.get(6, &format!("/{shard}/clear")));
    }
}

#[test]
#[ignore = "slow"]
fn an_endless_statement_fails_readiness_and_is_listed() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("ledger");
    cluster.start(1, &format!("--cluster 1={}", cluster.peer(1)));
    eventually("ready\n 200", || probe(&cluster, 1, "/readyz"));
    cluster.expect(&cluster.remote("spin"), 1, "");
    eventually("it is stuck at slot", || probe(&cluster, 1, "/readyz?verbose"));
    assert!(probe(&cluster, 1, "/readyz").ends_with(" 503") && cluster.admin("skip").contains("stalled"));
}
