//! A group's state machine, and who may use it when.
//!
//! A state machine is in one of seven states:
//!
//! | state | the machine | reads | the next run, snapshot or digest |
//! |---|---|---|---|
//! | distrusted | has a database from another log | fail | waits for a peer's snapshot |
//! | broken | has hit damage in a run | fail | is dropped; only a restore starts |
//! | idle | is available | run | starts |
//! | yielding | is back from a batch of reads | run, but a second batch waits for the next step | starts |
//! | lent | is in a job | wait, unless a parallel reader accepts them | waits |
//! | draining | is due for a restore, but jobs still read its state | run, except on a parallel reader | waits |
//! | restoring | is in a job that replaces its state | wait | waits |

use std::{boxed::Box, cell::OnceCell, mem};

use bytes::Bytes;

use super::{
    any_machine::AnyMachine,
    query::Failure,
    read_queue::SharedReader,
    steps::{Step, Steps},
};
use crate::{
    core::ChosenEntry,
    state_machine::{MachineError, QueryError, interpreter::Interpreter, packing::Packing},
    support::unwind::caught,
    types::{Slot, Time},
};

pub(super) struct Machine {
    lifecycle: Lifecycle,
    applied: Slot,
    reader: Reader,
    packing: Packing,
    pub(super) steps: Steps,
    /// As of the last run or restore.
    interpreter: Option<Box<Interpreter>>,
}

/// Where the machine is, and what it may do.
enum Lifecycle {
    /// Its database was written from another log. It is not called until a snapshot replaces its state.
    Distrusted(Box<dyn AnyMachine>),
    /// It has hit this damage in a run. It is likewise not called until it is restored.
    Broken(Box<dyn AnyMachine>, MachineError),
    /// It can take a step or answer reads.
    Idle(Box<dyn AnyMachine>),
    /// Like `Idle`, but a batch of serial reads had it last, so a pending step goes before another batch.
    Yielding(Box<dyn AnyMachine>),
    /// The next step is a restore, which waits for the jobs that read the state. It still answers reads.
    Draining(Box<dyn AnyMachine>),
    /// It is applying a run, or a job reads it. If it fails, it never returns.
    Lent,
    /// A job is replacing its state with the snapshot at `upto`.
    Restoring { upto: Slot, since: Time },
}

/// The machine's [`ParallelReader`](crate::ParallelReader).
enum Reader {
    /// The machine has not been asked since it was started or restored.
    Unknown,
    Absent,
    Present(SharedReader),
}

/// The reader over a frozen copy of one state, made on first use. `None` if the machine cannot make one.
pub(super) type FrozenReader = OnceCell<Option<SharedReader>>;

impl Machine {
    pub(super) fn new(machine: Box<dyn AnyMachine>) -> Self {
        let mut this = Self::starting(machine.packing(), Lifecycle::Lent);
        let applied = machine.applied();
        this.reclaim(machine, applied);
        this
    }

    /// A machine that counts as empty until it has been restored.
    pub(super) fn distrusted(machine: Box<dyn AnyMachine>) -> Self {
        Self::starting(machine.packing(), Lifecycle::Distrusted(machine))
    }

    fn starting(packing: Packing, lifecycle: Lifecycle) -> Self {
        Self {
            lifecycle,
            applied: Slot::ZERO,
            reader: Reader::Unknown,
            packing,
            steps: Steps::default(),
            interpreter: None,
        }
    }

    pub(super) const fn applied(&self) -> Slot {
        self.applied
    }

    pub(super) fn interpreter(&self) -> Option<&Interpreter> {
        self.interpreter.as_deref()
    }

    pub(super) fn is_on_standby(&self) -> bool {
        self.interpreter().is_some_and(|own| own.unconfirmed_after().is_some())
    }

    pub(super) fn refresh_interpreter(&mut self) {
        self.interpreter =
            self.get_mut().and_then(|machine| machine.persistent()?.interpreter().map(Box::new));
    }

    /// The slot that the machine will be at after the entries pushed so far.
    pub(super) fn last_queued(&self) -> Slot {
        self.steps.last_entry().max(self.applied)
    }

