//! The `SnapshotStore` trait.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::time::Duration;
use std::{io, path::Path};

use bytes::Bytes;

use super::SnapshotHeader;
use crate::{
    state_machine::SnapshotSource,
    types::{GroupId, Slot},
};

/// Stores the newest few snapshots of each of a node's groups, and any that is being received from a peer.
///
/// A stored snapshot is a byte stream that holds the [`SnapshotHeader`], the machine's state and checksums
/// over both. All stores share this format (see [`FileSnapshots`](super::FileSnapshots)). Peers receive the
/// same bytes, so the checksums work end to end.
///
/// # Concurrency
///
/// Methods are called concurrently from several threads, and may block. Each group has at most one
/// [`save`](Self::save) and one [`store_chunk`](Self::store_chunk) in progress, and any number of other
/// calls.
///
/// # Crash safety
///
/// A snapshot survives a crash (`kill -9` or power failure) once its [`save`](Self::save) or last
/// [`store_chunk`](Self::store_chunk) has returned. After a crash, any other snapshot must either be complete
/// or never be returned by the store.
///
/// # Errors
///
/// A failed [`save`](Self::save) or [`store_chunk`](Self::store_chunk) leaves older snapshots intact. The
/// caller may try again later with another snapshot, since space may have been freed.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Returns the group's newest intact snapshot and any newer damaged ones. Called when a group starts. It
    /// verifies every byte, so it may be slow. A snapshot in another version's format does not count as
    /// damaged, and fails the call with [`SnapshotError::WrongFormat`].
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError>;

    /// Writes a snapshot durably, then deletes all but the newest few. This must not disrupt a peer's
    /// transfer ([`read_chunk`](Self::read_chunk)) or an [open reader](Self::open).
    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError>;

    /// Opens the machine's state in a snapshot, for [`StateMachine::restore`](crate::StateMachine::restore).
    /// The reader must report damage as an error, never as wrong data or an early end of file.
    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn io::Read + Send>, SnapshotError>;

    /// Reads up to `max_bytes` at `offset`, for sending to a peer. The chunk is empty at or beyond the end.
    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError>;

    /// Stores a chunk of a peer's snapshot.
    ///
    /// The chunk is appended if it starts exactly where the stored bytes end, and is ignored otherwise. A
    /// group has one transfer at a time: a chunk at offset 0 with a different slot or total length discards
    /// the current one and starts a new one.
    ///
    /// The verifiable prefix of a transfer survives a restart. After the last chunk the snapshot is verified
    /// and made durable, and becomes one of this node's snapshots. If that fails, all its chunks are
    /// discarded.
    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError>;

    /// Durably deletes everything stored for the group. After an error, any of it may remain, or reappear
    /// after a crash.
    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError>;

    /// Durably keeps a wrong state that a peer's is about to replace, in place of the group's previous one. No other method
    /// but [`open_aside`](Self::open_aside) returns it. It may run concurrently with [`save`](Self::save).
    ///
    /// With the default, a state is replaced without a copy.
    fn set_aside(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        let _ = (header, source);
        Err(SnapshotError::Off("the store does not implement `set_aside`".into()))
    }

    /// Like [`set_aside`](Self::set_aside), but into a second place, so that the state in the first one stays. The node
    /// calls it while no operator has dismissed the report of that state.
    ///
    /// With the default, the replacement waits for that dismissal.
    fn set_aside_again(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        let _ = (header, source);
        let why = "the store has one place, and its state is still reported; end that with 'member dismiss'";
        Err(SnapshotError::io("setting a second state aside", io::Error::other(why)))
    }

    /// The slot and the machine's bytes of the state that was last [set aside](Self::set_aside).
    #[allow(clippy::type_complexity)]
    fn open_aside(&self, group: GroupId) -> Result<Option<(Slot, Box<dyn io::Read + Send>)>, SnapshotError> {
        let _ = group;
        Ok(None)
    }

    /// A store that implements [`CheckpointStore`] returns `Some(self)`. With any other store, a
    /// [`Persistent`](crate::Persistent) machine gets periodic full snapshots, like an in-memory machine.
    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        None
    }

    /// A store that implements [`MetadataStore`] returns `Some(self)`. With any other store, the node does
    /// not notice that it died while applying a command, forgets its evidence of rolled-back disks
    /// (`paxos/book/internals/protocol.md#rolled-back-disks`) when it restarts, and cannot confirm that a
    /// poison command (`paxos/book/library/service.md#poison-commands`) may be skipped.
    fn metadata(&self) -> Option<&dyn MetadataStore> {
        None
    }

    /// The store's directory, if it has one. The node votes only while that is in place, because its log is trimmed.
    fn directory(&self) -> Option<&Path> {
        None
    }
}

