//! State machines on disk survive every fault of their databases.

use paxos::testing::sim::{Checking, Coverage, MachineEvent, OnDisk, Options, Retrying, run};

use super::{passing_runs, seeds, short_runs};

fn assert_reached(coverage: &Coverage, specific: MachineEvent) {
    for event in [
        specific,
        MachineEvent::ReopenedFromCheckpoint,
        MachineEvent::CrashedInCheckpoint,
        MachineEvent::CrashedInRestore,
        MachineEvent::OlderDatabasePutBack,
        MachineEvent::DatabaseLost,
        MachineEvent::DatabaseDistrusted,
        MachineEvent::SnapshotRemoved,
    ] {
        assert!(coverage.count_machine(event) > 0, "never reached: {}", event.name());
    }
}

#[test]
fn a_machine_on_disk_passes() {
    let coverage = passing_runs(seeds(120), &short_runs(), &OnDisk(Checking));
    assert_reached(&coverage, MachineEvent::EntrySkipped);
}

#[test]
fn sessions_on_disk_execute_each_command_once() {
    let coverage = passing_runs(seeds(120), &short_runs(), &OnDisk(Retrying));
    assert_reached(&coverage, MachineEvent::ReplayedThroughSessions);
}

#[test]
fn the_same_seed_gives_the_same_run_on_disk() {
    for seed in 1..=3 {
        let [first, second] = [(); 2].map(|()| run(seed, &short_runs(), &OnDisk(Retrying)));
        assert_eq!(first, second);
    }
}

/// In this run a node without a snapshot store crashes between learning its first entries and syncing them.
#[test]
fn a_database_is_never_written_before_its_log_exists() {
    let options = Options { groups: Some(1), ..Options::default() };
    assert_eq!(run(843, &options, &OnDisk(Retrying)).failure, None);
}