    /// The machine, if it may be called now.
    pub(super) fn get(&self) -> Option<&dyn AnyMachine> {
        match &self.lifecycle {
            Lifecycle::Idle(machine) | Lifecycle::Yielding(machine) | Lifecycle::Draining(machine) => {
                Some(&**machine)
            }
            Lifecycle::Distrusted(_)
            | Lifecycle::Broken(..)
            | Lifecycle::Lent
            | Lifecycle::Restoring { .. } => None,
        }
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut dyn AnyMachine> {
        match &mut self.lifecycle {
            Lifecycle::Idle(machine) | Lifecycle::Yielding(machine) | Lifecycle::Draining(machine) => {
                Some(&mut **machine)
            }
            Lifecycle::Distrusted(_)
            | Lifecycle::Broken(..)
            | Lifecycle::Lent
            | Lifecycle::Restoring { .. } => None,
        }
    }

    /// Whether the whole machine is at `slot`: it may be called, and no part of it is ahead of the log.
    pub(super) fn is_at(&self, slot: Slot) -> bool {
        self.applied == slot && self.get().is_some_and(|machine| machine.reaches() == slot)
    }

    /// The slot of the part that is furthest ahead. While the machine may not be called, that is the applied slot.
    pub(super) fn reaches(&self) -> Slot {
        self.get().map_or(self.applied, |machine| machine.reaches().max(self.applied))
    }

    /// The slot of the snapshot that is being restored, and when the restore started.
    pub(super) const fn restoring(&self) -> Option<(Slot, Time)> {
        if let Lifecycle::Restoring { upto, since } = self.lifecycle { Some((upto, since)) } else { None }
    }

    pub(super) fn awaits_restore(&self) -> bool {
        self.restoring().is_some() || self.steps.has_restore()
    }

    pub(super) const fn is_broken(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Broken(..))
    }

    /// Fails a read that would otherwise wait for a distrusted or broken machine.
    pub(super) fn check_trusted(&self) -> Result<(), Failure> {
        if let Lifecycle::Broken(_, damage) = &self.lifecycle {
            return Err(Failure::Error(damage.clone().into()));
        }
        let Lifecycle::Distrusted(_) = self.lifecycle else { return Ok(()) };
        let why = "the database was written from another log, and awaits a snapshot from a peer";
        Err(Failure::Error(QueryError::internal(why)))
    }

    /// Queues a chosen entry, unless the machine has already applied it.
    pub(super) fn push(&mut self, entry: ChosenEntry) {
        if entry.slot > self.applied {
            self.steps.push_entry(entry, self.packing);
        }
    }

    /// Whether a step can be taken now.
    pub(super) fn has_step(&self) -> bool {
        !self.steps.is_empty()
            && !self.steps.is_paused
            && matches!(
                self.lifecycle,
                Lifecycle::Idle(_)
                    | Lifecycle::Yielding(_)
                    | Lifecycle::Distrusted(_)
                    | Lifecycle::Broken(..)
            )
    }

    pub(super) fn next_step(&mut self) -> Option<Step> {
        if !self.has_step() {
            return None;
        }
        if let Lifecycle::Yielding(_) = self.lifecycle {
            self.change(Lifecycle::Idle);
        }
        self.steps.pop()
    }

    /// Whether the machine must be given no further entries for now.
    pub(super) fn is_blocked(&self, max_waiting_bytes: usize) -> bool {
        self.restoring().is_some()
            || self.steps.is_paused
            || self.is_broken()
            || (self.steps.waiting_bytes() > max_waiting_bytes && !self.has_step())
    }

    /// Postpones the restore of the snapshot at `upto` until [`end_draining`](Self::end_draining).
    pub(super) fn drain(&mut self, upto: Slot) {
        self.steps.put_back(Step::Restore(upto));
        self.change(Lifecycle::Draining);
    }

    pub(super) fn end_draining(&mut self) {
        if let Lifecycle::Draining(_) = self.lifecycle {
            self.change(Lifecycle::Idle);
        }
    }

    /// Moves between the states in which the machine may be called.
    fn change(&mut self, to: fn(Box<dyn AnyMachine>) -> Lifecycle) {
        if let Some(machine) = self.lend() {
            self.lifecycle = to(machine);
        }
    }

