//! Differential tests against Redis. Random commands go to both `redis-server` and a node. The replies are
//! compared byte for byte, followed by all keys, values and TTLs.
//!
//! [`commands`] has the command templates, and [`same`] the allowed differences. `REDIS_SERVER` names the
//! binary to compare with.

mod acl;
mod commands;
mod compare;
mod described;
mod events;
mod large_strings;
mod payloads;
mod processors;
mod random;
mod same;
mod tracked;

use kvstore_testkit::{Cluster, RedisServer, search, wire::Client};

use self::{compare::Mode, events::Watched};

/// Reads a numeric environment variable.
fn compare_replies(redis: Option<RedisServer>, mode: Mode) {
    let Some(redis) = redis else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let commands = search::length(5_000);
    for version in ["2", "3"] {
        let clients = [Client::of_redis(redis.connect()), Client::of_node(cluster.resp[0])];
        let found = compare::run(clients, version, mode, search::seed(1), commands);
        assert!(found.is_empty(), "RESP{version}, {} differences:\n{found}", found.len());
    }
}

#[test]
#[ignore = "needs tools"]
fn random_commands_get_the_same_replies_as_in_redis() {
    compare_replies(RedisServer::start(), Mode::Direct);
}

#[test]
#[ignore = "needs tools"]
fn random_commands_get_the_same_replies_as_in_redis_8() {
    compare_replies(RedisServer::of("redis-server-8"), Mode::Direct);
}

#[test]
#[ignore = "needs tools"]
fn the_options_of_valkey_get_the_same_replies_as_there() {
    compare_replies(RedisServer::of("valkey-server-9"), Mode::Direct);
}

#[test]
#[ignore = "needs tools"]
fn scripts_see_the_same_replies_as_in_redis() {
    compare_replies(RedisServer::start(), Mode::Scripted);
}

#[cfg(all(feature = "wal", feature = "fjall"))]
#[test]
#[ignore = "needs tools"]
fn a_node_with_every_value_on_disk_replies_as_redis_and_has_the_digest_of_a_node_in_memory() {
    let Some(redis) = RedisServer::start() else { return };
    let mut cluster = Cluster::start(2, &[]);
    cluster.restart_with(1, &["--value-cache", "1", "--snapshot-entries", "50"]);
    let runs = [("2", Mode::Direct), ("3", Mode::Direct), ("2", Mode::Scripted), ("3", Mode::Scripted)];
    for (seed, (version, mode)) in (search::seed(1)..).zip(runs) {
        let clients = [Client::of_redis(redis.connect()), Client::of_node(cluster.resp[0])];
        let found = compare::run(clients, version, mode, seed, search::length(5_000) / 4);
        assert!(found.is_empty(), "RESP{version}, {mode:?}, {} differences:\n{found}", found.len());
        cluster.wait_for_same_digests();
    }
    let status = cluster.status(1).expect("a status");
    assert!(status["value_cache"]["misses"].as_u64() > Some(100), "{status}");
}

#[test]
#[ignore = "needs tools"]
fn random_commands_cause_the_same_keyspace_events_as_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let theirs = Watched::new(|| Client::of_redis(redis.connect()));
    let ours = Watched::new(|| Client::of_node(cluster.resp[0]));
    let found = events::differences([theirs, ours], search::seed(1), search::length(5_000) / 2);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
#[ignore = "needs tools"]
fn every_change_invalidates_tracked_keys() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let connect = || Client::of_node(cluster.resp[0]);
    let missed = tracked::find_missed_invalidation(connect, search::seed(1), search::length(600) as usize);
    assert_eq!(missed, None);
}

#[test]
#[ignore = "needs tools"]
fn commands_are_described_as_redis_describes_them() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    let found = described::differences(&mut theirs, &mut ours);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
#[ignore = "needs tools"]
fn acl_rules_allow_what_they_allow_in_redis() {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    let found = acl::differences(&mut theirs, &mut ours);
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found[..found.len().min(50)].join("\n"));
}
