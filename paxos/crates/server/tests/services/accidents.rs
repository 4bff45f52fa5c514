//! A node of a service survives anything that happens to one of its files.

use paxos_server::Backend;
use paxos_testkit::{
    accidents::{self, FirstStart, Origin, Program, kill_first_starts},
    http,
};

use crate::{operations::sqlite, processes::Cluster};

fn search(origin: Origin) {
    let mut ledger = Cluster::new("ledger");
    let is_sharded = origin == Origin::Sharded;
    ledger.release = if is_sharded { "sharded 1" } else { "1" };
    let program = Program {
        command: Box::new(move || ledger.command("")),
        flags: "",
        state: if is_sharded { "groups" } else { "ledger db" },
        writes_through: true,
        prepare_put_back: |_| (),
        listen: "--listen",
        is_administered_as_client: false,
        counters: if is_sharded { 6 } else { 1 },
        increment: |port, shard| {
            let body = http::get(port, &format!("/{shard}/add")).map_err(|error| error.to_string())?.body;
            body.parse().map_err(|_| body)
        },
    };
    let backends: Vec<_> = Backend::built_in().filter(|it| it.is_durable()).map(Backend::name).collect();
    accidents::search(&program, origin, &backends);
}

/// For a release of the program `kinds`.
fn kinds(release: &'static str) -> Program {
    let mut kinds = Cluster::new("kinds");
    kinds.release = release;
    Program {
        command: Box::new(move || kinds.command("")),
        flags: "",
        state: "state",
        writes_through: false,
        prepare_put_back: |_| (),
        listen: "--listen",
        is_administered_as_client: false,
        counters: 1,
        increment: |port, _| {
            let body = http::get(port, "/add/1").map_err(|error| error.to_string())?.body;
            serde_json::from_str(&body).unwrap_or(Err(body))
        },
    }
}

fn search_kind(release: &'static str, origin: Origin, backends: &[&str]) {
    accidents::search(&kinds(release), origin, backends);
}

const ENGINES: [&str; 3] =
    ["wal --state-engine memory", "wal --state-engine redb", "wal --state-engine leveldb"];

#[test]
#[ignore = ".ci/full accidents"]
fn a_single_node_with_a_key_value_state_survives_accidents() {
    search_kind("kv", Origin::Alone, &ENGINES);
}

#[test]
#[ignore = "slow"]
fn an_initial_member_with_a_key_value_state_survives_accidents() {
    search_kind("kv", Origin::Bootstrapped, &ENGINES);
}

#[test]
#[ignore = ".ci/full accidents"]
fn a_single_node_with_a_state_in_memory_survives_accidents() {
    search_kind("memory", Origin::Alone, &["wal"]);
}

#[test]
#[ignore = "slow"]
fn a_single_node_survives_accidents() {
    search(Origin::Alone);
}

#[test]
#[ignore = "slow"]
fn an_initial_member_survives_accidents() {
    search(Origin::Bootstrapped);
}

#[test]
#[ignore = "slow"]
fn the_node_that_a_cluster_grew_from_survives_accidents() {
    search(Origin::Grown);
}

#[test]
#[ignore = "slow"]
fn a_node_that_has_joined_survives_accidents() {
    search(Origin::Joined);
}

#[test]
#[ignore = "slow"]
fn the_first_node_of_a_restored_cluster_survives_accidents() {
    search(Origin::Restored);
}

#[test]
#[ignore = "slow"]
fn a_sharded_node_survives_accidents() {
    search(Origin::Sharded);
}

#[test]
#[ignore = "slow"]
fn a_witness_survives_accidents() {
    search(Origin::Witness);
}

#[test]
#[ignore = "slow"]
fn a_kill_during_a_bootstrap_or_a_join_is_harmless() {
    kill_first_starts(&kinds("sqlite"), FirstStart::Bootstrap, "leveldb");
    kill_first_starts(&kinds("kv"), FirstStart::Join, "wal");
}

#[test]
#[ignore = "slow"]
fn a_kill_during_a_restore_is_harmless() {
    kill_first_starts(&kinds("sqlite"), FirstStart::Restore, "wal");
    kill_first_starts(&kinds("memory"), FirstStart::Restore, "sqlite");
    kill_first_starts(&kinds("memory"), FirstStart::FollowRestore, "wal");
}

#[test]
#[ignore = "slow"]
fn a_kill_during_an_import_is_harmless() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "1").unwrap();
    kill_first_starts(&kinds("kv"), FirstStart::Import(file.path()), "wal");
    let database = tempfile::NamedTempFile::new().unwrap();
    sqlite(database.path(), "CREATE TABLE total (sum, due); INSERT INTO total VALUES (1, NULL)");
    kill_first_starts(&kinds("sqlite"), FirstStart::Import(database.path()), "wal");
}
