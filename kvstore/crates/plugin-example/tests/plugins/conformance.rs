//! The tests that a plug-in's author writes.

use paxos::{
    service::Machine,
    testing::{
        storage::{Endurance, directory_bytes, temporary},
        transport::plugin_conformance,
    },
};
use paxos_server::testing::Cluster;
use paxos_testkit::{HOST, free_ports};
use plugin_example::{Counter, LOG, PLUGINS, SNAPSHOTS, SOCKETS, VALUES};

paxos::storage_conformance!(log, || temporary(&LOG));

paxos::storage_crash_conformance!(log_crashes, LOG.open);

paxos::snapshot_conformance!(snapshots, || {
    let directory = tempfile::tempdir().unwrap();
    // The suite expects two snapshots per group, and this store keeps one more than it is asked to.
    move || (SNAPSHOTS.open)(directory.path(), 1)
});

#[tokio::test]
async fn the_log_frees_what_it_has_trimmed() {
    let directory = tempfile::tempdir().unwrap();
    let mut endurance = Endurance::default();
    (endurance.live_bytes, endurance.total_bytes) = (1 << 20, 32 << 20);
    let open = |owner| (LOG.open)(directory.path(), owner);
    endurance.run(open, || directory_bytes(directory.path())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_transport_conforms() {
    plugin_conformance(&SOCKETS, || format!("{HOST}:{}", free_ports(1)[0])).await.unwrap();
}

#[test]
fn snapshots_are_durable() {
    paxos::testing::snapshots::check_durable("conformance::snapshots_are_durable", |path| {
        (SNAPSHOTS.open)(path, 1)
    });
}

#[test]
fn values_are_durable() {
    kvstore_blobs::conformance::check_power_failures("conformance::values_are_durable", VALUES.open);
}

#[test]
fn the_value_store_conforms() {
    kvstore_blobs::conformance::check_durable(tempfile::tempdir().unwrap().path(), VALUES.open);
}

#[tokio::test]
async fn a_test_cluster_on_the_plugins_keeps_its_state_when_all_nodes_restart() {
    let mut cluster = Cluster::start_on(PLUGINS, |_| Ok(Machine::new(Counter::default()))).await;
    let counter = cluster.handle();
    // Enough for snapshots.
    for expected in 1..=40 {
        assert_eq!(counter.call(&()).await.unwrap(), expected);
    }
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    cluster.leader().await;
    assert_eq!(counter.call(&()).await.unwrap(), 41);
}

#[test]
#[ignore = "slow"]
fn the_engine_passes_its_suite() {
    paxos_server::kv::check_engine("conformance::the_engine_passes_its_suite", &plugin_example::FJALL);
}
