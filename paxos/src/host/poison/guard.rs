//! Stands between a group's chosen commands and its state machine.
//!
//! To notice that the process died in `apply`, the node has to write a record before the call. That would
//! cost every run two writes, so the guard narrows the failure over several starts instead. A poison command
//! is replayed after each of them:
//!
//! 1. For some slots after every restart, it records each run.
//! 2. In a run that has failed, it applies one entry at a time and records each command.
//! 3. After a second failure there, it pauses before the entry.
//!
//! A panic, an error or a stall is recorded when it happens, which saves the first step. So does a run that
//! the machine declares slow, for which two writes are cheap.
//!
//! These records are also the evidence that a command was never acknowledged. An incarnation that ends without
//! one may have applied anything that was chosen by then.

use std::{
    collections::BTreeSet,
    format, mem,
    string::{String, ToString},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use tokio::sync::watch;

use super::{
    gate::Gate,
    report::{Poison, PoisonState},
};
use crate::{
    alarm::AlarmKind,
    host::{
        condition::Condition,
        health::{self, Health},
        metadata::GroupMetadata,
        store,
    },
    planted::{self, Bug},
    recovery::poison::{self, Attempt, Cause, Progress, Skip, Skips, scope},
    snapshot::{Metadata, SnapshotError},
    state_machine::{ApplyCommand, FaultKind, MachineError, packing::Packing},
    support::unwind::lock,
    types::{GroupId, Incarnation, NodeId, ProposalId, Slot},
    wire::skip::{Request, Vote},
};

/// Runs are recorded up to this many slots beyond the stored log, since a replica may have applied a command
/// that it had not stored yet.
const RECORDED_SLOTS: u64 = 4_096;

/// A run that takes this long raises an alarm.
const STALL: Duration = Duration::from_secs(10);

/// The length of a pause after repeated errors, which unlike crashes often have a local, temporary cause.
const PAUSE_AFTER_ERRORS: Duration = Duration::from_secs(30);

/// What to do with the next run.
pub(crate) enum Admission {
    /// Apply it without these commands.
    Apply { skipped: Vec<ApplyCommand> },
    /// Submit the part up to this slot as a run of its own.
    Split(Slot),
    /// Submit it again with its packs unpacked.
    Unpack,
    /// Wait for a decision, or at most for `limit`.
    Pause { limit: Option<Duration>, why: String },
}

pub(crate) struct Guard {
    pub(crate) gate: Gate,
    pub(crate) health: Arc<Health>,
    pub(crate) packing: Packing,
    group: GroupId,
    node: NodeId,
    metadata: Arc<GroupMetadata>,
    boot: u32,
    recorded_upto: Slot,
    /// Never locked during I/O.
    state: Mutex<State>,
    /// The slot, node, incarnation and sequence number of the executing command. Slot 0 means none.
    executing: [AtomicU64; 4],
    /// Whether the current run records each command.
    records_commands: AtomicBool,
    /// Whether the stored progress may claim to be exact, so that the next run must be recorded.
    is_stored_exact: AtomicBool,
    poison: watch::Sender<Option<Poison>>,
}

struct State {
    progress: Progress,
    /// `progress.applied` as of the last write.
    stored_applied: Slot,
    skips: Skips,
    /// The highest slot whose commands are part of the machine's state.
    reached: Slot,
    /// The run that is being applied, and for how long the watchdog has seen it.
    running: Option<(Attempt, Duration)>,
    /// The run that has failed, until a restore repairs the machine.
    hit_damage: Option<(Attempt, Vec<ApplyCommand>)>,
    /// The machine pauses before this repeated failure.
    pause_at: Option<Attempt>,
    /// A witness applies no command, so it agrees to every skip.
    is_witness: bool,
}

impl State {
    /// Whether the command is, or may soon be, part of the machine's state.
    fn objection(&self, skip: Skip) -> Option<Vote> {
        if self.is_witness || self.skips.decided.contains(&skip) {
            None
        } else if skip.slot <= self.reached {
            Some(Vote::Applied)
        } else {
            self.running.filter(|(run, _)| skip.slot <= run.last).map(|_| Vote::Applying)
        }
    }
}

impl Guard {
    /// Reads the group's records, which may block. `reached` is the machine's slot, and `stored` the last slot
    /// in the log. `boot` changes when the operating system restarts.
    pub(crate) fn open(
        metadata: Arc<GroupMetadata>,
        health: Arc<Health>,
        reached: Slot,
        stored: Slot,
        boot: u32,
        packing: Packing,
    ) -> Result<Self, SnapshotError> {
        let group = metadata.group;
        let node = health.node;
        let store = metadata.lock().store();
        let (mut progress, skips) =
            store.as_deref().map(|store| poison::load(store, group)).transpose()?.unwrap_or_default();
        let stored_applied = progress.applied;
        if let Some(attempt) = progress.count_failure() {
            let cause = attempt.cause;
            let failures = progress.failures;
            tracing::error!(%group, %node, failures, "before this start, {cause} while applying {attempt}");
        }
        progress.advance(reached);
        let pause_at = progress.repeated_failure().filter(|_| !progress.has_paused);
        let is_restart = store.is_some() && stored > Slot::ZERO;
        let is_exact = progress.exact_in_boot == Some(boot);
        if is_restart && !is_exact && !planted::is(Bug::LaggingProgressIsTrusted) {
            progress.unrecorded = Slot::MAX;
        }
        Ok(Self {
            gate: Gate::new(!skips.decided.is_empty()),
            health,
            packing,
            group,
            node,
            metadata,
            boot,
            is_stored_exact: AtomicBool::new(is_exact),
            recorded_upto: if is_restart {
                Slot(stored.0.saturating_add(RECORDED_SLOTS))
            } else {
                Slot::ZERO
            },
            state: Mutex::new(State {
                progress,
                stored_applied,
                skips,
                reached,
                running: None,
                hit_damage: None,
                pause_at,
                is_witness: false,
            }),
            executing: Default::default(),
            records_commands: AtomicBool::new(false),
            poison: watch::Sender::new(None),
        })
    }

    /// Changes with each command that the machine [tracks](ApplyCommand::track), so it shows the progress within a run.
    pub(crate) fn last_command(&self) -> [u64; 3] {
        let [_, id @ ..] = &self.executing;
        id.each_ref().map(|word| word.load(Relaxed))
    }

    pub(crate) fn set_witness(&self) {
        lock(&self.state).is_witness = true;
    }

    /// Whether nothing limits the slots that earlier incarnations may have applied.
    pub(crate) fn needs_read_index(&self) -> bool {
        let state = lock(&self.state);
        state.progress.unrecorded == Slot::MAX && !state.is_witness
    }

    /// No slot above a read index of this incarnation was chosen before it started.
    pub(crate) fn note_read_index(&self, slot: Slot) {
        let unrecorded = &mut lock(&self.state).progress.unrecorded;
        *unrecorded = slot.min(*unrecorded);
    }

    pub(crate) fn poison(&self) -> watch::Receiver<Option<Poison>> {
        self.poison.subscribe()
    }

    /// Publishes what the machine is stuck at, with its alarm. A wait has the alarm of its condition.
    fn report(&self, poison: Option<Poison>) {
        let in_state = |states: &[PoisonState]| poison.as_ref().filter(|it| states.contains(&it.state));
        let stalled = in_state(&[PoisonState::Stalled]).map(|it| format!("is stalled: {}", it.description));
        let failed = in_state(&[PoisonState::Paused, PoisonState::Failed])
            .map(|it| format!("cannot apply slot {}", it.slot));
        self.health.alarms.set(AlarmKind::ApplyStalled, stalled);
        self.health.alarms.set(AlarmKind::PoisonCommand, failed);
        self.poison.send_if_modified(|before| mem::replace(before, poison).is_some() || before.is_some());
    }

    /// Decides on the run of `commands` from slot `first` to `last`. After [`Admission::Apply`], the caller
    /// must call [`apply`](Self::apply).
    pub(crate) fn admit(&self, first: Slot, last: Slot, commands: &[ApplyCommand]) -> Admission {
        let mut state = lock(&self.state);
        let suspect = state.progress.suspect.map(|suspect| suspect.first.max(first));
        let special = state.skips.slots().chain(suspect).filter(|slot| (first..=last).contains(slot)).min();
        let mut skipped = Vec::new();
        if let Some(slot) = special {
            if first < last {
                return Admission::Split(slot.previous().max(first));
            }
            if commands.iter().any(|command| self.packing.count(command) > 1) {
                return Admission::Unpack;
            }
            if let Some(pause) = self.pause(&mut state, slot, commands) {
                return pause;
            }
            skipped.extend(commands.iter().filter(|command| state.skips.is_skipped(command)).cloned());
            self.report(None);
        }
        self.records_commands.store(special.is_some(), Relaxed);
        // A machine may have turned the error of a tracked command into a reply.
        self.executing[0].store(0, Relaxed);
        state.running = Some((Attempt { first, last, command: None, cause: Cause::Crash }, Duration::ZERO));
        Admission::Apply { skipped }
    }

    /// Reports a pause if the entry at `slot` must not be applied yet.
    fn pause(&self, state: &mut State, slot: Slot, commands: &[ApplyCommand]) -> Option<Admission> {
        let suspects = |place: &Attempt| -> Vec<ApplyCommand> {
            let is_suspect = |it: &&ApplyCommand| place.covers(it.slot, it.id) && !state.skips.is_skipped(it);
            commands.iter().filter(is_suspect).cloned().collect()
        };
        let (suspects, limit, description) = if let Some(skip) = state.skips.promised_at(slot) {
            let place = Attempt { first: slot, last: slot, command: Some(skip.command), cause: Cause::Crash };
            let why = "this node has agreed to skip it, and waits for the decision; if that does not arrive, \
                       repeat the skip";
            (suspects(&place), None, format!("paused before {place}: {why}"))
        } else {
            let place = state.pause_at?;
            let suspects = Some(suspects(&place)).filter(|suspects| !suspects.is_empty())?;
            let limit = (place.cause == Cause::Error).then_some(PAUSE_AFTER_ERRORS);
            let retry = limit.map_or("restart the node to try it again".into(), |limit| {
                format!("wait {} s for the next attempt", limit.as_secs())
            });
            let cause = place.cause;
            let failures = state.progress.failures;
            state.progress.has_paused = true;
            (
                suspects,
                limit,
                format!("paused before {place}: {cause} there {failures} times; skip it, or {retry}"),
            )
        };
        let why = description.clone();
        self.report(Some(Poison { state: PoisonState::Paused, slot, suspects, description }));
        Some(Admission::Pause { limit, why })
    }

    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.health.has(health::Cause::Waiting)
    }

    pub(crate) fn begin_wait(&self, slot: Slot, MachineError { why, .. }: &MachineError) {
        let description = format!("the state machine waits, and continues once this is resolved: {why}");
        self.health.enter(Condition::Waiting, description.clone());
        self.report(Some(Poison { state: PoisonState::Waiting, slot, suspects: Vec::new(), description }));
    }

    /// Does nothing unless the machine waits.
    #[inline]
    pub(crate) fn end_wait(&self) {
        if self.is_waiting() {
            self.poison
                .send_if_modified(|poison| poison.take_if(|it| it.state == PoisonState::Waiting).is_some());
            self.health.leave(health::Cause::Waiting);
        }
    }

    /// Lets the machine try a repeated failure again.
    pub(crate) fn end_pause(&self) {
        lock(&self.state).pause_at = None;
    }

    /// Runs `apply` for the admitted run of `commands`. An error names where the machine failed.
    pub(crate) fn apply(
        self: &Arc<Self>,
        commands: &[ApplyCommand],
        is_declared_slow: bool,
        apply: impl FnOnce() -> Result<(), (Cause, MachineError)>,
    ) -> Result<(), MachineError> {
        let is_recorded = |first: &ApplyCommand| {
            is_declared_slow || first.slot <= self.recorded_upto || self.is_stored_exact.load(Relaxed)
        };
        if commands.first().is_some_and(is_recorded) || self.records_commands.load(Relaxed) {
            self.record(Cause::Crash);
        }
        let result = scope::with_tracker(self.clone(), apply);
        self.end_wait();
        if let Err((cause, error)) = result {
            return Err(self.fail(commands, cause, error));
        }
        let mut state = lock(&self.state);
        let Some((run, took)) = state.running.take() else { return Ok(()) };
        state.reached = state.reached.max(run.last);
        let is_outdated = state.progress.advance(run.last);
        drop(state);
        if took >= STALL {
            tracing::warn!(group = %self.group, node = %self.node, "the stalled apply of {run} has returned");
            self.report(None);
        }
        if is_outdated {
            self.save_progress();
        }
        Ok(())
    }

    #[cold]
    fn fail(&self, commands: &[ApplyCommand], cause: Cause, error: MachineError) -> MachineError {
        if matches!(error.kind, FaultKind::Outdated | FaultKind::Damaged) {
            // No command is at fault, so the next start must not count this attempt as a failure.
            let mut state = lock(&self.state);
            state.hit_damage = state.running.take().map(|(run, _)| (run, commands.to_vec()));
            state.progress.attempt = None;
            drop(state);
            self.save_progress();
            return error;
        }
        self.blame(commands, cause, error)
    }

    /// No peer can repair the damage that the last run has hit, so an operator must be able to skip its command. Blocks.
    pub(crate) fn blame_command(&self, damage: MachineError) -> MachineError {
        let mut state = lock(&self.state);
        let Some((run, commands)) = state.hit_damage.take() else { return damage };
        state.running = Some((run, Duration::ZERO));
        drop(state);
        self.blame(&commands, Cause::Error, damage)
    }

    fn blame(&self, commands: &[ApplyCommand], cause: Cause, error: MachineError) -> MachineError {
        // A machine may end a stall with an error, at a timeout of its own.
        let has_stalled = lock(&self.state).running.is_some_and(|(_, took)| took >= STALL);
        let Some(place) = self.record(if has_stalled { Cause::Stall } else { cause }) else { return error };
        let mut state = lock(&self.state);
        state.running = None;
        state.reached = state.reached.max(place.first.previous());
        let error = MachineError { why: format!("{} (while applying {place})", error.why), ..error };
        let mut suspects = self.packing.unpack(commands.iter().cloned());
        suspects.retain(|it| place.covers(it.slot, it.id));
        let slot = place.first;
        let description = error.to_string();
        self.report(Some(Poison { state: PoisonState::Failed, slot, suspects, description }));
        error
    }

    /// Stores where the machine is, in case it never gets further. `None` if no run is being applied.
    fn record(&self, cause: Cause) -> Option<Attempt> {
        let mut state = lock(&self.state);
        let (run, _) = state.running?;
        let [slot, node, incarnation, sequence] = self.executing.each_ref().map(|word| word.load(Relaxed));
        let command = ProposalId { node: NodeId(node), incarnation: Incarnation(incarnation), sequence };
        let attempt = match Slot(slot) {
            Slot::ZERO => Attempt { cause, ..run },
            slot => Attempt { first: slot, last: slot, command: Some(command), cause },
        };
        state.progress.attempt = Some(attempt);
        drop(state);
        self.save_progress();
        Some(attempt)
    }

    /// Called by the watchdog after each `interval`. Reports a stall, and returns whether a run has just begun to wait.
    pub(crate) fn check_stall(&self, interval: Duration) -> bool {
        let mut state = lock(&self.state);
        let Some((_, took)) = &mut state.running else { return false };
        if self.is_waiting() {
            return mem::replace(took, interval).is_zero();
        }
        *took += interval;
        // Counting intervals rather than reading the clock ignores a suspension of the whole process.
        if !(STALL..STALL + interval).contains(took) {
            return false;
        }
        drop(state);
        let Some(place) = self.record(Cause::Stall) else { return false };
        let description = format!(
            "the state machine has been applying {place} for more than {} s; if it never returns, restart \
             the node until it pauses before the command, and skip it",
            STALL.as_secs()
        );
        let poison =
            Poison { state: PoisonState::Stalled, slot: place.first, suspects: Vec::new(), description };
        // The lock keeps the run from ending between the check and the report.
        let state = lock(&self.state);
        if state.running.is_some_and(|(_, took)| took >= STALL) {
            self.report(Some(poison));
        }
        false
    }

    /// Notes that the machine is being restored from the snapshot at `upto`.
    pub(crate) fn restoring(&self, upto: Slot) {
        let mut state = lock(&self.state);
        state.reached = upto;
        state.hit_damage = None;
        state.progress.advance(upto);
    }

    /// Takes the decisions of a snapshot that the machine's state comes from. Every later snapshot has them too, so
    /// they need no record.
    pub(crate) fn adopt(&self, skips: &BTreeSet<Skip>) {
        let mut state = lock(&self.state);
        if !skips.is_subset(&state.skips.decided) && !planted::is(Bug::ReturningReplicaMissesSkip) {
            self.gate.close();
            skips.iter().for_each(|skip| state.skips.decide(*skip));
        }
    }

    /// Makes this replica ask for the decisions that a removed one has acknowledged. Its peers see the same disk, so
    /// they may not repeat them.
    pub(crate) fn expect_decisions(&self) {
        if !planted::is(Bug::ReturningReplicaMissesSkip) {
            self.gate.close();
        }
    }

    /// Answers a request to skip a command. Blocks while it stores a promise.
    pub(super) fn vote(&self, Request { skip, is_binding, is_forced }: Request) -> Vote {
        if !self.metadata.has_store() {
            return Vote::Unable("it has no snapshot store that keeps metadata".into());
        }
        let metadata = self.metadata.lock();
        let mut state = lock(&self.state);
        if state.is_witness {
            return Vote::Confirmed;
        }
        if let Some(objection) = state.objection(skip) {
            return objection;
        }
        // A promise may stem from a forced request, so it is no evidence.
        if !is_forced && !state.skips.decided.contains(&skip) {
            if skip.slot <= state.progress.applied {
                return Vote::AppliedEarlier;
            }
            if skip.slot <= state.progress.unrecorded {
                let why = "it crashed without a record of its last commands, so this one may have been acknowledged";
                return Vote::Unable(why.into());
            }
        }
        if !is_binding {
            return Vote::Confirmed;
        }
        state.skips.promise(skip);
        let skips = state.skips.encode();
        drop(state);
        metadata
            .write(Metadata::Skips, &skips)
            .map_or_else(|why| Vote::Unable(why.to_string()), |()| Vote::Confirmed)
    }

    /// Stores the decisions that this replica lacks. Blocks. Fails with the first decision that it cannot
    /// follow, and the reason.
    pub(super) fn learn(&self, decided: &BTreeSet<Skip>) -> Result<(), (Skip, Vote)> {
        let metadata = self.metadata.lock();
        let mut state = lock(&self.state);
        let new: Vec<Skip> = decided.difference(&state.skips.decided).copied().collect();
        let Some(first) = new.first().copied() else { return Ok(()) };
        if let Some(objection) = state.objection(first) {
            return Err((first, objection));
        }
        // The machine must neither apply the commands, nor skip them before the decision is durable.
        new.iter().for_each(|skip| state.skips.promise(*skip));
        let mut skips = state.skips.clone();
        drop(state);
        new.iter().for_each(|skip| skips.decide(*skip));
        let stored = metadata.write(Metadata::Skips, &skips.encode());
        stored.map_err(|why| (first, Vote::Unable(why.to_string())))?;
        let mut state = lock(&self.state);
        for skip @ Skip { slot, command } in &new {
            tracing::warn!(group = %self.group, node = %self.node, "the group has agreed to skip command {command} in slot {slot}");
            state.skips.decide(*skip);
            state.progress.forgive(skip.slot);
            state.pause_at.take_if(|place| place.first == skip.slot);
        }
        drop((state, metadata));
        self.save_progress();
        Ok(())
    }

    pub(crate) fn decided(&self) -> BTreeSet<Skip> {
        lock(&self.state).skips.decided.clone()
    }

    /// Writes the skips again if the stored ones are lost or damaged. Blocks.
    pub(crate) fn scrub(&self) -> Result<(), SnapshotError> {
        let metadata = self.metadata.lock();
        let Some(store) = metadata.store() else {
            return Ok(());
        };
        let skips = lock(&self.state).skips.clone();
        if store::call(|| poison::load(&*store, self.group)).is_ok_and(|(_, stored)| stored == skips) {
            return Ok(());
        }
        metadata.write(Metadata::Skips, &poison::encode(&skips))
    }

    /// Whether the machine has advanced since the progress was stored.
    pub(crate) fn is_progress_outdated(&self) -> bool {
        let state = lock(&self.state);
        self.metadata.has_store() && state.stored_applied != state.progress.applied
    }

    /// Blocks. Without this record the node only fails to notice a crash, so an error is not fatal.
    pub(crate) fn save_progress(&self) {
        let is_paused = self.poison.borrow().as_ref().is_some_and(|it| it.state == PoisonState::Paused);
        self.write_progress(|reached| is_paused || reached < self.recorded_upto);
    }

    /// The record is exact if it names the current attempt, or if the machine is idle and `records_next_run`.
    fn write_progress(&self, records_next_run: impl FnOnce(Slot) -> bool) {
        let metadata = self.metadata.lock();
        let mut state = lock(&self.state);
        let is_exact =
            state.progress.attempt.is_some() || (state.running.is_none() && records_next_run(state.reached));
        self.is_stored_exact.fetch_or(is_exact, Relaxed);
        state.progress.exact_in_boot = is_exact.then_some(self.boot);
        state.stored_applied = state.progress.applied;
        let progress = state.progress.encode();
        drop(state);
        match metadata.write(Metadata::Progress, &progress) {
            Ok(()) => self.is_stored_exact.store(is_exact, Relaxed),
            Err(error) => {
                tracing::debug!(group = %self.group, node = %self.node, %error, "cannot store the progress");
            }
        }
    }

    /// Stores the progress, and prevents all further writes of the group's metadata. Blocks.
    pub(crate) fn close(&self) {
        self.write_progress(|_| true);
        self.metadata.close();
    }
}

impl scope::Tracker for Guard {
    fn waiting(&self, error: &MachineError) {
        let mut state = lock(&self.state);
        let Some((run, took)) = &mut state.running else { return };
        if !self.is_waiting() {
            // The watchdog's next check reports it.
            *took = Duration::ZERO;
        }
        self.begin_wait(run.first, error);
    }

    fn executing(&self, command: Option<(Slot, ProposalId)>) {
        let [slot, node, incarnation, sequence] = &self.executing;
        if let Some((_, id)) = command {
            node.store(id.node.0, Relaxed);
            incarnation.store(id.incarnation.0, Relaxed);
            sequence.store(id.sequence, Relaxed);
        }
        slot.store(command.map_or(0, |(slot, _)| slot.0), Relaxed);
        if self.records_commands.load(Relaxed) {
            self.record(Cause::Crash);
        }
    }
}
