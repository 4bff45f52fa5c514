//! Three processes lose their leader. This is part of plain `cargo test`, so it must need no tool.

use kvstore_testkit::Cluster;

fn keep_every_write_when_their_leader_is_killed(storage: &str) {
    let mut cluster = Cluster::start(3, &["--storage", storage]);
    let increment = |cluster: &Cluster, node| {
        cluster.wait_until_it_reads(node);
        redis::cmd("INCR").arg("counter").query::<u64>(&mut cluster.connect(node)).unwrap()
    };
    let leader = cluster.leader();
    assert_eq!(increment(&cluster, leader), 1);
    cluster.kill(leader);
    assert_eq!(increment(&cluster, leader % 3 + 1), 2);
    cluster.start_node(leader);
    assert_eq!(increment(&cluster, leader), 3);
    cluster.wait_for_same_digests();
}

#[test]
fn three_processes_on_wal_survive_their_leader() {
    keep_every_write_when_their_leader_is_killed("wal");
}

#[test]
fn three_processes_on_leveldb_survive_their_leader() {
    keep_every_write_when_their_leader_is_killed("leveldb");
}

#[test]
fn three_processes_on_sqlite_survive_their_leader() {
    keep_every_write_when_their_leader_is_killed("sqlite");
}
