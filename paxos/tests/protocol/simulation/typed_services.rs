//! The simulator never blames a correct service, whatever its commands and its state look like.

use std::{
    collections::{BTreeMap, VecDeque},
    time::SystemTime,
};

use paxos::{
    service,
    testing::{
        sim::{Fault, FaultSet, MachineEvent, OfTyped, Options, Random, TypedWorkload, Workload, run},
        state_machine::check,
    },
    typed::{Typed, TypedStateMachine, encode_command, encode_query},
};
use serde::{Deserialize, Serialize};

use super::{passing_runs, short_runs};

#[derive(Clone, Default, Serialize, Deserialize)]
struct JobQueue {
    waiting: VecDeque<String>,
    taken: u64,
}

/// The last encoded byte of `Pop` and `Clear` is part of the variant's name, so altering that byte makes them
/// undecodable.
#[derive(Debug, Serialize, Deserialize)]
enum JobCommand {
    Push(String),
    Pop,
    Clear,
}

impl TypedStateMachine for JobQueue {
    type Command = JobCommand;
    type Reply = Option<String>;
    type Query = ();
    type Answer = (usize, u64);

    fn apply(&mut self, command: JobCommand) -> Option<String> {
        match command {
            JobCommand::Push(job) => self.waiting.push_back(job),
            JobCommand::Pop => return self.waiting.pop_front().inspect(|_| self.taken += 1),
            JobCommand::Clear => self.waiting.clear(),
        }
        None
    }

    fn query(&self, (): ()) -> (usize, u64) {
        (self.waiting.len(), self.taken)
    }
}

/// Clients of the job queue. Each job is padded to the length that `job_bytes` draws.
struct Jobs {
    job_bytes: fn(&mut Random) -> usize,
}

impl TypedWorkload for Jobs {
    type Service = JobQueue;

    fn service(&self) -> JobQueue {
        JobQueue::default()
    }

    fn command(&self, random: &mut Random, unique: u64) -> JobCommand {
        match random.below(20) {
            0 => JobCommand::Clear,
            1..8 => JobCommand::Pop,
            _ => JobCommand::Push(format!("{unique}{}", "-".repeat((self.job_bytes)(random)))),
        }
    }

    fn query(&self, _: &mut Random) {}
}

/// Seats at a venue. `apply` relies on its clients to name only seats that exist.
#[derive(Clone, Serialize, Deserialize)]
struct Venue {
    holders: BTreeMap<u8, Option<u64>>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Booking {
    Reserve { customer: u64, seat: u8 },
    Release { seat: u8 },
}

const SEATS: [u8; 4] = [0, 2, 4, 6];

impl TypedStateMachine for Venue {
    type Command = Booking;
    type Reply = Option<u64>;
    type Query = u8;
    type Answer = Option<u64>;

    fn apply(&mut self, booking: Booking) -> Option<u64> {
        let (Booking::Reserve { seat, .. } | Booking::Release { seat }) = booking;
        let holder = self.holders.get_mut(&seat).expect("clients name only seats that exist");
        match booking {
            Booking::Reserve { customer, .. } => Some(*holder.get_or_insert(customer)),
            Booking::Release { .. } => holder.take(),
        }
    }

    fn query(&self, seat: u8) -> Option<u64> {
        self.holders[&seat]
    }
}

/// Clients of a venue that has these seats.
struct Bookings(&'static [u8]);

impl TypedWorkload for Bookings {
    type Service = Venue;

    fn service(&self) -> Venue {
        Venue { holders: self.0.iter().map(|seat| (*seat, None)).collect() }
    }

    fn command(&self, random: &mut Random, customer: u64) -> Booking {
        let seat = random.pick(&SEATS);
        if random.chance(600) { Booking::Reserve { customer, seat } } else { Booking::Release { seat } }
    }

    fn query(&self, random: &mut Random) -> u8 {
        random.pick(self.0)
    }
}

/// Runs seeds, which must all pass, until a machine has halted on an altered entry.
fn passes_until_it_halts(options: &Options, workload: &impl Workload) {
    let halts = |seed| {
        let report = run(seed, options, workload);
        assert!(report.failure.is_none(), "{}", report.failure.unwrap());
        report.coverage.count_machine(MachineEvent::HaltedOnAlteredEntry) > 0
    };
    assert!((1..=500).any(halts));
}

#[test]
#[ignore = "slow"]
fn a_service_that_cannot_decode_an_altered_command_is_not_blamed() {
    let jobs = OfTyped(Jobs { job_bytes: |_| 0 });
    passes_until_it_halts(&Options::default(), &jobs);
    passing_runs(30, &short_runs(), &jobs);
}

#[test]
#[ignore = "slow"]
fn a_service_that_panics_on_an_altered_command_is_not_blamed() {
    passes_until_it_halts(&short_runs(), &OfTyped(Bookings(&SEATS)));
}

#[test]
fn a_service_that_panics_on_a_command_of_its_own_clients_is_blamed() {
    let report = run(1, &Options::default(), &OfTyped(Bookings(&[0, 2])));
    let violation = report.failure.expect("seats 4 and 6 do not exist").violation;
    assert_eq!(violation.oracle, "panic");
    assert!(violation.detail.contains("only seats that exist"), "{}", violation.detail);
}

#[test]
#[ignore = "slow"]
fn large_commands_and_large_snapshots_do_not_fail_the_liveness_checks() {
    let faults = FaultSet::NONE.with(Fault::Snapshots).with(Fault::Absence).with(Fault::Crash);
    let options = Options { nodes: Some(3), groups: Some(1), faults, ..Options::default() };
    passing_runs(2, &options, &OfTyped(Jobs { job_bytes: |_| 5_000 }));
}

#[test]
#[ignore = "slow"]
fn an_occasional_oversized_command_does_not_fail_the_liveness_checks() {
    let jobs = Jobs { job_bytes: |random| if random.chance(20) { 3_000 } else { 0 } };
    passing_runs(4, &Options { faults: FaultSet::NONE, ..short_runs() }, &OfTyped(jobs));
}

/// Its state is the time of its last command, and a hash of all seeds.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Dice(Option<SystemTime>, u64);

impl TypedStateMachine for Dice {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: u64) -> u64 {
        assert!(self.0.replace(service::now()) <= self.0);
        self.1 = self.1.rotate_left(1) ^ service::seed();
        self.1
    }

    fn query(&self, (): ()) -> u64 {
        self.1
    }
}

impl TypedWorkload for Dice {
    type Service = Self;

    fn service(&self) -> Self {
        Self::default()
    }

    fn command(&self, _: &mut Random, unique: u64) -> u64 {
        unique
    }

    fn query(&self, _: &mut Random) {}
}

#[test]
#[ignore = "slow"]
fn a_service_may_use_the_time_and_the_seed_of_its_commands() {
    let commands: Vec<_> = (0..50_u64).map(|unique| encode_command(&unique).unwrap()).collect();
    check(|| Typed::new(Dice::default()), &commands, &[encode_query(&()).unwrap()]).unwrap();
    passing_runs(4, &short_runs(), &OfTyped(Dice::default()));
}
