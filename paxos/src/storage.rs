//! The `Storage` trait, in which acceptors persist their promises and accepted entries.
//!
//! One store serves all groups of one node. The driver runs it on a dedicated thread and makes one call at a
//! time. Data that [`Storage::write`] has acknowledged with `sync` set must survive, intact, every failure
//! except the loss of the disk. A store must report any data that it cannot return intact.

use alloc::{boxed::Box, collections::BTreeMap, string::String, sync::Arc, vec::Vec};
use core::ops::Range;
use std::path::PathBuf;

use async_trait::async_trait;

use crate::types::{Accepted, Ballot, ClusterId, GroupId, HardState, Identity, Incarnation, NodeId, Slot};
pub use crate::types::{WriteBatch, WriteOp};

/// The contents of a store when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The store's cluster, node and storage ids.
    pub identity: Identity,
    /// The new incarnation, from [`next_incarnation`]. It is already durable.
    pub incarnation: Incarnation,
    /// Every group that has stored state.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// Problems found during recovery. Empty for an intact store after a graceful shutdown.
    pub findings: Vec<Finding>,
}

/// The recovered state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The group's hard state.
    pub hard_state: HardState,
    /// All slots up to this one have been trimmed.
    pub trimmed: Slot,
    /// The ballot and payload length of every intact entry, by slot.
    pub index: BTreeMap<Slot, IndexEntry>,
    /// Slots whose records are damaged. Disjoint from `index`.
    pub damaged: Vec<Slot>,
}

/// The metadata of a stored entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexEntry {
    /// The ballot at which the entry was accepted.
    pub ballot: Ballot,
    /// The length of its payload in bytes.
    pub bytes: u32,
}

/// A problem found during recovery. A store never repairs or truncates data without reporting a finding.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// A crash interrupted the last write, which has been discarded. It was never acknowledged.
    TornTail {
        /// A description of the discarded data, for logging.
        detail: String,
    },
    /// Entry records are missing or failed their checksum; [`RecoveredGroup::damaged`] lists their slots.
    /// Damage to a hard state or to the store's own metadata is reported as [`StorageError::Corrupt`]
    /// instead, because the node could not vote safely.
    Damaged {
        /// The affected group.
        group: GroupId,
        /// A description of the damage, for logging.
        detail: String,
    },
}

/// A storage failure.
///
/// After [`StorageError::NoRoom`], the store is unchanged and remains usable. After [`StorageError::Io`],
/// [`StorageError::Full`], or [`StorageError::Corrupt`] from a write, every later call fails with
/// [`StorageError::Poisoned`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The disk has too little free space for a batch. Nothing was written, and the store remains usable. The
    /// driver retries the returned batch until it fits, so the node behaves as if its disk were slow.
    #[error("not enough disk space while {doing}: {cause}")]
    NoRoom {
        /// The batch that was not written.
        batch: WriteBatch,
        /// The operation that failed.
        doing: String,
        /// The operating system's error.
        cause: Arc<std::io::Error>,
    },
    /// The disk filled up during a write. Acknowledged data is safe, but the store accepts no more writes. A
    /// store that checks for space before writing returns [`NoRoom`](Self::NoRoom) instead.
    #[error("disk full while {doing}: {cause}; free space and restart the node")]
    Full {
        /// The operation that failed.
        doing: String,
        /// The operating system's error.
        cause: Arc<std::io::Error>,
    },
    /// A read, write, sync, create or rename failed.
    #[error("storage failed while {doing}: {cause}")]
    Io {
        /// The operation that failed, including the path.
        doing: String,
        /// The operating system's error.
        cause: Arc<std::io::Error>,
    },
    /// Stored data failed its checksum or is inconsistent.
    #[error("storage is damaged: {0}")]
    Corrupt(String),
    /// The store belongs to another cluster or node.
    #[error(
        "{directory} belongs to {what} {found}, not to {expected}; point the node at its own data directory"
    )]
    WrongIdentity {
        /// The store's location.
        directory: String,
        /// "cluster" or "node".
        what: &'static str,
        /// The id recorded in the store.
        found: String,
        /// The id with which the store was opened.
        expected: String,
    },
    /// The directory holds an unsupported format or is not a store.
    #[error("{directory} has storage format {found}, but this version supports format {expected}")]
    WrongFormat {
        /// The store's location.
        directory: String,
        /// The format found.
        found: String,
        /// The supported format.
        expected: String,
    },
    /// Another process has the store open.
    #[error("{directory} is in use by another process; only one process can open a data directory")]
    Locked {
        /// The store's location.
        directory: String,
    },
    /// The caller violated the contract, for example by writing before `recover`.
    #[error("invalid use of the storage: {0}")]
    Misuse(String),
    /// The store is unusable because of the contained earlier error.
    #[error("storage is closed after an earlier failure: {0}")]
    Poisoned(Arc<Self>),
}

impl StorageError {
    /// Wraps an IO error as `Full` if the disk or quota is exhausted, and otherwise as `Io`.
    pub fn io(doing: impl Into<String>, cause: std::io::Error) -> Self {
        let doing = doing.into();
        let cause = Arc::new(cause);
        match cause.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                Self::Full { doing, cause }
            }
            _ => Self::Io { doing, cause },
        }
    }

    /// Converts [`Full`](Self::Full) into [`NoRoom`](Self::NoRoom) with `batch`, and leaves other errors
    /// unchanged. Use this only if nothing of the batch has been written.
    #[must_use]
    pub fn with_batch(self, batch: WriteBatch) -> Self {
        match self {
            Self::Full { doing, cause } => Self::NoRoom { batch, doing, cause },
            other => other,
        }
    }

    /// The `Poisoned` error that later calls return after this error.
    #[must_use]
    pub fn poisoned(&self) -> Self {
        match self {
            Self::Poisoned(_) => self.clone(),
            first => Self::Poisoned(Arc::new(first.clone())),
        }
    }
}

