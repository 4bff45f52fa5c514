//! Short runs of the cluster simulator.
//!
//! The `simulate` example is faster for long runs.

mod on_disk;
mod typed_services;

use paxos::testing::sim::{Checking, Coverage, Event, Fault, FaultSet, Options, Retrying, Workload, run};
use paxos_testkit::search;

/// All faults, in runs that are cheap enough for many seeds.
fn short_runs() -> Options {
    Options { groups: Some(1), clients: Some(2), storms: Some(1), ..Options::default() }
}

/// Runs a search of `seeds` seeds, which must all pass, and returns their combined coverage.
fn passing_runs(seeds: u64, options: &Options, workload: &impl Workload) -> Coverage {
    let mut coverage = Coverage::default();
    for seed in search::seeds(1..seeds + 1) {
        let report = run(seed, options, workload);
        if let Some(failure) = report.failure {
            panic!("{failure}");
        }
        coverage.add(&report.coverage);
    }
    coverage
}

#[test]
fn one_run_with_all_faults_passes() {
    passing_runs(1, &short_runs(), &Checking);
}

#[test]
#[ignore = "slow"]
fn the_default_workload_passes() {
    passing_runs(8, &Options::default(), &Checking);
}

#[test]
#[ignore = "slow"]
fn the_same_seed_gives_the_same_run() {
    for seed in search::seeds(1..11) {
        let first = run(seed, &Options::default(), &Checking);
        let second = run(seed, &Options::default(), &Checking);
        assert_eq!(first, second);
    }
    let hash = |seed| run(seed, &Options::default(), &Checking).hash;
    assert_ne!(hash(1), hash(2), "a fingerprint that never differs proves nothing");
}