/// A [`SnapshotStore`] that also keeps a few small, opaque records per group.
/// [`remove_group`](SnapshotStore::remove_group) deletes them.
pub trait MetadataStore {
    /// Returns the record that was last written. It may be followed by other bytes, since a record delimits
    /// and checks itself.
    fn read_metadata(&self, group: GroupId, kind: Metadata) -> Result<Option<Vec<u8>>, SnapshotError>;

    /// Replaces a record, with the guarantee that [`Metadata::is_durable`] selects. Calls for one group never
    /// overlap.
    fn write_metadata(&self, group: GroupId, kind: Metadata, bytes: &[u8]) -> Result<(), SnapshotError>;
}

/// The kind of a record in a [`MetadataStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Metadata {
    /// How far the state machine has got, and where it has failed.
    Progress,
    /// The commands that the group has agreed to skip.
    Skips,
    /// What the replica knows of its peers' disks and of recent leaders, to detect
    /// rolled-back disks (`paxos/book/internals/protocol.md#rolled-back-disks`).
    Evidence,
    /// Whether the replica's state is wrong or disputed, and whether a vote has replaced one.
    Repair,
    /// The last digest of a service's state, which a replay by another executable must reproduce.
    Digest,
}

impl Metadata {
    /// If `true`, a write must be atomic, and durable when it returns. Otherwise it only has to survive a
    /// crash of the process, and must be fast, since it may happen in the event loop before each command.
    pub const fn is_durable(self) -> bool {
        matches!(self, Self::Skips | Self::Repair)
    }
}

/// A [`SnapshotStore`] that also keeps one checkpoint per group, for [`Persistent`](crate::Persistent)
/// machines.
///
/// A checkpoint has the form of a snapshot, but holds only the state that is not in the machine's database.
/// The methods of [`SnapshotStore`] never return it; [`remove_group`](SnapshotStore::remove_group) deletes
/// it.
pub trait CheckpointStore {
    /// Replaces the group's checkpoint, whatever its slot; on return the new one is durable. An error or a
    /// crash leaves the old one or the new one. Never called while [`save`](SnapshotStore::save) runs for the
    /// group.
    fn save_checkpoint(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError>;

    /// Verifies the group's whole checkpoint, and returns its header and the machine's bytes. Fails with
    /// [`SnapshotError::Damaged`] if the verification fails.
    #[allow(clippy::type_complexity)]
    fn open_checkpoint(
        &self,
        group: GroupId,
    ) -> Result<Option<(SnapshotHeader, Box<dyn io::Read + Send>)>, SnapshotError>;

    /// Deletes the group's full snapshots at or below `upto`. They may reappear after a crash.
    fn remove_snapshots(&self, group: GroupId, upto: Slot) -> Result<(), SnapshotError>;
}

/// The snapshots that a store found for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The newest intact snapshot.
    pub newest: Option<SnapshotHeader>,
    /// Newer, damaged snapshots, each with its slot and the reason. They are set aside, and not reported again.
    pub damaged: Vec<(Slot, String)>,
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The length of the whole snapshot, in bytes.
    pub total: u64,
    /// The chunk's bytes.
    pub data: Bytes,
}

/// The progress of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// This many bytes from the start have been stored.
    UpTo(u64),
    /// The snapshot is complete and durable.
    Whole(Box<SnapshotHeader>),
}

