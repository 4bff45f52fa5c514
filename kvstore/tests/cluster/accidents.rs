//! A node survives anything that happens to one of its files.

use std::{fs, path::Path};

use kvstore_testkit::{
    HOST,
    accidents::{self, FirstStart, Origin, Program, kill_first_starts},
    kvstore,
};
use paxos_server::Backend;

fn increment(port: u16, counter: usize) -> redis::RedisResult<u64> {
    let mut connection = redis::Client::open(format!("redis://{HOST}:{port}"))?.get_connection()?;
    redis::cmd("INCR").arg(["a", "b", "c"][counter]).query(&mut connection).or_else(|error| {
        let owner = error.redirect_node().and_then(|(address, _)| address.rsplit(':').next()?.parse().ok());
        increment(owner.ok_or(error)?, counter)
    })
}

/// Undoes the repair of a value store, if one has begun.
fn put_store_back(directory: &Path) {
    if directory.join("values.damaged").exists() {
        let output = kvstore(&["values", "put-back", "--data-dir"]).arg(directory).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let _ = fs::remove_dir_all(directory.join("values.abandoned"));
    }
}

fn search(origin: Origin) {
    let backends: Vec<_> = Backend::built_in().filter(|it| it.is_durable()).map(Backend::name).collect();
    search_on(origin, &backends);
}

fn search_with_values_on_disk(origin: Origin) {
    search_on(
        origin,
        &["wal --value-cache 1mb --value-storage fjall", "wal --value-cache 1mb --value-storage redb"],
    );
}

fn program(origin: Origin) -> Program {
    Program {
        command: Box::new(|| kvstore(&[])),
        flags: if origin == Origin::Sharded { "--groups 3 --sharded --route redirect" } else { "--groups 2" },
        state: "values",
        writes_through: false,
        prepare_put_back: put_store_back,
        listen: "--resp",
        is_administered_as_client: true,
        counters: 3,
        increment: |port, counter| increment(port, counter).map_err(|error| error.to_string()),
    }
}

fn search_on(origin: Origin, backends: &[&str]) {
    accidents::search(&program(origin), origin, backends);
}

#[test]
#[ignore = ".ci/full accidents"]
fn a_single_node_with_values_on_disk_survives_accidents() {
    search_with_values_on_disk(Origin::Alone);
}

#[test]
fn an_initial_member_with_values_on_disk_survives_accidents() {
    search_with_values_on_disk(Origin::Bootstrapped);
}

#[test]
fn a_single_node_survives_accidents() {
    search(Origin::Alone);
}

#[test]
fn an_initial_member_survives_accidents() {
    search(Origin::Bootstrapped);
}

#[test]
fn the_node_that_a_cluster_grew_from_survives_accidents() {
    search(Origin::Grown);
}

#[test]
fn a_node_that_has_joined_survives_accidents() {
    search(Origin::Joined);
}

#[test]
fn the_first_node_of_a_restored_cluster_survives_accidents() {
    search(Origin::Restored);
}

#[test]
fn a_sharded_node_survives_accidents() {
    search(Origin::Sharded);
}

#[test]
fn a_witness_survives_accidents() {
    search(Origin::Witness);
}

#[test]
fn a_kill_during_a_bootstrap_or_a_join_is_harmless() {
    kill_first_starts(&program(Origin::Alone), FirstStart::Bootstrap, "wal --value-cache 1mb");
    kill_first_starts(&program(Origin::Alone), FirstStart::Join, "sqlite");
}

#[test]
fn a_kill_during_a_restore_is_harmless() {
    kill_first_starts(&program(Origin::Alone), FirstStart::Restore, "leveldb --value-cache 1mb");
    kill_first_starts(&program(Origin::Alone), FirstStart::FollowRestore, "wal");
}
