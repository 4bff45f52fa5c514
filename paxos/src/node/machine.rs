//! A group's state machine and its ordered queue of work: applying runs of chosen entries, taking snapshots
//! and restoring them. Violations of the state machine contract are detected here.

use std::{
    any::Any, boxed::Box, cell::OnceCell, collections::VecDeque, format, mem, string::String, sync::Arc,
    vec::Vec,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    caught,
    poison::Guard,
    query::{self, Failure},
    request::Queries,
};
use crate::{
    core::{ChosenEntry, Token},
    persistent::Provenance,
    poison::{Cause, scope},
    recovery,
    snapshot::SnapshotHeader,
    state_machine::{ApplyCommand, Chosen, MachineError, ParallelReader, SnapshotSource, StateMachine},
    types::Slot,
    wire::audit::Round,
};

/// The number of commands at which a run is full. Entries are never split. A large backlog becomes several
/// runs, so that other work can happen between them.
const RUN_COMMANDS: usize = 256;

/// A state machine whose concrete type can be recovered, for [`Group::inspect`](super::Group::inspect).
pub(super) trait AnyMachine: StateMachine + Any {
    /// Whether any of the commands [may be slow](StateMachine::may_be_slow). The loop is compiled for each
    /// machine type, so it costs nothing if the machine uses the default `may_be_slow`.
    fn declares_slow(&self, commands: &[ApplyCommand]) -> bool {
        let any = || commands.iter().any(|command| self.may_be_slow(&command.payload));
        // A panic in a hint must not halt the group, and the command is safe on either thread.
        caught("may_be_slow panicked", any).unwrap_or(true)
    }

    /// The same for [queries](StateMachine::query_may_be_slow).
    fn declares_slow_query(&self, queries: &[Bytes]) -> bool {
        let any = || queries.iter().any(|query| self.query_may_be_slow(query));
        caught("query_may_be_slow panicked", any).unwrap_or(true)
    }
}

impl<M: StateMachine> AnyMachine for M {}

pub(super) struct Machine {
    /// `None` while the machine is lent out for a restore, a run or queries, and permanently after an error.
    inner: Option<Box<dyn AnyMachine>>,
    applied: Slot,
    /// The slot of the last entry that was pushed.
    last_pushed: Slot,
    reader: Reader,
    /// The number of jobs that read the state on other threads without holding the machine itself. A restore
    /// waits for them.
    state_users: usize,
    /// Pending steps, oldest first.
    steps: VecDeque<Step>,
    /// The size of the commands in pending runs.
    waiting_bytes: usize,
    /// An empty run, kept for its allocations.
    spare: Run,
    /// The next run holds a poison command, so no step is taken.
    pub(super) is_paused: bool,
}

/// The machine's [`ParallelReader`].
enum Reader {
    /// The machine has not been asked since it was started or restored.
    Unknown,
    Absent,
    Present(SharedReader),
}

/// A live or frozen [`ParallelReader`].
#[derive(Clone)]
pub(super) struct SharedReader {
    pub(super) inner: Arc<dyn ParallelReader>,
    pub(super) max_views: usize,
}

/// The reader over a frozen copy of one state, made on first use. `None` if the machine cannot make one.
pub(super) type FrozenReader = OnceCell<Option<SharedReader>>;

impl SharedReader {
    /// Calls `open`, and treats a panic as if the machine had no reader.
    fn open(open: impl FnOnce() -> Option<Arc<dyn ParallelReader>>) -> Option<Self> {
        let open = || open().map(|inner| Self { max_views: inner.max_views().max(1), inner });
        caught("opening a reader panicked", open).unwrap_or_else(|why| {
            tracing::error!(why, "queries will not run in parallel");
            None
        })
    }

    fn accepts(&self, queries: &[Bytes]) -> bool {
        caught("accepts panicked", || self.inner.accepts(queries)).unwrap_or(false)
    }
}

/// A unit of work for the machine. Steps run in order.
pub(super) enum Step {
    Apply(Run),
    /// Saves the state as a snapshot with this header.
    Freeze(SnapshotHeader),
    /// Replaces the state with the snapshot at this slot.
    Restore(Slot),
    /// Computes the state's digest for this comparison.
    Digest(Round),
}

/// The memory overhead of a pending command, excluding its payload.
const COMMAND_BYTES: usize = size_of::<ApplyCommand>() + size_of::<Option<Token>>();

