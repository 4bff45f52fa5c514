//! Acknowledged writes survive `kill -9` of all nodes, on every backend.

use kvstore_testkit::Cluster;
use redis::cmd;

fn all_nodes_are_killed_at_once(storage: &str) {
    let mut cluster = Cluster::start(3, &["--storage", storage]);
    let keys = 300;
    for round in 1..=2 {
        for index in 0..keys {
            let node = index % 3 + 1;
            let set = format!("value {round}.{index}");
            let _: () =
                cmd("SET").arg(format!("key{index}")).arg(set).query(&mut cluster.connect(node)).unwrap();
        }
        for node in 1..=3 {
            cluster.kill(node);
        }
        for node in 1..=3 {
            cluster.start_node(node);
        }
        for node in 1..=3 {
            cluster.wait_until_it_reads(node);
        }
        let mut client = cluster.connect(round);
        for index in 0..keys {
            let found: Option<String> = cmd("GET").arg(format!("key{index}")).query(&mut client).unwrap();
            let acknowledged = format!("value {round}.{index}");
            assert_eq!(found, Some(acknowledged), "an acknowledged write is lost");
        }
    }
    cluster.wait_for_same_digests();
    for node in 1..=3 {
        assert!(cluster.terminate(node).success(), "{}", cluster.log(node));
    }
}

#[cfg(feature = "wal")]
#[test]
fn wal_survives_killing_all_nodes_at_once() {
    all_nodes_are_killed_at_once("wal");
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_survives_killing_all_nodes_at_once() {
    all_nodes_are_killed_at_once("leveldb");
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_survives_killing_all_nodes_at_once() {
    all_nodes_are_killed_at_once("sqlite");
}

#[cfg(feature = "memory")]
#[test]
#[should_panic(expected = "an acknowledged write is lost")]
fn the_check_detects_a_store_that_loses_writes() {
    all_nodes_are_killed_at_once("memory");
}