#[test]
#[ignore = "slow"]
fn without_faults_no_message_is_lost_and_no_leader_crashes() {
    let options = Options { nodes: Some(3), faults: FaultSet::NONE, ..Options::default() };
    for seed in search::seeds(1..11) {
        let report = run(seed, &options, &Checking);
        assert_eq!(report.failure, None);
        assert!(report.answered > 0);
        assert_eq!(report.coverage.count(Event::Lost) + report.coverage.count(Event::LeaderCrashed), 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_fault_class_can_run_alone() {
    let options = Options { faults: FaultSet::NONE.with(Fault::CrashAll), ..Options::default() };
    let coverage = passing_runs(40, &options, &Checking);
    assert_eq!(coverage.count(Event::Cut), 0);
    assert!(coverage.count(Event::AllCrashed) > 0);
}

#[test]
#[ignore = "slow"]
fn groups_share_writes_to_one_disk() {
    let options = Options { nodes: Some(3), groups: Some(3), ..Options::default() };
    assert!(passing_runs(4, &options, &Checking).count(Event::SharedWrite) > 0);
}

#[test]
#[ignore = "slow"]
fn fixing_options_to_the_drawn_values_gives_the_same_run() {
    for seed in search::seeds(1..6) {
        let drawn = run(seed, &Options::default(), &Checking);
        let spelled_out =
            Options { nodes: Some(drawn.nodes), groups: Some(drawn.groups), ..Options::default() };
        assert_eq!(run(seed, &spelled_out, &Checking), drawn);
    }
}

#[test]
#[ignore = "slow"]
fn the_cluster_survives_full_and_damaged_disks() {
    let options = Options {
        nodes: Some(5),
        faults: FaultSet::NONE.with(Fault::FullDisk).with(Fault::Damage),
        ..Options::default()
    };
    let coverage = passing_runs(30, &options, &Checking);
    assert!(coverage.count(Event::FullAtSync) > 0 && coverage.count(Event::RepairedByLearning) > 0);
}

#[test]
#[ignore = "slow"]
fn session_commands_have_one_effect_and_one_reply() {
    passing_runs(8, &Options::default(), &Retrying);
}

mod checkers {
    //! The simulator detects bugs in a user's state machine.

    use bytes::Bytes;
    use paxos::{
        Chosen, MachineError, SnapshotSource, StateMachine,
        sessions::Sessions,
        testing::sim::{Auditor, Ledger, Random, Script, Workload, shrink},
    };

    use super::*;

    #[derive(Clone, Copy)]
    enum Defect {
        /// Replies depend on something that is not in the log.
        Nondeterminism,
        /// A restored machine has lost a part of its state.
        Snapshot,
    }

    struct Defective(Defect);

    struct Machine {
        ledger: Ledger,
        defect: Defect,
        restored: bool,
    }

    impl StateMachine for Machine {
        // It has no digest, so only its replies show the defect.
        paxos::forward_state_machine!(self.ledger, except apply, restore, digest, freeze_digest);

        fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
            self.ledger.apply(chosen, replies)?;
            let address = std::ptr::from_ref(self).addr() as u64;
            for reply in replies {
                match self.defect {
                    Defect::Nondeterminism => *reply = Bytes::copy_from_slice(&address.to_le_bytes()),
                    Defect::Snapshot if self.restored => *reply = Bytes::new(),
                    Defect::Snapshot => {}
                }
            }
            Ok(())
        }

        fn restore(&mut self, upto: paxos::Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
            self.restored = true;
            self.ledger.restore(upto, from)
        }
    }

    impl Workload for Defective {
        type Machine = Machine;

        fn machine(&self) -> Machine {
            Machine { ledger: Ledger::default(), defect: self.0, restored: false }
        }

        fn command(&self, random: &mut Random, unique: u64) -> Bytes {
            Checking.command(random, unique)
        }

        fn query(&self, random: &mut Random) -> Bytes {
            Checking.query(random)
        }
    }

    fn found(defect: Defect) -> bool {
        (1..=60).any(|seed| {
            let failure = run(seed, &Options::default(), &Defective(defect)).failure;
            failure.is_some_and(|failure| failure.violation.oracle == "I8")
        })
    }

    #[test]
    fn a_nondeterministic_machine_is_detected() {
        assert!(found(Defect::Nondeterminism));
    }

    #[test]
    #[ignore = "slow"]
    fn a_field_missing_from_snapshots_is_detected() {
        assert!(found(Defect::Snapshot));
    }

    /// A machine with sessions whose snapshots omit the session table.
    struct Forgetful(Sessions<Ledger>);

    impl StateMachine for Forgetful {
        paxos::forward_state_machine!(self.0, except snapshot, restore, digest, freeze_digest);

        fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
            self.0.machine().snapshot()
        }

        fn restore(&mut self, upto: paxos::Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
            let mut ledger = Ledger::default();
            ledger.restore(upto, from)?;
            self.0 = Sessions::new(ledger);
            Ok(())
        }
    }

    struct WithoutTable;

    impl Workload for WithoutTable {
        type Machine = Forgetful;

        fn machine(&self) -> Forgetful {
            Forgetful(Retrying.machine())
        }

        fn command(&self, random: &mut Random, unique: u64) -> Bytes {
            Retrying.command(random, unique)
        }

        fn query(&self, random: &mut Random) -> Bytes {
            Retrying.query(random)
        }

        fn script(&self) -> Option<Box<dyn Script>> {
            Retrying.script()
        }

        fn auditor(&self) -> Option<Box<dyn Auditor>> {
            Retrying.auditor()
        }
    }

    /// With a single replica there is no peer to compare with, so only the workload's `Auditor` can detect
    /// this.
    #[test]
    #[ignore = "slow"]
    fn sessions_missing_from_snapshots_are_detected() {
        let options = Options { nodes: Some(1), ..Options::default() };
        let oracles: Vec<_> = (1..=200)
            .filter_map(|seed| run(seed, &options, &WithoutTable).failure)
            .map(|failure| failure.violation.oracle)
            .collect();
        assert!(oracles.contains(&"I9"), "{oracles:?}");
    }

    #[test]
    #[ignore = "slow"]
    fn shrinking_keeps_only_the_necessary_faults() {
        let workload = Defective(Defect::Snapshot);
        let options = Options {
            nodes: Some(3),
            groups: Some(1),
            clients: Some(2),
            storms: Some(1),
            faults: FaultSet::NONE.with(Fault::SnapshotSwap).with(Fault::Loss),
            ..Options::default()
        };
        let failing = (1..=60).find(|seed| run(*seed, &options, &workload).failure.is_some());
        let shrunk =
            shrink(failing.expect("a run fails"), &options, &workload, 10).expect("the failure reproduces");
        assert_eq!(shrunk.options.faults, FaultSet::NONE.with(Fault::SnapshotSwap));
        let again = run(shrunk.failure.seed, &shrunk.options, &workload);
        assert_eq!(again.failure, Some(shrunk.failure));
        assert!(shrink(1, &options, &Checking, 1).is_none(), "nothing to shrink");
    }
}