/// Chosen entries that are applied together.
#[derive(Default)]
pub(super) struct Run {
    /// After the run the machine has applied all slots up to this one.
    pub(super) upto: Slot,
    pub(super) commands: Vec<ApplyCommand>,
    /// For each command, its proposal's token if it was proposed on this node.
    pub(super) tokens: Vec<Option<Token>>,
    /// One for each command, once it is applied.
    pub(super) replies: Vec<Bytes>,
    /// The machine predicted that the run may be slow, so its duration says nothing about other runs.
    pub(super) is_declared_slow: bool,
    /// The commands that were removed because the group has skipped them.
    skipped: Vec<ApplyCommand>,
    bytes: usize,
}

/// An applied run and the returned machine, or the machine's error.
pub(super) struct Applied {
    pub(super) machine: Result<Box<dyn AnyMachine>, MachineError>,
    pub(super) run: Run,
    pub(super) began: Instant,
}

impl Run {
    pub(super) const fn is_full(&self) -> bool {
        self.commands.len() >= RUN_COMMANDS
    }

    /// Removes and returns the part of the run after slot `upto`.
    pub(super) fn split_after(&mut self, upto: Slot) -> Self {
        let at = self.commands.partition_point(|command| command.slot <= upto);
        let (commands, tokens) = (self.commands.split_off(at), self.tokens.split_off(at));
        let bytes = commands.iter().map(|command| COMMAND_BYTES + command.payload.len()).sum();
        self.bytes -= bytes;
        Self { upto: mem::replace(&mut self.upto, upto), commands, tokens, bytes, ..Self::default() }
    }

    /// Removes the `skipped` commands, and returns the tokens of those that were proposed on this node.
    pub(super) fn skip(&mut self, skipped: Vec<ApplyCommand>) -> Vec<Token> {
        let mut tokens = Vec::new();
        while let Some(at) = self.commands.iter().position(|command| skipped.contains(command)) {
            self.commands.remove(at);
            tokens.extend(self.tokens.remove(at));
        }
        self.skipped = skipped;
        tokens
    }

    /// Applies the run, which `guard` has admitted. A machine that fails is dropped, because it must not be
    /// called again.
    pub(super) fn apply(
        mut self,
        mut machine: Box<dyn AnyMachine>,
        guard: &Arc<Guard>,
        began: Instant,
    ) -> Applied {
        let chosen = Chosen { upto: self.upto, commands: &self.commands };
        let mut apply = || apply_checked(&mut *machine, chosen, &mut self.replies);
        let applied = guard.apply(chosen.commands, || {
            if self.skipped.is_empty() {
                apply()
            } else {
                scope::with_skipped(mem::take(&mut self.skipped), apply)
            }
        });
        let machine = match applied {
            Ok(()) => Ok(machine),
            Err(error) => {
                let _ = caught("dropping the state machine panicked", || drop(machine));
                Err(error)
            }
        };
        Applied { machine, run: self, began }
    }
}

fn apply_checked(
    machine: &mut dyn StateMachine,
    chosen: Chosen<'_>,
    replies: &mut Vec<Bytes>,
) -> Result<(), (Cause, MachineError)> {
    replies.reserve(chosen.commands.len());
    let apply = || machine.apply(chosen, replies).map(|()| machine.applied());
    let applied = caught("apply panicked", apply).map_err(|why| (Cause::Panic, MachineError(why)))?;
    let applied = applied.map_err(|error| (Cause::Error, error))?;
    let (replies, commands, upto) = (replies.len(), chosen.commands.len(), chosen.upto);
    let breach = if replies != commands {
        format!("apply pushed {replies} replies for {commands} commands; it must push exactly one for each")
    } else if applied != upto {
        format!("applied() is {applied} after a run up to slot {upto}; it must be that slot")
    } else {
        return Ok(());
    };
    Err((Cause::Error, MachineError(breach)))
}

impl Machine {
    pub(super) fn new(machine: Box<dyn AnyMachine>) -> Self {
        let mut this = Self {
            applied: machine.applied(),
            inner: Some(machine),
            reader: Reader::Unknown,
            state_users: 0,
            last_pushed: Slot::ZERO,
            steps: VecDeque::new(),
            waiting_bytes: 0,
            spare: Run::default(),
            is_paused: false,
        };
        this.open_reader();
        this
    }

    /// Only meaningful while the machine is not lent out.
    pub(super) fn may_block(&self) -> bool {
        self.inner.as_deref().is_some_and(StateMachine::may_block)
    }

    pub(super) const fn applied(&self) -> Slot {
        self.applied
    }

    /// The slot that the machine will be at after the entries pushed so far.
    pub(super) fn last_queued(&self) -> Slot {
        self.last_pushed.max(self.applied)
    }

