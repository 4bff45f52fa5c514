//! Takes, transfers and installs a group's snapshots.
//!
//! Blocking work runs outside the event loop and reports back with an event. During a restore the state
//! machine is lent out: applying and reading wait, but the replica keeps voting and answering heartbeats.

use std::{
    boxed::Box,
    collections::VecDeque,
    format,
    string::{String, ToString},
    vec::Vec,
};

use tokio::{task::JoinSet, time::Instant};

use super::{Driver, End};
use crate::{
    core::Input,
    node::{
        event::Event,
        machine::AnyMachine,
        request::Responder,
        snapshots::{self, Cancel, ChunkRequest},
    },
    persistent::Provenance,
    snapshot::{Chunk, Received, SnapshotError, SnapshotHeader},
    state_machine::SnapshotSource,
    types::{Slot, Time},
};

/// Snapshots up to this size are cheap enough to need no minimum amount of log between them.
const SMALL_SNAPSHOT_BYTES: u64 = 64 << 20;

/// How many bytes must be logged after a snapshot of this size before the next one is taken. Requiring half
/// the snapshot's size limits snapshot writes to twice the volume of user writes.
const fn gap_after(bytes: u64) -> u64 {
    if bytes > SMALL_SNAPSHOT_BYTES { bytes / 2 } else { 0 }
}

type SaveReply = Responder<Result<Slot, SnapshotError>>;

/// A group's snapshot activity.
#[derive(Default)]
pub(super) struct SnapshotWork {
    uses_checkpoints: bool,
    /// The number of bytes that the last checkpoint was expected to write to the machine's database.
    database_bytes: u64,
    /// Why snapshots are disabled.
    off: Option<String>,
    /// Why the last snapshot could not be read back.
    unreadable: Option<String>,
    /// The slot of the newest durable snapshot.
    newest: Slot,
    /// Callers waiting for a snapshot at or after the given slot.
    wanted: Vec<(Slot, SaveReply)>,
    /// The slot of the snapshot being restored, and when the restore started.
    pub(super) restoring: Option<(Slot, Instant)>,
    /// Received chunks with their snapshot's slot and their offset. They are stored one at a time.
    to_store: VecDeque<(Slot, u64, Chunk)>,
    storing: bool,
    /// All of the group's background jobs.
    jobs: JoinSet<()>,
    cancel: Cancel,
}

impl SnapshotWork {
    pub(super) fn new(newest: Slot, uses_checkpoints: bool) -> Self {
        let mut work = Self::default();
        work.uses_checkpoints = uses_checkpoints;
        work.newest = newest;
        work
    }

    /// Returns the running jobs, after reaping finished ones so that they do not accumulate.
    pub(super) fn jobs(&mut self) -> &mut JoinSet<()> {
        while self.jobs.try_join_next().is_some() {}
        &mut self.jobs
    }

    /// Cancels all jobs and waits for them to end.
    pub(super) async fn end(&mut self) {
        self.cancel.cancel();
        while self.jobs.join_next().await.is_some() {}
    }

    /// Why no snapshot is available for trimming the log.
    pub(super) fn blocker(&self) -> Option<String> {
        self.off.clone().or_else(|| self.unreadable.clone())
    }

    pub(super) fn refuse_wanted(&mut self, error: &SnapshotError) {
        for (_, reply) in self.wanted.drain(..) {
            reply.answer(Err(error.clone()));
        }
    }
}

impl Drop for SnapshotWork {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

impl Driver {
    /// Handles a request for a snapshot that includes everything applied so far.
    pub(super) fn want_snapshot(&mut self, now: Time, reply: SaveReply) {
        if self.environment.snapshots.is_none() {
            let why = "the node has no snapshot store; give it one with Node::builder(..).snapshots(..)";
            return reply.answer(Err(SnapshotError::Off(why.into())));
        }
        if let Some(why) = self.snapshots.off.clone() {
            return reply.answer(Err(SnapshotError::Off(why)));
        }
        if let Some(why) = self.pause_reason() {
            return reply.answer(Err(SnapshotError::Stopped(why)));
        }
        let upto = self.machine.applied();
        if !self.machine.is_lent() && self.replica.status(now).applied < upto {
            // The machine persists its own state, and log replay has not reached its slot yet.
            return reply.answer(Err(SnapshotError::Unready { upto }));
        }
        self.snapshots.wanted.push((upto, reply));
        self.answer_wanted(now);
    }

