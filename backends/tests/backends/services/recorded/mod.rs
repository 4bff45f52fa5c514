//! Replicas of two releases share a log during an upgrade, so each kind of state must do with it exactly what
//! release 0.2.6 did. `tests/fixtures/b2e4e3e5-services.tar.xz` has:
//!
//! | file | content |
//! |---|---|
//! | `log.cbor` | a [`Log`](replica::Log), with a note on the purpose of each command |
//! | `KIND/SLOT.snapshot` | the snapshots that commit b2e4e3e5 wrote |
//! | `KIND/SCENARIO.txt` | what the [`scenarios`] returned when they were built against that commit |
//!
//! The log covers sessions, replies of each length, idempotency keys, timers, versions, changes of the
//! leader, time corrections and skips. Never record these files with a later release, and keep the behavior
//! of the services and the scenarios.

mod kinds;
mod replica;
mod scenarios;

use std::{fs, process::Command};

use self::{
    kinds::{KINDS, Kind},
    replica::Recording,
};

fn check<'a>(
    name: &str,
    kinds: impl IntoIterator<Item = &'a Kind>,
    scenario: fn(&Recording, &Kind) -> String,
) {
    let directory = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/b2e4e3e5-services.tar.xz");
    let unpacked = Command::new("tar").args(["-xJf", archive, "-C"]).arg(directory.path()).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "tar and xz are needed");
    let recording = Recording::read(directory.path());
    for kind in kinds {
        let file = format!("{}/{name}.txt", kind.name);
        let recorded = fs::read_to_string(directory.path().join(&file)).unwrap();
        let actual = scenario(&recording, kind);
        let mut heading = "";
        for (number, (actual, recorded)) in (1..).zip(actual.lines().zip(recorded.lines())) {
            assert!(
                actual == recorded,
                "{file}:{number} {heading}\n  actual: {actual}\nrecorded: {recorded}"
            );
            if recorded.starts_with('#') {
                heading = recorded;
            }
        }
        assert_eq!(actual.lines().count(), recorded.lines().count(), "{file}");
    }
}

#[test]
fn a_log_has_the_recorded_results_whatever_the_run_boundaries() {
    check("runs", KINDS, scenarios::runs);
}

#[test]
#[ignore = "slow"]
fn a_machine_continues_from_each_recorded_snapshot() {
    check("restores", KINDS, scenarios::restores);
}

#[test]
#[ignore = "slow"]
fn a_database_that_is_ahead_of_its_checkpoint_has_the_recorded_results() {
    check("restarts", KINDS.iter().filter(|kind| kind.is_persistent), scenarios::restarts);
}

#[test]
fn a_machine_halts_at_the_same_commands_as_the_recorded_one() {
    check("halts", KINDS, scenarios::halts);
}
