//! The interface between the state machine and a storage engine.

use std::{fmt, io};

use bytes::Bytes;

/// The most files that a store keeps open.
pub(crate) const MAX_OPEN_FILES: u64 = 512;

/// The name of a blob. Ids sort by group, then by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobId {
    /// The consensus group that owns the blob. The groups of a node share one store.
    pub group: u32,
    /// Chosen by the group, in ascending order.
    pub number: u64,
}

impl BlobId {
    /// The id of blob `number` of `group`.
    pub const fn new(group: u32, number: u64) -> Self {
        Self { group, number }
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "blob {} of group {}", self.number, self.group)
    }
}

/// A store of immutable byte strings.
///
/// Every method may block, and may be called from several threads at once. The caller never puts different
/// bytes under an id that it has used before, and verifies its own checksum of what it reads.
///
/// A crash may undo any of the puts and deletes since the last [`sync`](Self::sync), but must not leave part
/// of a blob. The store must never remove a blob on its own.
pub trait BlobStore: Send + Sync + fmt::Debug + 'static {
    /// Stores blobs. All threads can read them once this returns.
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()>;

    /// Reads a blob. A failure to read is an error, never `None`.
    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>>;

    /// Removes blobs, ignoring unknown ids. Their space may be reclaimed later.
    fn delete(&self, ids: &[BlobId]) -> io::Result<()>;

    /// Makes durable every put and delete that returned before this call.
    fn sync(&self) -> io::Result<()>;

    /// Returns the first `limit` ids of `from.group` that are not less than `from`, in ascending order.
    ///
    /// A node lists all ids at startup, so the cost should not depend on the size of the blobs.
    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>>;

    /// The bytes that the store occupies, including space that it has not yet reclaimed.
    fn disk_usage(&self) -> io::Result<u64>;

    /// Returns the space of deleted blobs to the file system, if there is enough to be worth the work. A node
    /// calls this about once per second, on a thread that may block for long. After an error of the kind
    /// [`io::ErrorKind::InvalidData`] it replaces the store, and after any other it reopens it.
    fn reclaim(&self) -> io::Result<()> {
        Ok(())
    }

    /// Checks quickly that the files which a restart needs are in place. An error names the file, and
    /// [raises an alarm](paxos::Persistent::file_check).
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Iterates over the ids of `group` in ascending order, and ends after an error. The caller may delete blobs
/// while it iterates.
pub fn ids(store: &dyn BlobStore, group: u32) -> impl Iterator<Item = io::Result<BlobId>> {
    const PAGE: usize = 4096;
    let mut from = Some(0);
    let mut page = Vec::new().into_iter();
    std::iter::from_fn(move || {
        if page.len() == 0 {
            let ids = match store.list(BlobId::new(group, from.take()?), PAGE) {
                Ok(ids) => ids,
                Err(error) => return Some(Err(error)),
            };
            from = ids.last().and_then(|last| last.number.checked_add(1));
            page = ids.into_iter();
        }
        page.next().map(Ok)
    })
}