    /// Lends the machine out, if it may be called now. Steps wait until it is reclaimed.
    pub(super) fn lend(&mut self) -> Option<Box<dyn AnyMachine>> {
        match mem::replace(&mut self.lifecycle, Lifecycle::Lent) {
            Lifecycle::Idle(machine) | Lifecycle::Yielding(machine) | Lifecycle::Draining(machine) => {
                Some(machine)
            }
            unavailable => {
                self.lifecycle = unavailable;
                None
            }
        }
    }

    /// Lends the machine out for a batch of serial reads, unless a step must go first.
    pub(super) fn lend_for_reads(&mut self) -> Option<Box<dyn AnyMachine>> {
        let yields = matches!(self.lifecycle, Lifecycle::Yielding(_)) && self.has_step();
        if yields { None } else { self.lend() }
    }

    /// Drops the reader, and lends the machine out to be restored. `None` if it has already applied `upto`.
    pub(super) fn lend_for_restore(&mut self, upto: Slot, now: Time) -> Option<Box<dyn AnyMachine>> {
        match mem::replace(&mut self.lifecycle, Lifecycle::Restoring { upto, since: now }) {
            Lifecycle::Idle(machine) | Lifecycle::Distrusted(machine) | Lifecycle::Broken(machine, _)
                if self.applied < upto =>
            {
                self.reader = Reader::Unknown;
                Some(machine)
            }
            unchanged => {
                self.lifecycle = unchanged;
                None
            }
        }
    }

    /// Takes the machine back, now at slot `applied`.
    pub(super) fn reclaim(&mut self, machine: Box<dyn AnyMachine>, applied: Slot) {
        if let Reader::Unknown = self.reader {
            self.reader = SharedReader::open(|| machine.reader()).map_or(Reader::Absent, Reader::Present);
        }
        self.applied = applied;
        self.lifecycle = Lifecycle::Idle(machine);
    }

    pub(super) fn reclaim_broken(&mut self, machine: Box<dyn AnyMachine>, damage: MachineError) {
        self.lifecycle = Lifecycle::Broken(machine, damage);
    }

    pub(super) fn reclaim_from_reads(&mut self, machine: Box<dyn AnyMachine>) {
        self.lifecycle = Lifecycle::Yielding(machine);
    }

    /// The machine's reader, if it accepts these queries.
    pub(super) fn reader_for(&self, queries: &[Bytes]) -> Option<SharedReader> {
        let Reader::Present(reader) = &self.reader else { return None };
        reader.accepts(queries).then(|| reader.clone())
    }

    /// A reader over a copy of the current state, if the machine can make one that accepts these queries.
    /// The copy is made at most once, and kept in `frozen`.
    pub(super) fn frozen_reader_for(&self, queries: &[Bytes], frozen: &FrozenReader) -> Option<SharedReader> {
        let reader = frozen.get_or_init(|| SharedReader::open(|| self.get()?.freeze_reader()));
        reader.as_ref().filter(|reader| reader.accepts(queries)).cloned()
    }

    /// The machine, if it may be called now, and these queries belong neither to a reader nor into a job.
    #[inline]
    pub(super) fn for_short(&self, queries: &[Bytes]) -> Option<&dyn AnyMachine> {
        self.get()
            .filter(|machine| self.reader_for(queries).is_none() && !machine.declares_slow_query(queries))
    }

    /// Whether the machine declares one of the queries slow. `false` while it is lent out.
    pub(super) fn declares_slow_query(&self, queries: &[Bytes]) -> bool {
        self.get().is_some_and(|machine| machine.declares_slow_query(queries))
    }

    /// See [`StateMachine::health`](crate::StateMachine::health). A machine that is lent out counts as healthy
    /// until it returns.
    pub(super) fn health(&self) -> Result<(), MachineError> {
        if let Lifecycle::Broken(_, damage) = &self.lifecycle {
            return Err(damage.clone());
        }
        let Some(machine) = self.get() else { return Ok(()) };
        caught("health panicked", || machine.health()).map_err(MachineError::new)?
    }

