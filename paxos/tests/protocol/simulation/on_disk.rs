//! State machines on disk survive the faults of their databases.

use paxos::testing::sim::{Checking, MachineEvent, OnDisk, Retrying, Workload, run};
use paxos_testkit::search;

use super::short_runs;

const MAX_SEEDS: u64 = 1_000;

/// Runs seeds, which must all pass, until the faults below and the `specific` event have occurred. These runs
/// are too short to reach a crash during a restore.
fn passes_with_database_faults(workload: &impl Workload, specific: MachineEvent) {
    let mut missing = vec![
        specific,
        MachineEvent::ReopenedFromCheckpoint,
        MachineEvent::CrashedInCheckpoint,
        MachineEvent::OlderDatabasePutBack,
        MachineEvent::DatabaseLost,
        MachineEvent::DatabaseDistrusted,
        MachineEvent::SnapshotRemoved,
    ];
    for (runs, seed) in (1..).zip(search::seed(1)..) {
        let report = run(seed, &short_runs(), workload);
        if let Some(failure) = report.failure {
            panic!("{failure}");
        }
        missing.retain(|event| report.coverage.count_machine(*event) == 0);
        if missing.is_empty() && runs >= search::length(24) {
            return;
        }
        assert!(missing.is_empty() || runs < MAX_SEEDS, "never reached: {}", missing[0].name());
    }
}

#[test]
#[ignore = "slow"]
fn a_machine_on_disk_passes() {
    passes_with_database_faults(&OnDisk(Checking), MachineEvent::EntrySkipped);
}

#[test]
#[ignore = "slow"]
fn sessions_on_disk_execute_each_command_once() {
    passes_with_database_faults(&OnDisk(Retrying), MachineEvent::ReplayedThroughSessions);
}

#[test]
#[ignore = "slow"]
fn the_same_seed_gives_the_same_run_on_disk() {
    for seed in search::seeds(1..4) {
        let [first, second] = [(); 2].map(|()| run(seed, &short_runs(), &OnDisk(Retrying)));
        assert_eq!(first, second);
    }
}
