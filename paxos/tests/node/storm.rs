//! Under random faults, the outcome reported for every proposal must be true.

use std::time::Duration;

use paxos::{ProposeError, node::Config, testing::sim::Random};
use paxos_testkit::search;

use crate::{
    cluster::{Cluster, config, text},
    doubles::Fault,
};

/// Injects random crashes, partitions and disk faults while all three nodes propose. Returns the number of
/// snapshots installed by the final incarnations.
async fn storm(seed: u64) -> u64 {
    let mut config = Config { seed: Some(seed), ..config() };
    // With odd seeds, nodes have snapshot stores and take snapshots constantly.
    config.replica.snapshot_entries = 5;
    config.replica.keep_entries = 2;
    config.replica.max_laggard_entries = 5;
    config.replica.snapshot_chunk_bytes = 64;
    config.replica.max_cache_bytes = 100;
    let mut cluster = match seed % 2 {
        0 => Cluster::start_with(config).await,
        _ => Cluster::start_with_snapshots(config).await,
    };
    let mut random = Random::new(seed);
    let mut open = Vec::new();
    for round in 0..30 {
        for node in cluster.nodes.keys() {
            let command = format!("{round}.{node}");
            let timeout = Duration::from_millis(random.below(1_500));
            let proposal = cluster.group(*node).propose_within(text(&command), timeout);
            open.push((command, proposal));
        }
        let node = 1 + random.below(3);
        match random.below(10) {
            0 => {
                cluster.crash(node).await;
                cluster.start_node(node).await;
            }
            1 => cluster.network.cut_off(node),
            2 => (1..=3).for_each(|node| cluster.network.reconnect(node)),
            3 => {
                cluster.disks[&node].fail(Fault::Broken);
                tokio::time::sleep(Duration::from_millis(random.below(700))).await;
                cluster.disks[&node].clear_fault();
                cluster.crash(node).await;
                cluster.start_node(node).await;
            }
            4 => cluster.disks[&node].write_takes(Duration::from_millis(random.below(50))),
            5 | 6 => {
                if let Some(snapshots) = cluster.snapshots.get(&node) {
                    snapshots.fail(random.below(2) == 0);
                }
            }
            _ => {}
        }
        tokio::time::sleep(Duration::from_millis(random.below(400))).await;
    }
    (1..=3).for_each(|node| cluster.network.reconnect(node));
    cluster.snapshots.values().for_each(|snapshots| snapshots.fail(false));
    let mut outcomes = Vec::new();
    for (command, proposal) in open {
        outcomes.push((command, proposal.await));
    }
    let first_read = cluster.list(1).await;
    // Commands with an unknown outcome may still be on their way.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let list = cluster.list(1).await;
    for node in [2, 3] {
        assert_eq!(cluster.list(node).await, list, "seed {seed}: all nodes have the same state");
    }
    let list: Vec<_> = list.split(' ').collect();
    for (command, outcome) in outcomes {
        let places: Vec<_> =
            (1..).zip(&list).filter(|(_, held)| **held == command).map(|(place, _)| place).collect();
        assert!(places.len() <= 1, "seed {seed}: {command} was applied at {places:?}");
        match outcome {
            Ok(place) => {
                assert_eq!(places.first().map_or_default(u64::to_string), place, "seed {seed}");
                assert!(first_read.split(' ').any(|held| held == command), "seed {seed}: a stale read");
            }
            Err(ProposeError::Unknown) => {}
            Err(error) => {
                assert!(
                    places.is_empty(),
                    "seed {seed}: {command} was applied, but the proposal returned: {error}"
                );
            }
        }
    }
    let groups = (1..=3).map(|node| cluster.group(node));
    groups.map(|group| group.metrics().snapshot_install_duration.snapshot().count).sum()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reported_outcomes_are_true_under_random_faults() {
    let mut installed = 0;
    for seed in search::seeds(0..20) {
        installed += storm(seed).await;
    }
    assert!(installed > 0, "no run installed a peer's snapshot");
}
