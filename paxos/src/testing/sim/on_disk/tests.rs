//! Plants each [`Bug`], and checks that the conformance suite and the simulator detect it.

use std::string::String;

use super::*;
use crate::{
    sessions::Command,
    testing::{
        sim::{Failure, Options, run},
        state_machine::check_database,
    },
};

struct Planted(Bug);

impl Workload for Planted {
    type Machine = DiskLedger;

    fn machine(&self) -> DiskLedger {
        Journal::default().ledger()
    }

    fn database(&self) -> Option<Box<dyn Database<DiskLedger>>> {
        Some(Box::new(Journal { bug: Some(self.0), ..Journal::default() }))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        Checking.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        Checking.query(random)
    }
}

fn first_failure(bug: Bug) -> Failure {
    let options = Options { groups: Some(1), ..Options::default() };
    let failure = (1..=300).find_map(|seed| run(seed, &options, &Planted(bug)).failure);
    failure.unwrap_or_else(|| panic!("{bug:?} is not detected"))
}

/// Runs the conformance suite on a ledger, with or without sessions depending on `M`.
fn conformance<M: StateMachine>(bug: Option<Bug>, encode: fn(Bytes) -> Bytes) -> Result<(), String>
where
    Journal: Database<M>,
{
    let mut random = Random::new(1);
    let commands: Vec<_> = (0..50).map(|unique| encode(Checking.command(&mut random, unique))).collect();
    let queries: Vec<_> = (0..8).map(|key| Bytes::from(std::vec![key])).collect();
    check_database::<M, _>(|| Journal { bug, ..Journal::default() }, &commands, &queries)
}

fn outside_session(command: Bytes) -> Bytes {
    Command::Bare(command).encode()
}

#[test]
fn a_correct_database_conforms_with_and_without_sessions() {
    assert_eq!(conformance::<DiskLedger>(None, |command| command), Ok(()));
    assert_eq!(conformance::<Sessions<DiskLedger>>(None, outside_session), Ok(()));
}

#[test]
fn the_conformance_suite_detects_every_bug_with_and_without_sessions() {
    for (bug, expected) in [
        (Bug::IndexBeforeData, "after a crash"),
        (Bug::DataBeforeIndex, "after a crash"),
        (Bug::CheckpointWithoutSync, "the checkpoint must make"),
        (Bug::RestoreNotAtomic, "interrupted restore"),
        (Bug::ProvenanceWithoutSync, "provenance"),
    ] {
        let plain = conformance::<DiskLedger>(Some(bug), |command| command);
        let with_sessions = conformance::<Sessions<DiskLedger>>(Some(bug), outside_session);
        for found in [plain, with_sessions] {
            assert!(found.as_ref().is_err_and(|found| found.contains(expected)), "{bug:?}: {found:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_simulator_detects_an_applied_index_that_is_not_committed_with_its_data() {
    let Failure { violation, .. } = first_failure(Bug::IndexBeforeData);
    assert_eq!(violation.oracle, "I8");
    assert!(violation.detail.contains("committed atomically"), "{violation:?}");
    assert_eq!(first_failure(Bug::DataBeforeIndex).violation.oracle, "I8");
}

#[test]
#[ignore = "slow"]
fn the_simulator_detects_a_checkpoint_that_does_not_sync() {
    assert_eq!(first_failure(Bug::CheckpointWithoutSync).violation.oracle, "I7");
}
