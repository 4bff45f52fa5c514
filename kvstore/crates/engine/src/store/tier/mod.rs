//! Values on disk.
//!
//! In a tiered store, every large string, packed collection, chunk and leaf is an immutable [`Blob`]. The
//! store holds only handles. The bytes are in the node's [`ValueCache`], on disk, or in both places.
//!
//! Keys, tree branches and small values stay in memory. A branch holds at most 112 bytes of each child's first key,
//! and reads the leaf if that prefix does not decide a comparison. A record holds a handle to its blob, along with
//! the sizes, digest and expiry times that metering and key expiry need. Whether a value is in memory is therefore
//! local to a node, and affects no reply, cost, digest or snapshot.
//!
//! **The cache.** One `ValueCache` per node holds the bytes of the hot blobs, and evicts them by S3-FIFO, which
//! resists scans. A write creates new blobs in the cache. They reach the blob store only when a background thread
//! evicts them, or at the next checkpoint, so a value that is overwritten earlier is never written there. Snapshots
//! and backups read one blob at a time and bypass the cache.
//!
//! **Reading.** Commands borrow slices, just as they do when all values are in memory. The store loads a blob when
//! its bytes are first needed, and the command's `Pins` keep them alive until it ends. A read error or a wrong
//! checksum unwinds out of the command and halts the replica, so no handler or script can turn it into a reply. A
//! query that must not wait for the disk is abandoned in the same way. Only the engine catches the unwinding; its
//! callers get an `io::Error`.
//!
//! **The memory of a command.** It depends on the reply and on what the command builds, not on the size of the
//! collections that it walks:
//!
//! - Searches and size checks use `Rows::scan` and `Rows::select`, which lend each row to a closure. Once a command
//!   has pinned 256 KiB, they and all lookups hold one leaf at a time, and keep only the rows that they return.
//!   Long strings are read the same way. `Rows::iter` and `Rows::range` pin every leaf that they pass, so use them
//!   only if the command needs all of those rows at once.
//! - A selection from a collection that is larger than the reply limit is measured before it is read into memory.
//! - A write moves the leaves that it has changed into blobs after every 128 edits. A bulk push or removal shares
//!   the unchanged leaves of a large table with its new version, without reading them. Below cluster version 3 it
//!   repacks them instead, because costs depend on the boundaries between leaves.
//!
//! **Waiting for the disk.** `machine/residency.rs` predicts which commands are *cold*, meaning that they need a
//! blob that is not cached. Each table and long string counts its unloaded pages, so a fully cached value is
//! recognized in constant time.
//!
//! | Case | What happens |
//! |---|---|
//! | A cold query | A trial run stops at the first missing blob. The query then runs on a blocking thread, on a clone of the store, in parallel with everything else. A group runs up to 32 at once. |
//! | A cold write | Before proposing it, the server runs it on a clone, which loads up to 16 MiB of its blobs. A replica that still lacks them applies that batch of log entries on a blocking thread: heartbeats continue, but the group's later commands wait. |
//! | A full cache | Log entries are applied on a blocking thread, which waits until the cache is within its capacity again. |
//!
//! **Checkpoints.** A checkpoint writes the blobs that are only in memory, then an *index*, which is a snapshot
//! with references in place of blobs, and finally a *root*, which atomically makes the new checkpoint the current
//! one. All three are in the blob store. A restart loads the index and replays the log after it. Peers and backups
//! receive ordinary snapshots.
//!
//! **Deleting.** Handles are reference-counted, so clones and the undo log keep their blobs. A blob is deleted when
//! its last handle is dropped or, if the last checkpoint refers to it, after the next checkpoint. At startup, blobs
//! that the index does not refer to are deleted.

mod blob;
pub(crate) mod cache;
mod disk;
mod index;
pub(crate) mod interrupt;
mod page;
mod pins;
mod queues;

pub(super) use self::{
    blob::Blob,
    index::{malformed, put_bytes, take_bytes, take_number},
    page::{Page, PageWriter},
    pins::Lease,
    queues::Buffer,
};
pub(crate) use self::{
    cache::ValueCache,
    disk::Disk,
    index::{Begun, Index, Opened, StubReader, StubWriter},
    interrupt::{catch_disk_errors, checking, is_trial, load_at_most, without_waiting, would_wait},
    pins::Pins,
};
