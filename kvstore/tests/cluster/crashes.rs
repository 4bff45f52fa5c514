//! Acknowledged writes survive `kill -9` and are applied exactly once.

use std::time::Duration;

use kvstore_testkit::{Cluster, eventually};
use redis::cmd;

use crate::load::{Load, Tally, check};

/// How many times the leader is killed. `KVSTORE_TEST_KILLS` overrides the default.
fn kills() -> usize {
    std::env::var("KVSTORE_TEST_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(2)
}

#[test]
fn the_check_detects_lost_and_repeated_increments() {
    let tallies = |numbers: &[i64], unknown| [Tally { acknowledged: numbers.to_vec(), unknown }];
    assert_eq!(check(&tallies(&[1, 2, 3], 0), 3), Ok(()));
    assert_eq!(check(&tallies(&[1, 3], 1), 3), Ok(()));
    for (numbers, unknown, count) in
        [(&[1, 2, 3][..], 0, 2), (&[1, 2, 3], 0, 4), (&[1, 2, 2], 0, 3), (&[1, 2, 5], 1, 4), (&[], 3, 0)]
    {
        assert!(check(&tallies(numbers, unknown), count).is_err(), "{numbers:?} {unknown} {count}");
    }
}

fn leaders_are_killed_under_load(storage: &str) {
    let mut cluster = Cluster::start(3, &["--storage", storage]);
    let load = Load::start(6, &cluster.resp, Duration::ZERO);
    for _ in 0..kills() {
        std::thread::sleep(Duration::from_millis(400));
        let leader = cluster.leader();
        let before: i64 = cmd("GET").arg("n").query(&mut cluster.connect(leader)).unwrap();
        cluster.kill(leader);
        // The workload continues on the surviving nodes.
        let survivor = leader % 3 + 1;
        eventually("writes continue", || {
            let read =
                cluster.client(survivor).and_then(|mut client| cmd("GET").arg("n").query::<i64>(&mut client));
            if read.as_ref().is_ok_and(|count| *count > before) { Ok(()) } else { Err(read) }
        });
        cluster.start_node(leader);
        cluster.wait_until_it_reads(leader);
    }
    let tallies = load.stop();
    for node in 1..=3 {
        let count: i64 = eventually("a read", || cmd("GET").arg("n").query(&mut cluster.client(node)?));
        check(&tallies, count).unwrap();
    }
    the_replicas_agree(&cluster);
}

/// Waits until all replicas report the same applied slot and digest.
fn the_replicas_agree(cluster: &Cluster) {
    eventually("the replicas agree", || {
        let states: Vec<_> = (1..=cluster.size())
            .map(|node| {
                let status = cluster.status(node).map_err(|error| error.to_string())?;
                let group = &status["groups"][0];
                Ok((group["applied"].clone(), group["digest"].clone()))
            })
            .collect::<Result<_, String>>()?;
        if states.windows(2).all(|pair| pair[0] == pair[1]) { Ok(()) } else { Err(format!("{states:?}")) }
    });
}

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
    the_replicas_agree(&cluster);
    for node in 1..=3 {
        assert!(cluster.terminate(node).success(), "{}", cluster.log(node));
    }
}

#[cfg(feature = "wal")]
#[test]
fn wal_survives_leader_kills_under_load() {
    leaders_are_killed_under_load("wal");
}

#[cfg(feature = "leveldb")]
#[test]
fn leveldb_survives_leader_kills_under_load() {
    leaders_are_killed_under_load("leveldb");
}

#[cfg(feature = "sqlite")]
#[test]
fn sqlite_survives_leader_kills_under_load() {
    leaders_are_killed_under_load("sqlite");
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
