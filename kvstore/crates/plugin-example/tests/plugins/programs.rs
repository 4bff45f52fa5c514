//! What an operator does with `kvstore` and with a service, on the plug-ins.

use std::{fs, net::TcpStream};

use paxos_server::{Config, Server};
use paxos_testkit::{eventually, http};
use plugin_example::{Counter, LOG, PLUGINS};

use crate::processes::{Cluster, Program};

const REDB: &str = "--storage redb-log";

#[track_caller]
fn assert_says(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in: {text}");
}

fn survives_a_kill_a_replacement_and_restores(program: Program) {
    let mut cluster = Cluster::new(program);
    cluster.bootstrap(REDB);
    cluster.count_at(1);
    assert!(TcpStream::connect(cluster.peer(1)).is_err(), "the peers do not use TCP");
    assert!(cluster.path("1/snapshots/plugin-one-spare").is_dir());
    assert_says(&cluster.admin("status").unwrap(), "redb-log");

    cluster.kill(1);
    cluster.count_at(2);
    cluster.start(1, REDB);
    cluster.count_at(1);
    cluster.wait_until_ready();

    cluster.kill(3);
    cluster.start(4, &format!("{REDB} --join {} --peer {}", cluster.peer(1), cluster.peer(4)));
    eventually("node 3 is replaced", || cluster.admin(&format!("member replace 3 4={}", cluster.peer(4))));
    cluster.wait_until_ready();
    cluster.kill(2);
    cluster.count_at(4);

    cluster.admin("backup save online").unwrap();
    assert_says(&cluster.run("backup save refused --data-dir 4").unwrap_err(), "a node is running on it");
    (1..=4).for_each(|node| cluster.kill(node));
    cluster.run("backup save offline --data-dir 4 --data-dir 1").unwrap();
    for backup in ["online", "offline"] {
        cluster.rewinding(|cluster| {
            (1..=3).for_each(|node| fs::remove_dir_all(cluster.path(&node.to_string())).unwrap());
            cluster.bootstrap(&format!("{REDB} --restore {backup}"));
            cluster.count_at(3);
            (1..=3).for_each(|node| cluster.kill(node));
        });
    }
}

#[test]
fn kvstore_survives_a_kill_a_replacement_and_restores() {
    survives_a_kill_a_replacement_and_restores(Program::Kvstore);
}

#[test]
fn a_service_survives_a_kill_a_replacement_and_restores() {
    survives_a_kill_a_replacement_and_restores(Program::Service);
}

/// The procedure of `paxos/book/operations/backends.md#change-the-backend`.
fn changes_its_backend_node_by_node(program: Program) {
    let mut cluster = Cluster::new(program);
    cluster.bootstrap("--storage wal");
    for node in 1..=3 {
        let other = node % 3 + 1;
        cluster.stop(node);
        cluster.count_at(other);
        let refusal = cluster.refusal(node, REDB);
        assert_says(&refusal, "was created with --storage wal, not redb-log");
        assert_says(&refusal, "backends.md#change-the-backend");

        fs::rename(cluster.path(&node.to_string()), cluster.path(&format!("{node}.old"))).unwrap();
        cluster.start(node, &format!("{REDB} --join {} --peer {}", cluster.peer(other), cluster.peer(node)));
        cluster.count_at(other);
        cluster.wait_until_ready();
    }
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.start(node, REDB));
    cluster.count_at(1);
}

#[test]
fn kvstore_changes_its_backend_node_by_node() {
    changes_its_backend_node_by_node(Program::Kvstore);
}

#[test]
fn a_service_changes_its_backend_node_by_node() {
    changes_its_backend_node_by_node(Program::Service);
}

#[test]
fn discovered_nodes_bootstrap_over_the_transport_and_reserve_the_logs_working_space() {
    let mut cluster = Cluster::new(Program::Kvstore);
    let discover =
        format!("--cluster-id shop --discover {}", [1, 2, 3].map(|node| cluster.peer(node)).join(","));
    (1..=3).for_each(|node| cluster.start(node, &format!("{REDB} {discover} --peer {}", cluster.peer(node))));
    cluster.run(&format!("bootstrap {discover} --nodes 3 --within 60s")).unwrap();
    cluster.wait_until_ready();
    cluster.count_at(2);
    eventually("the disk has a reserve", || {
        let page = http::metrics(cluster.http_port(1)).unwrap();
        let reserve = page.lines().find_map(|line| line.strip_prefix("kvstore_disk_floor_bytes "));
        let reserve = reserve.map(|bytes| bytes.parse::<u64>().unwrap());
        if reserve > Some((LOG.working_bytes)("".as_ref())) { Ok(()) } else { Err(reserve) }
    });
}

#[test]
fn the_command_line_knows_the_plugins() {
    for program in [Program::Kvstore, Program::Service] {
        let cluster = Cluster::new(program);
        assert_says(&cluster.run("version").unwrap(), "redb-log; snapshots: one-spare; transport: unix)");
        assert_says(&cluster.run("serve --help").unwrap(), "redb-log");
        assert_says(&cluster.run("demo --help").unwrap(), "redb-log");
        assert_says(&cluster.refusal(1, "--storage rocksdb"), "redb-log");
        let tls = cluster.refusal(1, &format!("{} --tls-peers require", cluster.members()));
        assert_says(&tls, "this program uses the transport unix");
    }
    assert_says(&Cluster::new(Program::Kvstore).run("serve --help").unwrap(), "redb-values, fjall");
}

#[tokio::test]
async fn a_sharded_service_rejects_the_transport() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::in_memory("counter", Counter::default()).plugins(PLUGINS).sharded(2);
    let failure = server.start(Config::new(1, directory.path())).await.unwrap_err();
    assert_says(&failure.to_string(), "a sharded service is supported only by the TCP transport");
}
