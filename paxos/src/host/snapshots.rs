//! Takes, transfers and installs a group's snapshots and checkpoints.
//!
//! Every call of the snapshot store is a job. During a restore, applying and reading wait, but the replica
//! keeps voting and answering heartbeats.
//!
//! A transfer reads and stores blocks of up to `snapshot_chunk_bytes`, whatever the size of its messages. A store with a
//! fixed delay per call is therefore as fast on a link that needs small messages.

use std::{
    boxed::Box,
    collections::{BTreeSet, VecDeque},
    format,
    string::{String, ToString},
    time::Duration,
    vec::Vec,
};

use super::{
    any_machine::AnyMachine,
    condition::Need,
    context::Context,
    end::End,
    health::Cause,
    io::{Answer, Io},
    job::{ChunkRequest, Done, Job, JobKind, Saved},
    store::{self, Cancel, CancelOnDrop},
};
use crate::{
    core::{FetchStatus, Input, PersistId, Token},
    planted::{self, Bug},
    recovery::poison::Skip,
    snapshot::{Chunk, Received, SnapshotError, SnapshotHeader},
    state_machine::{FaultKind, MachineError, SnapshotSource},
    support::SmallMap,
    types::{NodeId, Slot, Time},
};

/// A snapshot for a peer is stalled after this many election timeouts without a read or a write.
const STALL_TIMEOUTS: u32 = 20;
/// This many failed saves in a row raise an alarm.
const ALARM_FAILURES: u32 = 3;
/// Between the attempts of a restore, each of which may fill the disk again.
const MIN_RESTORE_PAUSE: Duration = Duration::from_secs(1);
const MAX_RESTORE_PAUSE: Duration = Duration::from_secs(30);

/// Sets how many bytes must be logged after a snapshot of this size before the next one is taken. Requiring
/// half the snapshot's size limits snapshot writes to twice the volume of user writes.
fn set_gap<I: Io>(cx: &mut Context<'_, I>, bytes: u64) {
    let is_small = bytes <= cx.group.settings.small_snapshot_bytes;
    cx.step(Input::SnapshotGap(if is_small { 0 } else { bytes / 2 }));
}

/// A group's snapshot activity.
#[derive(Default)]
pub(super) struct Snapshots {
    uses_checkpoints: bool,
    /// The number of bytes that the last checkpoint was expected to write to the machine's database.
    database_bytes: u64,
    /// Why snapshots are disabled.
    off: Option<String>,
    /// The last failure, if the snapshot was unusable or the failure is a repeated one.
    failure: Option<String>,
    /// The failed saves since the last successful one.
    failures: u32,
    /// The slot of the newest durable snapshot.
    newest: Slot,
    /// Requests for a snapshot at or after the given slot.
    wanted: Vec<(Slot, Token)>,
    /// The job that saves a frozen state, and the write of the commit index that it waits for. A restart takes
    /// a snapshot above the stored commit index for a half-installed one, and drops the whole log before it,
    /// including the tail that is retained for peers and subscribers.
    frozen: Option<(PersistId, Job)>,
    /// For each peer, the rest of the block that was last read for it, with its snapshot's slot and its offset.
    read_ahead: SmallMap<NodeId, (Slot, u64, Chunk)>,
    /// Received chunks with their snapshot's slot and their offset.
    to_store: VecDeque<(Slot, u64, Chunk)>,
    /// The offset after each of the chunks that a job is storing. One job runs at a time.
    storing: Vec<u64>,
    /// Received snapshots that await their restore, each with the commands that its state has skipped. They are
    /// kept open, because the store deletes old snapshots when newer ones arrive.
    opened: SmallMap<Slot, (Option<store::Opened>, BTreeSet<Skip>)>,
    /// The last one whose snapshot could not be stored.
    failed_fetch: Option<FetchStatus>,
    /// Why a restore was interrupted, and its next attempt.
    restore_failure: Option<String>,
    next_restore: Option<(Time, Slot, Box<dyn AnyMachine>)>,
    /// Ends running saves and restores with the host.
    cancel: CancelOnDrop,
    /// The progress of those jobs when a waiting peer last saw it change, and that time.
    progress: Option<(u64, Time)>,
}

