//! When memory or disk space runs out, writes are rejected while reads and deletes keep working.

use kvstore_testkit::{Cluster, eventually};
use redis::{Connection, RedisResult, cmd};

fn set(connection: &mut Connection, key: &str, bytes: usize) -> RedisResult<()> {
    cmd("SET").arg(key).arg(vec![b'x'; bytes]).query(connection)
}

/// Returns the error code.
fn refused(result: RedisResult<()>) -> String {
    let error = result.expect_err("the node is full");
    error.code().unwrap_or_default().to_owned()
}

fn eventually_refused(connection: &mut Connection, key: &str) -> String {
    eventually("the node rejects writes", || match set(connection, key, 10) {
        Err(error) => Ok(error.code().unwrap_or_default().to_owned()),
        Ok(()) => Err("stored"),
    })
}

#[test]
fn above_the_memory_limit_clients_can_only_read_and_delete() {
    let cluster = Cluster::start(3, &["--max-memory", "1mb"]);
    let mut connection = cluster.connect(1);
    for key in 0..11 {
        let stored = eventually("a write", || match set(&mut connection, &format!("key-{key}"), 100_000) {
            Err(error) if error.code() != Some("OOM") => Err(error),
            stored => Ok(stored),
        });
        assert!(key >= 9 || stored.is_ok(), "{stored:?}");
    }
    for node in 1..=3 {
        assert_eq!(eventually_refused(&mut cluster.connect(node), "more"), "OOM", "node {node}");
    }
    assert_eq!(refused(cmd("MSET").arg("a").arg(1).query(&mut connection)), "OOM");
    let length: usize = cmd("STRLEN").arg("key-3").query(&mut connection).expect("reads still work");
    assert_eq!(length, 100_000);
    let deleted: usize =
        cmd("DEL").arg("key-3").arg("key-4").query(&mut connection).expect("deletes still work");
    assert_eq!(deleted, 2);
    eventually("writes work again", || set(&mut connection, "more", 10));
}

#[test]
fn below_the_free_disk_limit_clients_can_only_read_and_delete() {
    let mut cluster = Cluster::start(1, &[]);
    let mut connection = cluster.connect(1);
    eventually("a write", || set(&mut connection, "key", 10));
    cluster.terminate(1);
    // No disk has this much free space.
    cluster.flags = ["--min-free-disk", "1000000tb"].map(str::to_owned).to_vec();
    cluster.start_node(1);
    cluster.wait_until_it_reads(1);
    let mut connection = cluster.connect(1);
    assert_eq!(eventually_refused(&mut connection, "more"), "MISCONF");
    let error = set(&mut connection, "more", 10).expect_err("the disk counts as full").to_string();
    assert!(error.contains("the disk of node 1 is full") && error.contains("Free up space"), "{error}");
    eventually("the alarm", || match cluster.status(1).map_err(|error| error.to_string())? {
        status if status["alarm_details"][0]["kind"] == "no_space" => Ok(()),
        status => Err(status.to_string()),
    });
    let found: String = cmd("GET").arg("key").query(&mut connection).expect("reads still work");
    assert_eq!(found, "x".repeat(10));
    let deleted: usize = cmd("DEL").arg("key").query(&mut connection).expect("deletes still work");
    assert_eq!(deleted, 1);
    cmd("FLUSHALL").query::<()>(&mut connection).expect("deletes still work");
    cluster.terminate(1);
    cluster.flags.clear();
    cluster.start_node(1);
    let mut connection = cluster.connect(1);
    eventually("writes work again", || set(&mut connection, "more", 10));
}

#[test]
fn an_invalid_size_is_rejected_with_an_example() {
    let refused = kvstore_testkit::run(&["serve", "--id", "1", "--max-memory", "much"]);
    assert!(!refused.status.success());
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(stderr.contains("--max-memory") && stderr.contains("500mb"), "{stderr}");
}