/// The cluster and node that open a store. An existing store checks them, and a new store records them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

/// The incarnation that follows `last`, which is zero for a new store. It is greater than `last` and at least
/// the Unix time in milliseconds, so that a store recreated after a disk loss does not reuse earlier
/// incarnations.
pub fn next_incarnation(last: Incarnation) -> Incarnation {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let milliseconds = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    #[cfg(feature = "testing")]
    let milliseconds =
        milliseconds.saturating_add(CLOCK_ERROR_MS.load(core::sync::atomic::Ordering::Relaxed));
    Incarnation(last.0.saturating_add(1).max(milliseconds))
}

/// Puts the clock of a test's writer process ahead, because a correct clock hides a lost incarnation.
#[cfg(feature = "testing")]
pub(crate) static CLOCK_ERROR_MS: core::sync::atomic::AtomicU64 = core::sync::atomic::AtomicU64::new(0);

/// The durable storage of one node, shared by its groups.
///
/// # Calls
///
/// The driver first calls [`recover`](Self::recover) once, then the other methods one at a time, and finally
/// [`close`](Self::close) unless it crashes. All calls come from one dedicated thread inside a tokio runtime,
/// so an implementation may block. The implementation's constructor handles paths, options, locks and
/// identity checks.
///
/// # Batches
///
/// The operations of a batch take effect atomically and in order. Slots may be written in any order, with
/// gaps, and may be overwritten. A group's promised ballot never decreases. Trimming is permanent: a
/// [`WriteOp::Accept`] or [`WriteOp::Trim`] at or below the trim point has no effect. A removed group may be
/// created again, and then starts empty.
///
/// # Crash consistency
///
/// Batches take effect in call order. After a crash (`kill -9` or power failure), the store holds a prefix of
/// the batches, each one complete. That prefix includes the last `write` that returned `Ok` with `sync` set.
///
/// # Errors
///
/// After a failed write it is unknown what reached the disk. The implementation must never retry a sync, and
/// must fail every later call with [`StorageError::Poisoned`]. Reading a damaged record fails with
/// [`StorageError::Corrupt`]; a damaged record must never be returned as data or treated as absent.
///
/// A full disk need not be fatal. An implementation that detects it *before* changing anything returns the
/// batch in [`StorageError::NoRoom`]. The driver retries that batch, ahead of any other, until it fits. Reads
/// continue in the meantime.
#[async_trait]
pub trait Storage: Send + 'static {
    /// Verifies every record and returns the store's contents. Called once, before any other method except
    /// [`close`](Self::close).
    ///
    /// The new incarnation is durable on return.
    async fn recover(&mut self) -> Result<Recovered, StorageError>;

    /// Applies a batch atomically across all of its groups. It is durable on return if `batch.sync` is set.
    ///
    /// A call performs at most one sync regardless of the number of groups and operations, apart from
    /// occasional maintenance. A batch that violates the contract, by writing slot 0 or lowering a promise,
    /// fails with [`StorageError::Misuse`] and changes nothing.
    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError>;

    /// Reads the stored entries in `slots`, in order, skipping empty slots. Always returns the first entry,
    /// and continues while the total [`Entry::size`](crate::Entry::size) is at most `max_bytes`. An empty or
    /// reversed range has no entries.
    ///
    /// A damaged slot within that limit fails the call with [`StorageError::Corrupt`]. This does not poison
    /// the store: other reads may succeed, and writing the slot repairs it.
    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError>;

    /// Frees a bounded part of the space of trimmed and removed entries, and returns whether to call it again. After
    /// a trim or a removal, and every ten seconds, the node calls it while it has nothing else for the store. A
    /// store needs it only if freeing takes too long for one write, and must not wait for later ones. An error is
    /// fatal.
    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Checks that the store could be opened again, and rewrites what it can. A node calls this about once per minute,
    /// and reads the entries itself, so it should be quick. After [`StorageError::Corrupt`], the node does not vote until a
    /// later call succeeds, so do not return it for a lack of space or descriptors. Any other error is fatal.
    async fn check_files(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// The store's directory, followed by any entries in it that keep their inode while the store is open. Called
    /// once, after [`recover`](Self::recover).
    ///
    /// The node votes only while all of them are in place. It also keeps the files `origin` and `copied` in the
    /// directory, to notice that it runs on a copy. With the default, it does neither.
    fn paths(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Makes all writes durable and releases the store. This is the last call.
    async fn close(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

#[async_trait]
impl<S: Storage + ?Sized> Storage for Box<S> {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        (**self).recover().await
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        (**self).write(batch).await
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        (**self).read(group, slots, max_bytes).await
    }

    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        (**self).reclaim().await
    }

    async fn check_files(&mut self) -> Result<(), StorageError> {
        (**self).check_files().await
    }

    fn paths(&self) -> Vec<PathBuf> {
        (**self).paths()
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        (**self).close().await
    }
}