impl Snapshots {
    pub(super) fn new(newest: Slot, uses_checkpoints: bool) -> Self {
        Self { uses_checkpoints, newest, ..Self::default() }
    }

    /// Why no snapshot is available for trimming the log.
    pub(super) fn blocker(&self) -> Option<String> {
        self.restore_failure.as_ref().or(self.off.as_ref()).or(self.failure.as_ref()).cloned()
    }

    pub(super) const fn is_blocked(&self) -> bool {
        self.restore_failure.is_some() || self.off.is_some() || self.failure.is_some()
    }

    /// A fetch that awaits its next attempt. However small its lag is, the replica is not in sync meanwhile.
    pub(super) fn pending_fetch(&self, applied: Slot) -> Option<FetchStatus> {
        self.failed_fetch.filter(|fetch| self.off.is_none() && fetch.upto > applied.max(self.newest))
    }

    /// Handles a request for a snapshot that includes everything applied so far.
    pub(super) fn want<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token, at_least: Slot) {
        if let Some(error) = self.obstacle(cx) {
            return cx.answer(token, Answer::Saved(Err(error)));
        }
        self.wanted.push((cx.machine.applied().max(at_least), token));
        self.answer_wanted(cx);
    }

    /// Saves the state again, unless a newer snapshot has replaced the `lost` one.
    pub(super) fn replace<I: Io>(&mut self, cx: &mut Context<'_, I>, lost: Slot) {
        if cx.replica.note_lost_snapshot(lost) {
            self.newest = Slot::ZERO;
            cx.step(Input::TakeSnapshot);
        }
    }

    /// Why a snapshot cannot be requested now.
    fn obstacle<I: Io>(&self, cx: &Context<'_, I>) -> Option<SnapshotError> {
        if !cx.group.settings.replica.snapshots {
            let why = "the node has no snapshot store; give it one with Node::builder(..).snapshots(..)";
            return Some(SnapshotError::Off(why.into()));
        }
        if cx.group.is_witness() {
            return Some(SnapshotError::Off("this node is a witness, which has no state".into()));
        }
        if let Some(why) = self.off.clone() {
            return Some(SnapshotError::Off(why));
        }
        // A disputed state may be the right one, and another release may not replay it.
        let health = &cx.group.health;
        let is_only_suspended = cx.group.is_suspended
            && !cx.group.doubts_replay
            && !health.has(Cause::Paused)
            && !health.has(Cause::Standby);
        if let Some((_, why)) = cx.group.refusal(Need::Recent).filter(|_| !is_only_suspended) {
            return Some(SnapshotError::Stopped(why));
        }
        // The machine may persist its own state, at a slot that log replay has not reached yet.
        let upto = cx.machine.applied();
        let is_ahead = cx.machine.get().is_some() && cx.replica.status(cx.now).applied < upto;
        is_ahead.then_some(SnapshotError::Unready { upto })
    }

    /// Answers the requests that the newest snapshot satisfies, and asks for another snapshot if any remain.
    fn answer_wanted<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let newest = self.newest;
        for (_, token) in self.wanted.extract_if(.., |(at_least, _)| *at_least <= newest) {
            cx.answer(token, Answer::Saved(Ok(newest)));
        }
        if !self.wanted.is_empty() {
            cx.step(Input::TakeSnapshot);
        }
    }

    pub(super) fn refuse_wanted<I: Io>(&mut self, cx: &mut Context<'_, I>, error: &SnapshotError) {
        for (_, token) in self.wanted.drain(..) {
            cx.answer(token, Answer::Saved(Err(error.clone())));
        }
    }

    /// Freezes the machine, which should be at the header's slot, and saves that state in a job.
    pub(super) fn save<I: Io>(&mut self, cx: &mut Context<'_, I>, mut header: SnapshotHeader) {
        let decided = cx.group.guard.decided();
        let covered = decided.iter().filter(|skip| skip.slot <= header.upto);
        header.skipped = covered.map(|skip| (skip.slot, skip.command)).collect();
        let upto = header.upto;
        let source = match self.freeze(cx, upto) {
            Ok(source) => source,
            Err(error @ SnapshotError::Source(_)) => return self.save_failed(cx, upto, &error),
            Err(error) => return self.give_up(cx, upto, &error),
        };
        let cancel = Cancel::clone(&self.cancel);
        let began = cx.io.clock();
        let is_checkpoint = cx.replica.wants_checkpoint();
        let kind = if is_checkpoint { JobKind::SaveCheckpoint(upto) } else { JobKind::SaveSnapshot(upto) };
        let job = Job::new(kind, move |runner| {
            let save = if is_checkpoint { store::save_checkpoint } else { store::save };
            let bytes = runner.store().and_then(|store| save(store, &header, source, cancel));
            runner.report(Done::Saved(Saved { upto, is_checkpoint, began, bytes }));
        });
        self.frozen = Some((cx.replica.sync_commit_index(), job));
        cx.is_busy = true;
    }

    /// Whether the snapshot that a peer is waiting for makes no progress, because a disk hangs or the machine is
    /// stuck or paused.
    pub(super) fn is_stalled<I: Io>(&mut self, cx: &Context<'_, I>) -> bool {
        let progress = self.cancel.progress();
        self.progress.take_if(|(seen, _)| *seen != progress);
        let (_, since) = *self.progress.get_or_insert((progress, cx.now));
        cx.now.since(since) >= cx.group.settings.replica.election_timeout * STALL_TIMEOUTS
    }

    /// The write that a save is waiting for.
    pub(super) fn awaits(&self) -> Option<PersistId> {
        self.frozen.as_ref().map(|(write, _)| *write)
    }

    pub(super) fn persisted<I: Io>(&mut self, cx: &mut Context<'_, I>, durable: PersistId) {
        if let Some((_, save)) = self.frozen.take_if(|(write, _)| *write <= durable) {
            cx.io.spawn(save);
        }
    }

    fn freeze<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
    ) -> Result<Box<dyn SnapshotSource>, SnapshotError> {
        if let Some(why) = &self.off {
            return Err(SnapshotError::Off(why.clone()));
        }
        if cx.group.doubts_replay {
            return Err(SnapshotError::Unready { upto });
        }
        let is_at_slot =
            cx.machine.is_at(upto) || cx.group.is_witness() || planted::is(Bug::FreezeOvertakesApply);
        let Some(machine) = cx.machine.get_mut().filter(|_| is_at_slot) else {
            // The machine, or part of it, started ahead of the log.
            return Err(SnapshotError::Unready { upto });
        };
        if self.uses_checkpoints {
            // A database may be busy only briefly, so a failure does not disable snapshots.
            self.database_bytes = machine.checkpoint_bytes();
            let own = cx.group.provenance();
            let is_checkpoint = cx.replica.wants_checkpoint();
            let source = if is_checkpoint { machine.try_checkpoint(own) } else { machine.try_snapshot() };
            return source.map_err(SnapshotError::Source);
        }
        machine.try_snapshot().map_err(|why| {
            log!(
                warn,
                cx,
                why,
                "the state machine cannot take snapshots; they are now disabled for the group, and its log \
                 will grow"
            );
            cx.group.metrics.snapshot_failures.increment();
            self.off = Some(why.clone());
            SnapshotError::Off(why)
        })
    }

    pub(super) fn saved<I: Io>(&mut self, cx: &mut Context<'_, I>, saved: Saved) {
        let Saved { upto, is_checkpoint, began, bytes } = saved;
        self.progress = None;
        // Also frees what was read for a transfer that has been abandoned.
        self.read_ahead.clear();
        let bytes = match bytes {
            Ok(bytes) => bytes,
            Err(error) => return self.save_failed(cx, upto, &error),
        };
        let took = cx.now.since(began);
        let millis = took.as_millis() as u64;
        if is_checkpoint {
            log!(info, cx, %upto, bytes, millis, "checkpoint saved");
            set_gap(cx, bytes.saturating_add(self.database_bytes));
            cx.replica.checkpoint_taken(cx.now, upto);
        } else {
            cx.group.metrics.snapshot_save_duration.record(took);
            log!(info, cx, %upto, bytes, millis, "snapshot saved");
            if !self.uses_checkpoints {
                set_gap(cx, bytes);
            }
            cx.step(Input::SnapshotTaken { upto });
        }
        self.newest = self.newest.max(upto);
        self.failure = None;
        self.failures = 0;
        self.answer_wanted(cx);
    }

    fn save_failed<I: Io>(&mut self, cx: &mut Context<'_, I>, upto: Slot, error: &SnapshotError) {
        self.note_failure(cx, upto, error, "a snapshot could not be saved");
        self.failures = self.failures.saturating_add(1);
        // After an unusable snapshot, trimming would lose the state. A later state may be saved correctly.
        let is_unusable = matches!(error, SnapshotError::Source(_) | SnapshotError::Damaged { .. });
        if is_unusable || self.failures >= ALARM_FAILURES {
            self.failure = Some(error.to_string());
        }
        self.give_up(cx, upto, error);
    }

    fn give_up<I: Io>(&mut self, cx: &mut Context<'_, I>, upto: Slot, error: &SnapshotError) {
        cx.step(Input::SnapshotFailed { upto });
        self.refuse_wanted(cx, error);
    }

    fn note_failure<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        error: &SnapshotError,
        what: &str,
    ) {
        cx.group.metrics.snapshot_failures.increment();
        log!(warn, cx, %upto, %error, "{what}");
        if matches!(error, SnapshotError::Poisoned(_)) && self.off.is_none() {
            // A poisoned store rejects all further snapshots.
            let why = format!("{error}; restart the node");
            self.off = Some(why.clone());
            cx.step(Input::SnapshotsOff);
            self.refuse_wanted(cx, &SnapshotError::Off(why));
        }
    }

    /// Closes the received snapshots that the replica has not installed. Deletes the full snapshots that are no
    /// longer needed for transfers to peers; if that fails, the next deletion or the next start removes them.
    pub(super) fn release_unneeded<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if !self.opened.is_empty() {
            self.opened.retain(|upto, _| cx.machine.steps.restores(*upto));
        }
        let Some(upto) = cx.replica.take_obsolete_snapshots() else { return };
        let group = cx.group.id;
        let node = cx.group.identity.node;
        cx.io.spawn(Job::new(JobKind::RemoveSnapshots, move |runner| {
            let removed = runner.with_store(|store| {
                store.checkpoints().map_or(Ok(()), |checkpoints| checkpoints.remove_snapshots(group, upto))
            });
            if let Err(error) = removed {
                tracing::warn!(%group, %node, %upto, %error, "an obsolete snapshot could not be deleted");
            }
        }));
    }

    pub(super) fn load_chunk<I: Io>(&mut self, cx: &mut Context<'_, I>, request: ChunkRequest) {
        let ChunkRequest { to, upto, offset, max_bytes } = request;
        if let Some((.., rest)) = self.read_ahead.remove(&to).filter(|it| (it.0, it.1) == (upto, offset)) {
            return self.chunk_loaded(cx, request, Ok(rest));
        }
        let group = cx.group.id;
        let block = max_bytes.max(cx.group.settings.replica.snapshot_chunk_bytes);
        cx.io.spawn(Job::new(JobKind::LoadChunk, move |runner| {
            let chunk = runner.with_store(|store| store.read_chunk(group, upto, offset, block));
            runner.report(Done::ChunkLoaded { request, chunk });
        }));
    }

    pub(super) fn chunk_loaded<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        request: ChunkRequest,
        chunk: Result<Chunk, SnapshotError>,
    ) {
        let ChunkRequest { to, upto, offset, max_bytes } = request;
        let Chunk { total, mut data } = chunk.unwrap_or_else(|error| {
            // A missing snapshot may have been replaced by a newer one, which the peer then requests.
            if !matches!(error, SnapshotError::Missing { .. }) {
                self.note_failure(cx, upto, &error, "a snapshot cannot be read for a peer");
            }
            Chunk::default()
        });
        if data.len() > max_bytes {
            let rest = Chunk { total, data: data.split_off(max_bytes) };
            self.read_ahead.insert(to, (upto, offset.saturating_add(max_bytes as u64), rest));
        }
        cx.group.metrics.snapshot_sent_bytes.add(data.len() as u64);
        cx.step(Input::ChunkLoaded { to, upto, total, offset, data });
    }

    pub(super) fn store_chunk<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) {
        cx.group.metrics.snapshot_received_bytes.add(chunk.data.len() as u64);
        self.to_store.push_back((upto, offset, chunk));
        self.store_next_chunk(cx);
    }

    /// Stores the next chunk, together with those that follow it without a gap.
    fn store_next_chunk<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let Some(&(upto, offset, Chunk { total, .. })) =
            self.to_store.front().filter(|_| self.storing.is_empty())
        else {
            return;
        };
        let limit = offset.saturating_add(cx.group.settings.replica.snapshot_chunk_bytes as u64);
        let mut parts = Vec::new();
        let mut end = offset;
        while (parts.is_empty() || end < limit.min(total))
            && let Some((.., chunk)) =
                self.to_store.pop_front_if(|it| (it.0, it.1, it.2.total) == (upto, end, total))
        {
            end = end.saturating_add(chunk.data.len() as u64);
            self.storing.push(end);
            parts.push(chunk.data);
        }
        let group = cx.group.id;
        cx.io.spawn(Job::new(JobKind::StoreChunk, move |runner| {
            let data = if let [only] = &parts[..] { only.clone() } else { parts.concat().into() };
            let stored =
                runner.with_store(|store| store.store_chunk(group, upto, offset, Chunk { total, data }));
            let is_whole = matches!(stored, Ok(Received::Whole(_)));
            // After an error the restore tries again, and reports it.
            let opened = is_whole.then(|| runner.with_store(|store| store.open(group, upto)).ok()).flatten();
            runner.report(Done::ChunkStored { upto, stored, opened });
        }));
    }

    pub(super) fn chunk_stored<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        stored: Result<Received, SnapshotError>,
        opened: Option<store::Opened>,
    ) {
        let mut ends = std::mem::take(&mut self.storing);
        if !matches!(stored, Ok(Received::UpTo(_))) {
            // The snapshot's remaining chunks are no longer needed.
            self.to_store.retain(|(of, ..)| *of != upto);
        }
        let input = match stored {
            Ok(Received::UpTo(next_offset)) => {
                // The replica expects an answer to each chunk.
                let is_appended = ends.pop() == Some(next_offset);
                for end in ends {
                    cx.step(Input::ChunkStored {
                        upto,
                        next_offset: if is_appended { end } else { next_offset },
                    });
                }
                Input::ChunkStored { upto, next_offset }
            }
            Ok(Received::Whole(mut header)) => {
                self.opened.insert(upto, (opened, Skip::take_from(&mut header)));
                log!(info, cx, %upto, "received a peer's snapshot");
                self.newest = self.newest.max(upto);
                Input::SnapshotReceived(*header)
            }
            Err(error) => {
                self.failed_fetch =
                    cx.replica.status(cx.now).fetch.map(|fetch| FetchStatus { upto, ..fetch });
                self.note_failure(cx, upto, &error, "a peer's snapshot could not be stored");
                Input::SnapshotFailed { upto }
            }
        };
        cx.step(input);
        self.answer_wanted(cx);
        self.store_next_chunk(cx);
    }

    /// Restores the machine in a job, unless it is already past `upto`. No job may be reading its state.
    pub(super) fn restore<I: Io>(&mut self, cx: &mut Context<'_, I>, upto: Slot) {
        // A machine may wait for its frozen state to be released, and the installation drops the log anyway.
        if let Some((_, save)) = self.frozen.take() {
            cx.io.spawn(save);
        }
        if let Some(machine) = cx.machine.lend_for_restore(upto, cx.io.clock()) {
            self.spawn_restore(cx, upto, machine);
        }
    }

    fn spawn_restore<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        mut machine: Box<dyn AnyMachine>,
    ) {
        let (opened, skips) = self.opened.remove(&upto).unwrap_or_default();
        log!(info, cx, %upto, "restoring the state machine from a snapshot");
        cx.group.guard.adopt(&skips);
        cx.group.guard.restoring(upto);
        let own = cx.group.provenance();
        let cancel = Cancel::clone(&self.cancel);
        cx.io.spawn(Job::new(JobKind::Restore(upto), move |runner| {
            let store = runner.store().map_err(|error| MachineError::new(error.to_string()));
            let done = match store
                .and_then(|store| store::restore(store, own, upto, opened, &mut *machine, cancel))
            {
                Err(MachineError { kind: FaultKind::Unavailable, why }) => {
                    Done::RestoreInterrupted { upto, machine, why }
                }
                result => {
                    Done::Restored { upto, machine: result.map(|()| machine).map_err(|fault| fault.why) }
                }
            };
            runner.report(done);
        }));
    }

    pub(super) fn on_restore_interrupted<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        machine: Box<dyn AnyMachine>,
        why: &str,
    ) {
        self.restore_failure = Some(format!("it cannot restore a peer's, and keeps trying: {why}"));
        let elapsed = cx.machine.restoring().map_or(Duration::ZERO, |(_, began)| cx.now.since(began));
        let at = cx.now.plus(elapsed.clamp(MIN_RESTORE_PAUSE, MAX_RESTORE_PAUSE));
        self.next_restore = Some((at, upto, machine));
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_restore.as_ref().map(|(at, ..)| *at)
    }

    #[inline]
    pub(super) fn repeat_restore<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let Some((_, upto, machine)) = self.next_restore.take_if(|(at, ..)| *at <= cx.now) else { return };
        // The store may delete this snapshot as soon as a newer one is complete.
        if !self.storing.is_empty() {
            self.next_restore = Some((cx.now.plus(MIN_RESTORE_PAUSE), upto, machine));
            return;
        }
        let (upto, proposals) = cx.machine.steps.skip_to_last_restore().unwrap_or((upto, Vec::new()));
        proposals.into_iter().for_each(|token| cx.answer(token, Answer::Unknown));
        self.spawn_restore(cx, upto, machine);
    }

    pub(super) fn restored<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        upto: Slot,
        machine: Result<Box<dyn AnyMachine>, String>,
    ) -> Result<(), End> {
        let machine = machine.map_err(|why| {
            End::Halted(format!(
                "the state machine could not be restored from the snapshot at slot {upto}: {why}"
            ))
        })?;
        if let Some((_, began)) = cx.machine.restoring() {
            let took = cx.now.since(began);
            cx.group.metrics.snapshot_install_duration.record(took);
            log!(info, cx, %upto, millis = took.as_millis() as u64, "the state machine is restored");
        }
        self.restore_failure = None;
        cx.io.restored(upto, &*machine);
        cx.machine.reclaim(machine, upto);
        cx.group.metrics.applied_index.set(upto.0);
        self.answer_wanted(cx);
        Ok(())
    }
}