    /// The machine's digest. `None` if it has none, is lent out, or has pending steps.
    pub(super) fn digest(&self) -> Option<u64> {
        let machine = self.get().filter(|_| self.steps.is_empty())?;
        caught("digest panicked", || machine.digest()).ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::{format, string::ToString, sync::Arc, vec, vec::Vec};

    use super::*;
    use crate::{
        core::{ChosenCommand, Command, Token},
        host::{
            metadata::GroupMetadata,
            poison::Guard,
            query::Query,
            run::{Applied, COMMAND_BYTES},
        },
        router::{MachineId, Router},
        snapshot::SnapshotHeader,
        state_machine::{Chosen, SnapshotSource, StateMachine},
        types::{Ballot, ProposalId},
    };

    /// Echoes commands, except for those that make it misbehave.
    struct Echo {
        applied: Slot,
        runs: Vec<usize>,
    }

    impl StateMachine for Echo {
        fn applied(&self) -> Slot {
            self.applied
        }

        fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
            self.runs.push(chosen.commands.len());
            self.applied = chosen.upto;
            for command in chosen.commands {
                match &*command.payload {
                    b"panic" => panic!("asked to"),
                    b"fail" => return Err(MachineError::new("asked to")),
                    b"stall" => self.applied = command.slot.previous(),
                    _ => {}
                }
                if &*command.payload != b"mute" {
                    replies.push(command.payload.clone());
                }
            }
            Ok(())
        }

        fn query(&self, query: Bytes) -> Bytes {
            assert_ne!(&*query, b"panic");
            Bytes::from(format!("{:?}", self.runs))
        }

        fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
            Err(MachineError::new("none"))
        }

