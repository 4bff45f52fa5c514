//! The files of a state disappear, and are put back.

use std::fs;

use paxos_testkit::has_tool;

use crate::processes::{Cluster, eventually};

/// A release of `kinds`, its flags, and a file without which its state cannot be opened.
const STATES: [(&str, &str, &str); 3] = [
    ("kv", "--state-engine redb", "state/1.redb/state.redb"),
    ("kv", "--state-engine leveldb", "state/1.leveldb/CURRENT"),
    ("sqlite", "", "kinds.db"),
];

#[test]
#[ignore = "slow"]
fn a_cluster_that_has_run_without_its_states_serves_them_once_they_are_put_back() {
    if !has_tool("curl") {
        return;
    }
    for (release, flags, file) in STATES {
        let mut cluster = Cluster::new("kinds");
        cluster.release = release;
        cluster.bootstrap(&format!("{flags} --snapshot-tail 0"));
        for _ in 0..2 {
            (1..=3).for_each(|node| assert!(cluster.get(node, "/add/7").ends_with("} 200")));
            cluster.admin("snapshot save");
        }
        let paths = [1, 2, 3]
            .map(|node| [format!("{node}/{file}"), format!("{node}.kept")].map(|it| cluster.path(&it)));
        (1..=3).for_each(|node| cluster.stop(node));
        for (node, [path, kept]) in (1..).zip(&paths) {
            fs::rename(path, kept).unwrap();
            cluster.start(node, "");
        }
        for (node, [path, kept]) in (1..).zip(&paths) {
            eventually("group started", || cluster.log(node));
            cluster.kill(node);
            fs::rename(kept, path).unwrap();
        }
        (1..=3).for_each(|node| cluster.start(node, ""));
        (1..=3).for_each(|node| drop(eventually("42 200", || cluster.get(node, "/"))));
    }
}

#[test]
#[ignore = "slow"]
fn a_node_reports_a_deleted_state_file_and_keeps_its_log() {
    if !has_tool("curl") {
        return;
    }
    for (release, flags, file) in STATES {
        let mut cluster = Cluster::new("kinds");
        cluster.release = release;
        cluster.start(1, &format!("--cluster 1={} --scrub-interval 1s {flags}", cluster.peer(1)));
        eventually("} 200", || cluster.get(1, "/add/1"));
        cluster.admin("snapshot save");
        let file = format!("1/{file}");
        fs::rename(cluster.path(&file), cluster.path("kept")).unwrap();
        let status = || cluster.run(&cluster.remote("status")).1;
        // A database is the whole state, without which the node does not vote.
        let is_whole = release == "sqlite";
        let cause = if is_whole { "files lost" } else { "the state of group 1 is incomplete" };
        assert!(eventually(cause, status).contains("could not restart"));

        assert_eq!(cluster.get(1, "/add/1").ends_with("} 200"), !is_whole);
        let (exit, output) = cluster.run(&cluster.remote("snapshot save"));
        assert_ne!(exit, 0, "{file}: {output}");

        cluster.kill(1);
        fs::rename(cluster.path("kept"), cluster.path(&file)).unwrap();
        cluster.start(1, "");
        eventually(if is_whole { "1 200" } else { "2 200" }, || cluster.get(1, "/"));
    }
}
