//! Storage in a purpose-built write-ahead log, with one write and one sync per commit for all groups.
//!
//! The log is a sequence of segments, which are files zero-filled in advance. Each commit is one [frame],
//! written only after the previous frame is durable. A crash can therefore tear only the last frame, and an
//! invalid earlier frame means damage. The first frame of a segment repeats the store record and all group
//! records, so older segments are needed only for their entries. Segments are released oldest first, and
//! their files are reused. Entries that idle groups still hold in the oldest segment are moved to the end of
//! the log incrementally, as part of other commits. The log is thus always a complete history from its first
//! frame onward. An idle log also deletes its spare files, truncates unused space, and compacts without
//! waiting for other commits.
//!
//! The `durable` module, which all engines share, verifies that every expected record is present, intact and
//! current. It also records the number of the last durable commit, which distinguishes a torn last frame from
//! one that was acknowledged and damaged later. That number is synced when the store is closed.
//!
//! ```text
//! wal/segment-0000000000000001    the number is in every frame, too
//! wal/spare-0000000000000001      zeros, or the contents of an old segment
//! ```

mod activity;
mod blocks;
mod disk;
mod frame;
mod log;
mod replay;
mod spares;
#[cfg(test)]
mod tests;

use std::path::Path;

use paxos::storage::{Owner, StorageError};

pub(crate) use self::log::WORKING_BYTES;
use self::{blocks::BLOCK_BYTES, disk::Disk, log::Log};
use crate::log::durable::{Remains, Store, storage_by_store};

/// Storage in a write-ahead log. Each batch costs one write and one sync of a preallocated file. Writes
/// bypass the page cache (`O_DIRECT`) if the filesystem supports it.
///
/// Survives `kill -9` and power failures. The index (about 100 bytes per entry) is kept in memory, but
/// payloads are not. Batches that do not require a sync are buffered, up to 1 MiB, and written with the next
/// batch that does.
///
/// A busy log keeps its files for reuse. Once it has been nearly idle for 20 seconds,
/// [`reclaim`](paxos::Storage::reclaim) shrinks it to at most twice its live records plus 16 MiB.
#[derive(Debug)]
pub struct Wal(Store<Log>);

storage_by_store!(Wal);

/// Layout options for a [`Wal`]. They may differ each time the store is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalOptions {
    /// The target segment size in bytes, at least 16 KiB. A log starts with smaller segments, and a larger
    /// commit gets a segment sized to fit it. A busy log keeps up to seven spare segments.
    pub segment_bytes: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20 }
    }
}

impl WalOptions {
    /// Sets the target segment size in bytes.
    #[must_use]
    pub fn segment_bytes(mut self, bytes: u64) -> Self {
        self.segment_bytes = bytes;
        self
    }
}

impl Wal {
    /// Claims `directory` for `owner`, creating it if necessary. The files are opened later, by
    /// [`recover`](paxos::Storage::recover).
    pub fn open(directory: impl AsRef<Path>, owner: Owner) -> Result<Self, StorageError> {
        open_wal(directory, owner, WalOptions::default())
    }
}

pub(crate) async fn remains(directory: &Path, owner: Owner) -> Result<Option<Remains>, StorageError> {
    let segment_bytes = WalOptions::default().segment_bytes;
    let log = |directory: &Path| Log::new(directory.join("wal"), segment_bytes, Disk::failing_at(u64::MAX));
    Remains::find(directory, "wal", owner, log).await
}

/// Like [`Wal::open`], with the given options.
pub fn open_wal(directory: impl AsRef<Path>, owner: Owner, options: WalOptions) -> Result<Wal, StorageError> {
    open_wal_with_fault(directory, owner, options, u64::MAX)
}

/// Like [`open_wal`], but file operation number `call`, counted from 0, and
/// all later ones fail with an I/O error. A failing write writes half of its data.
pub fn open_wal_with_fault(
    directory: impl AsRef<Path>,
    owner: Owner,
    options: WalOptions,
    call: u64,
) -> Result<Wal, StorageError> {
    const MIN_SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES as u64;
    if options.segment_bytes < MIN_SEGMENT_BYTES {
        return Err(StorageError::Misuse(format!(
            "segments of {} bytes; at least {MIN_SEGMENT_BYTES} are needed",
            options.segment_bytes
        )));
    }
    let directory = directory.as_ref();
    let log = Log::new(directory.join("wal"), options.segment_bytes, Disk::failing_at(call));
    Store::open(directory, "wal", owner, log).map(Wal)
}
