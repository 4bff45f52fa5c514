//! Discovery and automatic membership, on real processes.

use paxos_testkit::has_tool;
use serde_json::Value;

use crate::processes::{Cluster, eventually};

fn discover(cluster: &Cluster) -> String {
    format!("--cluster-id shop --discover {}", [0, 1, 2, 3, 4].map(|node| cluster.peer(node)).join(","))
}

fn start(cluster: &mut Cluster, node: usize, more: &str) {
    cluster.start(node, &format!("{} --peer {} --voters 3 {more}", discover(cluster), cluster.peer(node)));
}

/// Waits until the members are as in "1 2 3 (4)", with learners in parentheses.
#[track_caller]
fn await_members(cluster: &Cluster, expected: &str) {
    eventually(&format!("[{expected}]"), || {
        let listed: Value =
            serde_json::from_str(&cluster.run(&cluster.remote("member list -o json")).1).unwrap_or_default();
        let show =
            |it: &Value| if it["role"] == "voter" { it["id"].to_string() } else { format!("({})", it["id"]) };
        format!(
            "[{}]",
            listed[0]["members"].as_array().into_iter().flatten().map(show).collect::<Vec<_>>().join(" ")
        )
    });
}

#[test]
#[ignore = "slow"]
fn empty_nodes_bootstrap_only_when_permitted_and_complete_and_can_restore_a_backup() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::secure("ledger");
    let bootstrap = |name| {
        format!(
            "bootstrap {} --nodes 3 --password-file password --tls-ca ca.crt --tls-cert {name}.crt --tls-key {name}.key",
            discover(&cluster)
        )
    };
    let as_client = bootstrap("client");
    let bootstrap = bootstrap("node-1");
    let await_waiting = |cluster: &Cluster, node| {
        drop(eventually("waiting for a node that has data", || {
            cluster.curl(&cluster.http(node), "/readyz", &[])
        }));
    };
    for node in [1, 2] {
        start(&mut cluster, node, "");
        await_waiting(&cluster, node);
    }
    cluster.expect(&format!("{bootstrap} --within 3s"), 1, "timed out");
    start(&mut cluster, 3, "");
    cluster.expect(&format!("{as_client} --within 3s"), 1, "timed out");
    cluster.expect(&format!("{bootstrap} --within 1m"), 0, "is bootstrapped");
    cluster.wait_until_healthy();
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.expect(&format!("{bootstrap} --within 1m"), 0, "exists already");
    cluster.admin("backup save backup");

    (1..=3).for_each(|node| cluster.destroy(node));
    for (node, file) in [(1, "backup"), (2, "absent"), (3, "absent")] {
        start(&mut cluster, node, &format!("--restore {file}"));
        await_waiting(&cluster, node);
    }
    cluster.ok(&format!("{bootstrap} --within 1m"));
    cluster.wait_until_healthy();
    assert_eq!(cluster.admin("add 1"), "6");
    cluster.destroy(1);
    for _ in 0..2 {
        start(&mut cluster, 1, "--restore backup");
        cluster.wait_until_healthy();
        assert_eq!(cluster.get(1, "/"), "EUR 6 200");
    }
}

#[test]
#[ignore = "slow"]
fn a_dead_voter_is_replaced_and_returns_as_a_spare_at_another_address() {
    let mut cluster = Cluster::new("ledger");
    (1..=4).for_each(|node| start(&mut cluster, node, "--bootstrap-expect 3 --replace-after 3s"));
    await_members(&cluster, "1 2 3 (4)");
    cluster.wait_until_healthy();
    assert_eq!(cluster.admin("add 5"), "5");
    cluster.kill(1);
    await_members(&cluster, "2 3 4");
    start(&mut cluster, 1, "");
    await_members(&cluster, "(1) 2 3 4");
    cluster.wait_until_healthy();
    cluster.start(1, &format!("{} --peer {}", discover(&cluster), cluster.peer(0)));
    eventually(&cluster.peer(0), || cluster.admin("member list"));
    cluster.wait_until_healthy();

    (1..=2).for_each(|node| cluster.kill(node));
    eventually("waiting, because a third or more of the nodes are down", || {
        cluster.run(&cluster.remote("status")).1
    });
    assert_eq!(cluster.admin("add 1"), "6");
}

#[test]
#[ignore = "slow"]
fn a_cluster_grows_over_the_zones_and_shrinks_to_one_node() {
    if !has_tool("curl") {
        return;
    }
    let mut cluster = Cluster::new("ledger");
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        start(&mut cluster, node, &format!("--bootstrap-expect 1 --zone {zone}"));
    }
    await_members(&cluster, "1 2 3");
    assert_eq!(cluster.admin("add 5"), "5");
    start(&mut cluster, 4, "--zone c --replace-after 5s");
    await_members(&cluster, "1 (2) 3 4");
    cluster.admin("member shrink 1");
    eventually("was removed from the cluster", || cluster.get(2, "/"));
    (2..=3).for_each(|node| cluster.stop(node));
    await_members(&cluster, "1 (4)");
    eventually("1 of 1 voters is up, no failure is tolerated\n", || cluster.run(&cluster.remote("status")).1);
    assert_eq!(cluster.admin("add 1"), "6");
}

#[test]
#[ignore = "slow"]
fn dead_spares_are_removed_and_a_voter_in_maintenance_is_not_replaced() {
    let mut cluster = Cluster::new("ledger");
    let flags = "--bootstrap-expect 3 --replace-after 3s";
    (1..=5).for_each(|node| start(&mut cluster, node, flags));
    await_members(&cluster, "1 2 3 (4) (5)");
    (4..=5).for_each(|node| cluster.kill(node));
    await_members(&cluster, "1 2 3");
    start(&mut cluster, 6, flags);
    await_members(&cluster, "1 2 3 (6)");

    eventually("(0, ", || format!("{:?}", cluster.run(&cluster.remote("leader transfer 3"))));
    assert!(cluster.admin("member maintenance 3 --for 1h").starts_with("Node 3 leads no group"));
    cluster.kill(3);
    paxos_testkit::throughout(std::time::Duration::from_secs(8), || await_members(&cluster, "1 2 3 (6)"));
    eventually("waiting, because node 3 is in maintenance", || cluster.run(&cluster.remote("status")).1);
    cluster.admin("member maintenance 3 --cancel");
    await_members(&cluster, "1 2 6");
}

#[test]
#[ignore = "slow"]
fn without_discovery_a_dead_learner_is_removed_only_if_it_is_a_spare() {
    let mut cluster = Cluster::new("ledger");
    let flags = "--voters 3 --replace-after 3s";
    let seed = cluster.peer(1);
    let join = |cluster: &mut Cluster, node| {
        cluster.start(node, &format!("--join {seed} --peer {} {flags}", cluster.peer(node)));
    };
    cluster.start(1, &format!("--cluster 1={seed} {flags}"));
    await_members(&cluster, "1");
    join(&mut cluster, 2);
    await_members(&cluster, "1 (2)");
    cluster.kill(2);
    eventually("node 2 is dead, and is needed as a voter", || cluster.run(&cluster.remote("status")).1);

    (2..=3).for_each(|node| join(&mut cluster, node));
    await_members(&cluster, "1 2 3");
    join(&mut cluster, 4);
    await_members(&cluster, "1 2 3 (4)");
    cluster.kill(4);
    await_members(&cluster, "1 2 3");
}