        fn restore(&mut self, _: Slot, _: &mut dyn std::io::Read) -> Result<(), MachineError> {
            Err(MachineError::new("none"))
        }
    }

    fn machine(applied: u64) -> Machine {
        Machine::new(Box::new(Echo { applied: Slot(applied), runs: Vec::new() }))
    }

    fn entry(slot: u64, payload: &'static str) -> ChosenEntry {
        let command = Command { id: ProposalId::default(), payload: Bytes::from_static(payload.as_bytes()) };
        ChosenEntry {
            slot: Slot(slot),
            ballot: Ballot::ZERO,
            commands: vec![ChosenCommand { command, token: Some(Token(slot)) }],
        }
    }

    fn ask(machine: &Machine, query: &'static str) -> Result<Bytes, Failure> {
        let mut answers = vec![];
        Query::One(query.into()).run(machine.get().unwrap(), &mut answers).map(|()| answers.remove(0))
    }

    /// Applies the next run and returns each token with its reply.
    fn apply_next(machine: &mut Machine) -> Result<Vec<(Option<Token>, Bytes)>, MachineError> {
        let Some(Step::Apply(run)) = machine.next_step() else {
            panic!("expected a pending run");
        };
        let metadata = GroupMetadata::new(None, crate::GroupId(0));
        let guard = Arc::new(
            Guard::open(
                metadata,
                Arc::new(crate::host::Health::new(crate::NodeId(0), crate::GroupId(0))),
                Slot::ZERO,
                Slot::ZERO,
                0,
                Packing::NONE,
            )
            .unwrap(),
        );
        let Applied { machine: back, run, .. } = run.apply(machine.lend().unwrap(), &guard, Time::default());
        machine.reclaim(back?, run.upto);
        let answers = run.tokens.iter().copied().zip(run.replies.iter().cloned()).collect();
        machine.steps.recycle(run);
        Ok(answers)
    }

    #[test]
    fn queued_entries_form_one_run_and_each_command_is_answered() {
        let mut machine = machine(0);
        machine.push(entry(1, "a"));
        machine.push(ChosenEntry { commands: Vec::new(), ..entry(2, "") });
        machine.push(entry(3, "b"));
        let answers = apply_next(&mut machine).unwrap();
        assert_eq!(answers, [(Some(Token(1)), Bytes::from("a")), (Some(Token(3)), Bytes::from("b"))]);
        assert_eq!((machine.applied(), machine.has_step()), (Slot(3), false));
        assert_eq!(ask(&machine, "").unwrap(), "[2]");
    }

    #[test]
    fn a_large_backlog_is_applied_in_several_runs() {
        let mut machine = machine(0);
        for slot in 1..=600 {
            machine.push(entry(slot, "12345"));
        }
        assert_eq!(machine.steps.waiting_bytes(), 600 * (5 + COMMAND_BYTES));
        let mut runs = Vec::new();
        while machine.has_step() {
            runs.push(apply_next(&mut machine).unwrap().len());
        }
        assert_eq!(runs, [256, 256, 88]);
        assert_eq!((machine.applied(), machine.steps.waiting_bytes()), (Slot(600), 0));
    }

    #[test]
    fn empty_commands_count_towards_the_waiting_bytes() {
        let mut machine = machine(0);
        for slot in 1..=600 {
            machine.push(entry(slot, ""));
        }
        assert_eq!(machine.steps.waiting_bytes(), 600 * COMMAND_BYTES);
        while machine.has_step() {
            apply_next(&mut machine).unwrap();
        }
        assert_eq!(machine.steps.waiting_bytes(), 0);
    }

    #[test]
    fn the_machine_is_frozen_at_the_requested_slot() {
        let mut machine = machine(0);
        machine.push(entry(1, "a"));
        machine.steps.push(Step::Freeze(SnapshotHeader { upto: Slot(1), ..SnapshotHeader::default() }));
        machine.push(entry(2, "b"));
        assert_eq!(apply_next(&mut machine).unwrap().len(), 1);
        assert!(matches!(machine.next_step(), Some(Step::Freeze(header)) if machine.is_at(header.upto)));
        assert_eq!(apply_next(&mut machine).unwrap().len(), 1);
    }

    #[test]
    fn entries_that_the_machine_has_already_applied_are_skipped() {
        let mut machine = machine(2);
        machine.push(entry(1, "a"));
        machine.push(entry(2, "b"));
        assert!(!machine.has_step());
        machine.push(entry(3, "c"));
        let answers = apply_next(&mut machine).unwrap();
        assert_eq!(answers, [(Some(Token(3)), Bytes::from("c"))]);
    }

    #[test]
    fn a_machine_is_at_a_slot_when_all_of_its_parts_are() {
        let part = |applied| Echo { applied: Slot(applied), runs: Vec::new() };
        let router = Router::new().machine(MachineId(1), part(2)).machine(MachineId(2), part(0));
        let mut machine = Machine::new(Box::new(router));
        assert!(!machine.is_at(Slot(0)) && !machine.is_at(Slot(2)));
        machine.push(entry(2, ""));
        apply_next(&mut machine).unwrap();
        assert!(machine.is_at(Slot(2)));
    }

    #[test]
    fn a_pending_step_goes_before_a_second_batch_of_reads() {
        let mut machine = machine(0);
        machine.push(entry(1, "a"));
        let lent = machine.lend_for_reads().unwrap();
        machine.reclaim_from_reads(lent);
        assert!(machine.lend_for_reads().is_none());
        apply_next(&mut machine).unwrap();
        assert!(machine.lend_for_reads().is_some());
    }

    #[test]
    fn a_draining_machine_answers_reads_but_takes_no_step() {
        let mut machine = machine(0);
        machine.drain(Slot(5));
        assert!(!machine.has_step() && ask(&machine, "").is_ok());
        machine.end_draining();
        assert!(matches!(machine.next_step(), Some(Step::Restore(Slot(5)))));
    }

    #[test]
    fn a_distrusted_machine_is_lent_only_for_a_restore_whatever_its_slot() {
        let mut machine = Machine::distrusted(Box::new(Echo { applied: Slot(9), runs: Vec::new() }));
        assert!(machine.check_trusted().is_err() && machine.get().is_none() && machine.lend().is_none());
        let lent = machine.lend_for_restore(Slot(9), Time::default()).unwrap();
        assert!(machine.is_blocked(usize::MAX));
        machine.reclaim(lent, Slot(9));
        assert!(machine.check_trusted().is_ok() && machine.is_at(Slot(9)));
    }

    #[test]
    fn contract_violations_by_the_machine_are_detected() {
        for (command, finding) in [
            ("panic", "apply panicked: asked to"),
            ("fail", "asked to"),
            ("mute", "pushed 0 replies for 1 commands"),
            ("stall", "applied() is 0 after a run up to slot 1"),
        ] {
            let mut machine = machine(0);
            machine.push(entry(1, command));
            let error = apply_next(&mut machine).unwrap_err().to_string();
            assert!(error.contains(finding), "{command}: {error}");
        }
    }

    #[test]
    fn a_panicking_query_does_not_affect_later_queries() {
        let machine = machine(0);
        assert!(matches!(ask(&machine, "panic"), Err(Failure::Panic(why)) if why.contains("query panicked")));
        assert_eq!(ask(&machine, "").unwrap(), "[]");
    }
}
