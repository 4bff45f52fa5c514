//! Work that may block, and its results.

use std::{boxed::Box, string::String, time::Duration, vec::Vec};

use super::{
    any_machine::AnyMachine,
    digest::{Computed, Frozen},
    query::Executed,
    read_queue::Attempt,
    run::Applied,
    store,
};
use crate::{
    core::Token,
    snapshot::{Chunk, Received, SnapshotError, SnapshotStore},
    types::{NodeId, Slot, Time},
    wire::audit::Round,
};

/// A call into the state machine or the snapshot store that must not run in the host's cycle. It owns
/// everything that it needs, which may include the machine.
pub(crate) struct Job {
    pub(crate) kind: JobKind,
    work: Box<dyn FnOnce(&mut Runner<'_>) + Send>,
}

/// What a [`Job`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobKind {
    Apply,
    SerialReads,
    ParallelReads,
    FreezeDigest,
    ComputeDigest,
    SaveSnapshot(Slot),
    SaveCheckpoint(Slot),
    Restore(Slot),
    LoadChunk,
    StoreChunk,
    RemoveSnapshots,
    /// Stores the poison guard's record of how far the machine has got.
    SaveProgress,
    /// Stores the replica's evidence of rolled-back disks.
    SaveEvidence,
    /// Stores whether the state awaits a repair.
    SaveRepair,
    /// Stores the last digest of the state.
    SaveDigest,
    SetAside,
}

impl JobKind {
    /// Whether [`Job::run`] needs the snapshot store.
    pub(crate) const fn uses_store(self) -> bool {
        matches!(
            self,
            Self::SaveSnapshot(_)
                | Self::SaveCheckpoint(_)
                | Self::Restore(_)
                | Self::LoadChunk
                | Self::StoreChunk
                | Self::RemoveSnapshots
                | Self::SetAside
        )
    }
}

impl Job {
    pub(super) fn new(kind: JobKind, work: impl FnOnce(&mut Runner<'_>) + Send + 'static) -> Self {
        Self { kind, work: Box::new(work) }
    }

    /// Runs the job on this thread. Its results must reach the host in order, each as an
    /// [`Event::Done`](super::Event::Done).
    pub(crate) fn run(
        self,
        store: Option<&dyn SnapshotStore>,
        clock: &dyn Fn() -> Time,
        report: &mut dyn FnMut(Done),
    ) {
        (self.work)(&mut Runner { store, clock, report });
    }
}

/// The resources of a running job.
pub(super) struct Runner<'a> {
    store: Option<&'a dyn SnapshotStore>,
    pub(super) clock: &'a dyn Fn() -> Time,
    report: &'a mut dyn FnMut(Done),
}

impl Runner<'_> {
    pub(super) fn now(&self) -> Time {
        (self.clock)()
    }

    pub(super) fn report(&mut self, done: Done) {
        (self.report)(done);
    }

    pub(super) fn store(&self) -> Result<&dyn SnapshotStore, SnapshotError> {
        self.store.ok_or_else(|| SnapshotError::Off("there is no store".into()))
    }

    /// Calls the store, and turns a panic into an error.
    pub(super) fn with_store<T>(
        &self,
        call: impl FnOnce(&dyn SnapshotStore) -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        store::call(|| call(self.store()?))
    }
}

/// A result of a [`Job`].
pub(crate) enum Done {
    Applied(Box<Applied>),
    SerialReads(SerialReads),
    ParallelRead {
        attempt: Attempt,
        /// The job takes no further read.
        is_last: bool,
    },
    DigestFrozen {
        machine: Box<dyn AnyMachine>,
        round: Round,
        frozen: Box<Frozen>,
    },
    Digested {
        round: Round,
        computed: Box<Computed>,
    },
    Saved(Saved),
    SetAside(Result<(), SnapshotError>),
    Restored {
        upto: Slot,
        machine: Result<Box<dyn AnyMachine>, String>,
    },
    /// A restore has failed for a reason that may pass.
    RestoreInterrupted {
        upto: Slot,
        machine: Box<dyn AnyMachine>,
        why: String,
    },
    ChunkLoaded {
        request: ChunkRequest,
        chunk: Result<Chunk, SnapshotError>,
    },
    ChunkStored {
        upto: Slot,
        stored: Result<Received, SnapshotError>,
        /// The snapshot's state, if this was its last chunk and it could be opened.
        opened: Option<store::Opened>,
    },
}

/// A finished batch of serial reads.
pub(crate) struct SerialReads {
    pub(super) machine: Box<dyn AnyMachine>,
    pub(super) executed: Vec<Executed>,
    /// The reads that the batch had no time for.
    pub(super) postponed: Vec<Token>,
    /// `None` if a query was declared slow, which says nothing about the others.
    pub(super) took: Option<Duration>,
}

/// A finished attempt to save a snapshot or a checkpoint.
pub(crate) struct Saved {
    pub(super) upto: Slot,
    pub(super) is_checkpoint: bool,
    pub(super) began: Time,
    pub(super) bytes: Result<u64, SnapshotError>,
}

/// A chunk that a peer has requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkRequest {
    pub(super) to: NodeId,
    pub(super) upto: Slot,
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
}