    /// Answers the requests that the newest snapshot satisfies, and asks for another snapshot if any remain.
    fn answer_wanted(&mut self, now: Time) {
        let newest = self.snapshots.newest;
        for (_, reply) in self.snapshots.wanted.extract_if(.., |(at_least, _)| *at_least <= newest) {
            reply.answer(Ok(newest));
        }
        if !self.snapshots.wanted.is_empty() {
            self.step(now, Input::TakeSnapshot);
        }
    }

    /// Freezes the machine, which is at the header's slot, and saves the snapshot in the background.
    pub(super) fn take_snapshot(&mut self, header: SnapshotHeader) {
        let upto = header.upto;
        let (snapshots, source) = match (self.environment.snapshots.clone(), self.freeze(upto)) {
            (Some(snapshots), Ok(source)) => (snapshots, source),
            (_, Err(error @ SnapshotError::Source(_))) => {
                return self.save_failed(self.shared.clock.now(), upto, &error);
            }
            (_, Err(error)) => return self.snapshot_failed(upto, &error),
            (None, _) => return self.snapshot_failed(upto, &SnapshotError::Off("there is no store".into())),
        };
        let (cancel, began) = (self.snapshots.cancel.clone(), Instant::now());
        let is_checkpoint = self.replica.wants_checkpoint();
        self.spawn_blocking(move || {
            if is_checkpoint {
                let result = snapshots::save_checkpoint(&*snapshots.store, &header, source, cancel);
                Event::CheckpointSaved { upto, began, result }
            } else {
                let result = snapshots::save(&*snapshots.store, &header, source, cancel);
                Event::SnapshotSaved { upto, began, result }
            }
        });
    }

    fn provenance(&self) -> Provenance {
        Provenance::new(self.environment.identity, self.shared.id)
    }

    fn freeze(&mut self, upto: Slot) -> Result<Box<dyn SnapshotSource>, SnapshotError> {
        if let Some(why) = &self.snapshots.off {
            return Err(SnapshotError::Off(why.clone()));
        }
        if !self.machine.is_at(upto) {
            // The machine, or part of it, started ahead of the log, or it is being restored.
            return Err(SnapshotError::Unready { upto });
        }
        if self.snapshots.uses_checkpoints {
            // A database may be busy only briefly, so a failure does not disable snapshots.
            let own = self.provenance();
            self.snapshots.database_bytes = self.machine.checkpoint_bytes();
            let is_checkpoint = self.replica.wants_checkpoint();
            let source = if is_checkpoint { self.machine.checkpoint(own) } else { self.machine.snapshot() };
            return source.map_err(SnapshotError::Source);
        }
        self.machine.snapshot().map_err(|why| {
            log!(
                warn,
                self,
                why,
                "the state machine cannot take snapshots; they are now disabled for the group, and its log \
                 will grow"
            );
            self.shared.metrics.snapshot_failures.increment();
            self.snapshots.off = Some(why.clone());
            SnapshotError::Off(why)
        })
    }

    pub(super) fn snapshot_saved(
        &mut self,
        now: Time,
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    ) {
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(error) => return self.save_failed(now, upto, &error),
        };
        let took = began.elapsed();
        self.shared.metrics.snapshot_save_duration.record(took);
        log!(info, self, %upto, bytes, millis = took.as_millis() as u64, "snapshot saved");
        if !self.snapshots.uses_checkpoints {
            self.step(now, Input::SnapshotGap(gap_after(bytes)));
        }
        self.step(now, Input::SnapshotTaken { upto });
        self.note_saved(now, upto);
    }