    /// Whether the whole machine is at `slot`: it is not lent out, and no part of it is ahead of the log.
    pub(super) fn is_at(&self, slot: Slot) -> bool {
        let inner = self.inner.as_ref();
        self.applied == slot && inner.is_some_and(|machine| machine.reaches() == slot)
    }

    /// Queues a chosen entry, unless the machine has already applied it.
    pub(super) fn push(&mut self, entry: ChosenEntry) {
        if entry.slot <= self.applied {
            return;
        }
        let is_open = |step: &mut Step| matches!(step, Step::Apply(run) if !run.is_full());
        let mut run = match self.steps.pop_back_if(is_open) {
            Some(Step::Apply(run)) => run,
            _ => mem::take(&mut self.spare),
        };
        run.upto = entry.slot;
        self.last_pushed = entry.slot;
        for chosen in entry.commands {
            let bytes = COMMAND_BYTES + chosen.command.payload.len();
            run.bytes += bytes;
            self.waiting_bytes += bytes;
            run.tokens.push(chosen.token);
            run.commands.push(ApplyCommand {
                slot: entry.slot,
                ballot: entry.ballot,
                id: chosen.command.id,
                payload: chosen.command.payload,
            });
        }
        self.steps.push_back(Step::Apply(run));
    }

    /// Queues a step to run after all earlier entries have been applied and answered.
    pub(super) fn push_step(&mut self, step: Step) {
        self.steps.push_back(step);
    }

    /// Whether a step can be taken now.
    pub(super) fn has_step(&self) -> bool {
        !self.steps.is_empty()
            && !self.is_lent()
            && !self.is_paused
            && (self.state_users == 0 || !self.is_restore_next())
    }

    pub(super) fn is_restore_next(&self) -> bool {
        matches!(self.steps.front(), Some(Step::Restore(_)))
    }

    pub(super) fn next_step(&mut self) -> Option<Step> {
        if !self.has_step() {
            return None;
        }
        if self.is_restore_next() {
            self.reader = Reader::Unknown;
        }
        let step = self.steps.pop_front()?;
        if let Step::Apply(run) = &step {
            self.waiting_bytes -= run.bytes;
        }
        Some(step)
    }

    /// Makes `run` the next step again.
    pub(super) fn put_back(&mut self, run: Run) {
        self.waiting_bytes += run.bytes;
        self.steps.push_front(Step::Apply(run));
    }

    pub(super) const fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    pub(super) const fn is_lent(&self) -> bool {
        self.inner.is_none()
    }

    /// Lends the machine out. Steps wait until it is reclaimed.
    pub(super) fn lend(&mut self) -> Option<Box<dyn AnyMachine>> {
        self.inner.take()
    }

    /// Takes the machine back, now at slot `applied`.
    pub(super) fn reclaim(&mut self, machine: Box<dyn AnyMachine>, applied: Slot) {
        self.applied = applied;
        self.inner = Some(machine);
        self.open_reader();
    }

    /// Asks the machine for its reader, unless that is already known or the machine is lent out.
    pub(super) fn open_reader(&mut self) {
        let (Reader::Unknown, Some(machine)) = (&self.reader, &self.inner) else { return };
        self.reader = SharedReader::open(|| machine.reader()).map_or(Reader::Absent, Reader::Present);
    }

    /// The machine's reader, if it accepts these queries.
    pub(super) fn reader_for(&self, queries: &[Bytes]) -> Option<SharedReader> {
        let Reader::Present(reader) = &self.reader else { return None };
        reader.accepts(queries).then(|| reader.clone())
    }

    /// A reader over a copy of the current state, if the machine can make one that accepts these queries.
    /// The copy is made at most once, and kept in `frozen`.
    pub(super) fn frozen_reader_for(&self, queries: &[Bytes], frozen: &FrozenReader) -> Option<SharedReader> {
        let reader = frozen.get_or_init(|| SharedReader::open(|| self.inner.as_ref()?.freeze_reader()));
        reader.as_ref().filter(|reader| reader.accepts(queries)).cloned()
    }

    /// Whether the machine declares one of the queries slow. `false` while it is lent out.
    pub(super) fn declares_slow_query(&self, queries: &[Bytes]) -> bool {
        self.inner.as_ref().is_some_and(|machine| machine.declares_slow_query(queries))
    }

    /// Delays any restore until [`release_state`](Self::release_state) is called.
    pub(super) const fn retain_state(&mut self) {
        self.state_users += 1;
    }

    pub(super) const fn release_state(&mut self) {
        self.state_users -= 1;
    }

