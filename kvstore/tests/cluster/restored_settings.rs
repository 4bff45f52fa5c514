//! The settings of `CONFIG SET` across restores and upgrades.

use std::fs;

use kvstore_testkit::{Cluster, HOST, eventually, http, run, signal};
use redis::cmd;

const SMALL: [&str; 4] = ["--max-memory", "100kb", "--max-memory-policy", "allkeys-lru"];
const KEYS: u64 = 100;

fn setting(cluster: &Cluster, node: usize, name: &str) -> String {
    cmd("CONFIG").arg(&["GET", name]).query::<(String, String)>(&mut cluster.connect(node)).unwrap().1
}

fn keys(cluster: &Cluster) -> u64 {
    eventually("a count", || cmd("DBSIZE").query(&mut cluster.connect(1)))
}

/// Writes three times the limit of [`SMALL`], and returns the path of a backup.
fn fill_and_save(cluster: &Cluster) -> String {
    let pairs: Vec<_> = (0..KEYS).map(|key| (key, "v".repeat(3_000))).collect();
    cmd("MSET").arg(pairs).exec(&mut cluster.connect(1)).unwrap();
    let file = cluster.directory.path().join("backup").display().to_string();
    let endpoint = format!("{HOST}:{}", cluster.resp[0]);
    assert!(run(&["backup", "save", &file, "--endpoints", &endpoint]).status.success());
    file
}

#[test]
fn a_backup_carries_the_settings() {
    let old = Cluster::start(1, &SMALL);
    eventually("a setting", || cmd("CONFIG").arg(&["SET", "maxmemory", "1000000"]).exec(&mut old.connect(1)));
    cmd("CONFIG").arg(&["RESET", "timeout"]).exec(&mut old.connect(1)).unwrap();
    let file = fill_and_save(&old);
    let shown = String::from_utf8(run(&["backup", "show", &file]).stdout).unwrap();
    assert!(shown.contains("maxmemory 1000000") && !shown.contains("timeout"), "{shown}");
    let new = Cluster::start(1, &[&SMALL[..], &["--restore", &file]].concat());
    eventually("the setting", || (setting(&new, 1, "maxmemory") == "1000000").then_some(()).ok_or(()));
    assert_eq!((setting(&new, 1, "maxmemory-policy").as_str(), keys(&new)), ("allkeys-lru", KEYS));
}

#[test]
fn a_restore_above_the_memory_limit_evicts_only_when_asked() {
    let old = Cluster::start(1, &[]);
    let new = Cluster::start(1, &[&SMALL[..], &["--restore", &fill_and_save(&old)]].concat());
    assert_eq!(cmd("SET").arg(&["a", "b"]).exec(&mut new.connect(1)).unwrap_err().code(), Some("OOM"));
    assert_eq!((setting(&new, 1, "maxmemory-policy").as_str(), keys(&new)), ("noeviction", KEYS));
    cmd("CONFIG").arg(&["SET", "maxmemory-policy", "allkeys-lru"]).exec(&mut new.connect(1)).unwrap();
    eventually("keys are evicted", || (keys(&new) < KEYS).then_some(()).ok_or(()));
}

#[test]
fn a_member_with_too_low_a_limit_is_neither_promoted_nor_ready_after_a_restore() {
    let old = Cluster::start(1, &[]);
    let file = fill_and_save(&old);
    let mut new = Cluster::start_without_waiting(2, &[]);
    for (node, flags) in [(1, &SMALL[2..]), (2, &SMALL[..])] {
        new.kill(2);
        new.kill(node);
        let _ = fs::remove_dir_all(new.data_dir(node));
        new.flags = flags.iter().chain(&["--restore", &file]).map(ToString::to_string).collect();
        new.start_node(node);
    }
    eventually("a warning", || {
        Some(new.log(2)).filter(|log| !log.contains("remains a learner")).map_or(Ok(()), Err)
    });
    let readiness = || http::get(new.http[1], "/readyz").unwrap().status;
    assert_eq!(readiness(), 503);
    cmd("CONFIG").arg(&["SET", "maxmemory", "1mb"]).exec(&mut new.connect(1)).unwrap();
    eventually("the node is ready", || (readiness() == 200).then_some(()).ok_or_else(|| new.log(2)));
    assert_eq!(new.status(2).unwrap()["groups"][0]["standing"], "voter");
    assert_eq!(keys(&new), KEYS);
}

#[test]
fn a_reset_reaches_a_value_that_was_set_during_an_upgrade_on_a_node_that_is_now_cut_off() {
    let mut cluster = Cluster::start(3, &["--hold-level"]);
    (1..=2).for_each(|node| cluster.restart_with(node, &[]));
    let set = ["SET", "timeout", "77", "maxclients", "88"];
    eventually("a setting", || cmd("CONFIG").arg(&set).exec(&mut cluster.connect(1)));
    cluster.restart_with(3, &[]);
    eventually("the version rises", || cmd("CONFIG").arg("REWRITE").exec(&mut cluster.connect(2)));
    assert_eq!([1, 2].map(|node| setting(&cluster, node, "timeout")), ["77", "0"]);

    signal(cluster.pid(1), "-STOP");
    eventually("node 1 counts as down", || {
        let member = cluster.status(2).unwrap()["groups"][0]["members"][0].clone();
        if member["alive"] == false { Ok(()) } else { Err(member) }
    });
    eventually("a reset", || cmd("CONFIG").arg(&["RESET", "timeout"]).exec(&mut cluster.connect(2)));
    signal(cluster.pid(1), "-CONT");
    eventually("the reset arrives", || {
        let timeout = cmd("CONFIG").arg(&["GET", "timeout"]).query::<[String; 2]>(&mut cluster.connect(1));
        if timeout.as_ref().is_ok_and(|[_, value]| value == "0") { Ok(()) } else { Err(timeout) }
    });
    assert_eq!(setting(&cluster, 1, "maxclients"), "88", "only that setting is reset");
}