/// Why a snapshot could not be saved or read.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The disk is full.
    #[error("disk full while {doing}: {cause}; free up space so that the next snapshot can be saved")]
    Full {
        /// The operation that failed.
        doing: String,
        /// The underlying error.
        cause: Arc<io::Error>,
    },
    /// An I/O operation failed.
    #[error("the snapshot store failed while {doing}: {cause}")]
    Io {
        /// The operation that failed, with its path.
        doing: String,
        /// The underlying error.
        cause: Arc<io::Error>,
    },
    /// The snapshot does not exist, or has been deleted.
    #[error("there is no snapshot of group {group} at slot {upto}")]
    Missing {
        /// The snapshot's group.
        group: GroupId,
        /// The snapshot's slot.
        upto: Slot,
    },
    /// The snapshot failed verification.
    #[error("the snapshot of group {group} at slot {upto} is damaged: {detail}")]
    Damaged {
        /// The snapshot's group.
        group: GroupId,
        /// The snapshot's slot.
        upto: Slot,
        /// A description of the damage.
        detail: String,
    },
    /// The state machine failed to write its state.
    #[error("the state machine could not write its state: {0}")]
    Source(String),
    /// Another process has the store open.
    #[error("{directory} is in use by another process; only one process may open a snapshot directory")]
    Locked {
        /// The locked directory.
        directory: String,
    },
    /// A directory sync failed, so an earlier save or deletion may not be durable. The store rejects all
    /// changes until it is reopened.
    #[error("after an earlier failure, the snapshot store rejects all changes until it is reopened: {0}")]
    Poisoned(String),
    /// Snapshots are disabled for the group: there is no store, the state machine provides none, or the store
    /// is [`Poisoned`](Self::Poisoned).
    #[error("the group takes no snapshots: {0}")]
    Off(String),
    /// The state machine cannot be frozen at this slot yet: it is being restored, or it started ahead of the
    /// log.
    #[error(
        "the state machine is not at slot {upto}: it is being restored, or still ahead of the log; try \
         again later"
    )]
    Unready {
        /// The slot of the requested snapshot.
        upto: Slot,
    },
    /// The group has too many pending administrative requests. Nothing was done.
    #[error("the group has too many pending administrative requests; retry in {retry_after:?}")]
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The store panicked, or the state machine panicked while writing its state.
    #[error("{0}")]
    Panicked(String),
    /// The snapshot has another version's format. It is left untouched.
    #[error(
        "the snapshot of group {group} at slot {upto} has format {found}, but this version supports format \
         {expected}; run the version that wrote it"
    )]
    WrongFormat {
        /// The snapshot's group.
        group: GroupId,
        /// The snapshot's slot.
        upto: Slot,
        /// The snapshot's format version.
        found: u8,
        /// The format version that this program reads.
        expected: u8,
    },
    /// The group has stopped.
    #[error("the group has stopped: {0}")]
    Stopped(String),
}

impl SnapshotError {
    /// Wraps an I/O error as `Full` if the disk or quota is exhausted, and as `Io` otherwise.
    pub fn io(doing: impl Into<String>, cause: io::Error) -> Self {
        let doing = doing.into();
        let cause = Arc::new(cause);
        match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { doing, cause },
            _ => Self::Io { doing, cause },
        }
    }
}

impl<S: SnapshotStore + ?Sized> SnapshotStore for Box<S> {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        (**self).newest(group)
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        (**self).save(header, source)
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn io::Read + Send>, SnapshotError> {
        (**self).open(group, upto)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        (**self).read_chunk(group, upto, offset, max_bytes)
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        (**self).store_chunk(group, upto, offset, chunk)
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        (**self).remove_group(group)
    }

    fn set_aside(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        (**self).set_aside(header, source)
    }

    fn set_aside_again(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        (**self).set_aside_again(header, source)
    }

    fn open_aside(&self, group: GroupId) -> Result<Option<(Slot, Box<dyn io::Read + Send>)>, SnapshotError> {
        (**self).open_aside(group)
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        (**self).checkpoints()
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        (**self).metadata()
    }

    fn directory(&self) -> Option<&Path> {
        (**self).directory()
    }
}