    /// Freezes the state. An error or a panic means that the machine cannot provide a snapshot.
    pub(super) fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, String> {
        let machine = self.inner.as_ref().ok_or("it is being restored")?;
        caught("snapshot panicked", || machine.snapshot())?.map_err(|error| error.0)
    }

    /// See [`Persistent::checkpoint_bytes`](crate::Persistent::checkpoint_bytes).
    pub(super) fn checkpoint_bytes(&mut self) -> u64 {
        let bytes = || Some(self.inner.as_deref_mut()?.persistent()?.checkpoint_bytes());
        caught("checkpoint_bytes panicked", bytes).ok().flatten().unwrap_or_default()
    }

    /// See [`StateMachine::health`]. A machine that is lent out counts as healthy until it returns.
    pub(super) fn health(&self) -> Result<(), MachineError> {
        let Some(machine) = &self.inner else { return Ok(()) };
        caught("health panicked", || machine.health()).map_err(MachineError)?
    }

    /// Starts a checkpoint of a persistent machine.
    pub(super) fn checkpoint(&mut self, own: Provenance) -> Result<Box<dyn SnapshotSource>, String> {
        let machine = self.inner.as_deref_mut().ok_or("it is being restored")?;
        caught("checkpoint panicked", || recovery::checkpoint(machine, own))?.map_err(|error| error.0)
    }

    /// Keeps a finished run's allocations for reuse.
    pub(super) fn recycle(&mut self, mut run: Run) {
        run.commands.clear();
        run.tokens.clear();
        run.replies.clear();
        self.spare = Run { bytes: 0, ..run };
    }

    /// Executes queries on this thread and appends their answers. `None` if the machine is lent out.
    pub(super) fn query_inline(
        &self,
        queries: &Queries,
        answers: &mut Vec<Bytes>,
    ) -> Option<Result<(), Failure>> {
        let machine = self.inner.as_deref()?;
        Some(match queries.inspection() {
            Some(inspection) => inspection.run(machine),
            None => query::on_machine(machine, queries.all(), queries.max_answer_bytes(), answers),
        })
    }

    /// The machine's digest. `None` if it has none, is lent out, or has pending steps.
    pub(super) fn digest(&self) -> Option<u64> {
        if !self.steps.is_empty() {
            return None;
        }
        let machine = self.inner.as_ref()?;
        caught("digest panicked", || machine.digest()).ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::{string::ToString, vec};

    use super::*;
    use crate::{
        core::{ChosenCommand, Command},
        router::{MachineId, Router},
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
        let (queries, mut answers) = (Queries::One(query.into(), tokio::sync::oneshot::channel().0), vec![]);
        machine.query_inline(&queries, &mut answers).unwrap().map(|()| answers.remove(0))
    }

    /// Applies the next run and returns each token with its reply.
    fn apply_next(machine: &mut Machine) -> Result<Vec<(Option<Token>, Bytes)>, MachineError> {
        let Some(Step::Apply(run)) = machine.next_step() else {
            panic!("expected a pending run");
        };
        let guard = Arc::new(Guard::open(None, Default::default(), Slot::ZERO, Slot::ZERO).unwrap());
        let Applied { machine: back, run, .. } = run.apply(machine.lend().unwrap(), &guard, Instant::now());
        machine.reclaim(back?, run.upto);
        let answers = run.tokens.iter().copied().zip(run.replies.iter().cloned()).collect();
        machine.recycle(run);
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
        assert_eq!(machine.waiting_bytes(), 600 * (5 + COMMAND_BYTES));
        let mut runs = Vec::new();
        while machine.has_step() {
            runs.push(apply_next(&mut machine).unwrap().len());
        }
        assert_eq!(runs, [256, 256, 88]);
        assert_eq!((machine.applied(), machine.waiting_bytes()), (Slot(600), 0));
    }

    #[test]
    fn empty_commands_count_towards_the_waiting_bytes() {
        let mut machine = machine(0);
        for slot in 1..=600 {
            machine.push(entry(slot, ""));
        }
        assert_eq!(machine.waiting_bytes(), 600 * COMMAND_BYTES);
        while machine.has_step() {
            apply_next(&mut machine).unwrap();
        }
        assert_eq!(machine.waiting_bytes(), 0);
    }

    #[test]
    fn the_machine_is_frozen_at_the_requested_slot() {
        let mut machine = machine(0);
        machine.push(entry(1, "a"));
        machine.push_step(Step::Freeze(SnapshotHeader { upto: Slot(1), ..SnapshotHeader::default() }));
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