    pub(super) fn checkpoint_saved(
        &mut self,
        now: Time,
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    ) {
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(error) => return self.save_failed(now, upto, &error),
        };
        log!(info, self, %upto, bytes, millis = began.elapsed().as_millis() as u64, "checkpoint saved");
        self.step(now, Input::SnapshotGap(gap_after(bytes.saturating_add(self.snapshots.database_bytes))));
        self.replica.checkpoint_taken(now, upto);
        self.note_saved(now, upto);
    }

    fn note_saved(&mut self, now: Time, upto: Slot) {
        self.snapshots.newest = self.snapshots.newest.max(upto);
        self.snapshots.unreadable = None;
        self.answer_wanted(now);
    }

    fn save_failed(&mut self, now: Time, upto: Slot, error: &SnapshotError) {
        self.note_snapshot_failure(now, upto, error, "a snapshot could not be saved");
        if matches!(error, SnapshotError::Source(_) | SnapshotError::Damaged { .. }) {
            // Trimming the log would lose the state. Keep trying, since a later state may be saved correctly.
            self.shared.metrics.alarms.increment();
            log!(
                error, self, %upto, %error,
                "alarm: the state machine's snapshot is unusable, so the log cannot be trimmed"
            );
            self.snapshots.unreadable = Some(error.to_string());
        }
        self.snapshot_failed(upto, error);
    }

    /// Deletes the full snapshots that are no longer needed for transfers to peers. If that fails, the next
    /// deletion or the next start removes them.
    pub(super) fn remove_obsolete_snapshots(&mut self) {
        let Some(upto) = self.replica.take_obsolete_snapshots() else { return };
        let Some(snapshots) = self.environment.snapshots.clone() else { return };
        let (group, node) = (self.shared.id, self.shared.node);
        self.snapshots.jobs().spawn(async move {
            let removed = snapshots.try_run(move |store| {
                store.checkpoints().map_or(Ok(()), |checkpoints| checkpoints.remove_snapshots(group, upto))
            });
            if let Err(error) = removed.await {
                tracing::warn!(%group, %node, %upto, %error, "an obsolete snapshot could not be deleted");
            }
        });
    }

    fn snapshot_failed(&mut self, upto: Slot, error: &SnapshotError) {
        self.step(self.shared.clock.now(), Input::SnapshotFailed { upto });
        self.snapshots.refuse_wanted(error);
    }

    fn note_snapshot_failure(&mut self, now: Time, upto: Slot, error: &SnapshotError, what: &str) {
        self.shared.metrics.snapshot_failures.increment();
        log!(warn, self, %upto, %error, "{what}");
        if matches!(error, SnapshotError::Poisoned(_)) && self.snapshots.off.is_none() {
            // A poisoned store rejects all further snapshots.
            let why = format!("{error}; restart the node");
            self.snapshots.off = Some(why.clone());
            self.step(now, Input::SnapshotsOff);
            self.snapshots.refuse_wanted(&SnapshotError::Off(why));
        }
    }

    /// Reports to the transfer rate limit that the node has applied a command or answered a query.
    pub(super) fn note_request(&self) {
        if let Some(snapshots) = &self.environment.snapshots {
            snapshots.throttle.note_request();
        }
    }

    pub(super) fn load_chunk(&mut self, request: ChunkRequest) {
        let Some(snapshots) = self.environment.snapshots.clone() else {
            return;
        };
        let (shared, cancel) = (self.shared.clone(), self.snapshots.cancel.clone());
        self.snapshots.jobs().spawn(async move {
            if let Some(chunk) = snapshots.read_chunk(shared.clock, shared.id, request, cancel).await {
                shared.notify(Event::ChunkLoaded { request, chunk });
            }
        });
    }

    pub(super) fn chunk_loaded(
        &mut self,
        now: Time,
        request: ChunkRequest,
        chunk: Result<Chunk, SnapshotError>,
    ) {
        let ChunkRequest { to, upto, offset, .. } = request;
        let Chunk { total, data } = chunk.unwrap_or_else(|error| {
            // A missing snapshot may have been replaced by a newer one, which the peer then requests.
            if !matches!(error, SnapshotError::Missing { .. }) {
                self.note_snapshot_failure(now, upto, &error, "a snapshot cannot be read for a peer");
            }
            Chunk::default()
        });
        self.shared.metrics.snapshot_sent_bytes.add(data.len() as u64);
        self.step(now, Input::ChunkLoaded { to, upto, total, offset, data });
    }

    pub(super) fn store_chunk(&mut self, upto: Slot, offset: u64, chunk: Chunk) {
        self.shared.metrics.snapshot_received_bytes.add(chunk.data.len() as u64);
        self.snapshots.to_store.push_back((upto, offset, chunk));
        self.store_next_chunk();
    }

    fn store_next_chunk(&mut self) {
        if !self.snapshots.storing
            && let Some(snapshots) = &self.environment.snapshots
            && let Some((upto, offset, chunk)) = self.snapshots.to_store.pop_front()
        {
            self.snapshots.storing = true;
            let (store, group) = (snapshots.store.clone(), self.shared.id);
            self.spawn_blocking(move || {
                let stored = snapshots::call(|| store.store_chunk(group, upto, offset, chunk));
                Event::ChunkStored { upto, stored }
            });
        }
    }

    pub(super) fn chunk_stored(&mut self, now: Time, upto: Slot, stored: Result<Received, SnapshotError>) {
        self.snapshots.storing = false;
        if !matches!(stored, Ok(Received::UpTo(_))) {
            // The snapshot's remaining chunks are no longer needed.
            self.snapshots.to_store.retain(|(of, ..)| *of != upto);
        }
        let input = match stored {
            Ok(Received::UpTo(next_offset)) => Input::ChunkStored { upto, next_offset },
            Ok(Received::Whole(header)) => {
                log!(info, self, %upto, "received a peer's snapshot");
                self.snapshots.newest = self.snapshots.newest.max(upto);
                Input::SnapshotReceived(*header)
            }
            Err(error) => {
                self.note_snapshot_failure(now, upto, &error, "a peer's snapshot could not be stored");
                Input::SnapshotFailed { upto }
            }
        };
        self.step(now, input);
        self.answer_wanted(now);
        self.store_next_chunk();
    }

    /// Lends the machine out to be restored. All earlier runs have been applied and answered by now.
    pub(super) fn install_snapshot(&mut self, upto: Slot) {
        if self.machine.applied() >= upto {
            return;
        }
        let Some(snapshots) = &self.environment.snapshots else { return };
        let Some(machine) = self.machine.lend() else { return };
        let machine = self.unconfirmed.distrusted.take().unwrap_or(machine);
        log!(info, self, %upto, "restoring the state machine from a snapshot");
        self.snapshots.restoring = Some((upto, Instant::now()));
        self.shared.guard.restoring(upto);
        let (store, own, cancel) =
            (snapshots.store.clone(), self.provenance(), self.snapshots.cancel.clone());
        self.spawn_blocking(move || {
            let machine = snapshots::restore(&*store, own, upto, machine, &cancel);
            Event::Restored { upto, machine }
        });
    }

    pub(super) fn restored(
        &mut self,
        now: Time,
        upto: Slot,
        machine: Result<Box<dyn AnyMachine>, String>,
    ) -> Result<(), End> {
        let machine = machine.map_err(|why| {
            End::Halted(format!(
                "the state machine could not be restored from the snapshot at slot {upto}: {why}"
            ))
        })?;
        self.machine.reclaim(machine, upto);
        if let Some((_, began)) = self.snapshots.restoring.take() {
            let took = began.elapsed();
            self.shared.metrics.snapshot_install_duration.record(took);
            log!(info, self, %upto, millis = took.as_millis() as u64, "the state machine is restored");
        }
        self.shared.metrics.applied_index.set(self.machine.applied().0);
        self.answer_wanted(now);
        Ok(())
    }
}
