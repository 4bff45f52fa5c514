//! A handle to bytes that may be on disk.

use std::{
    fmt,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use kvstore_blobs::BlobId;
use triomphe::Arc;

use super::{
    cache::Extent,
    disk::{Disk, Epoch, FIRST_EPOCH},
    interrupt,
    queues::{Buffer, Ticket, UnloadedPages},
};

/// An immutable byte string in the cache, on disk, or both. Its bytes are deleted once the last clone is
/// dropped and no checkpoint refers to them.
#[derive(Clone)]
pub(crate) struct Blob(Arc<Inner>);

struct Inner {
    disk: Disk,
    number: u64,
    len: u32,
    /// The [`Epoch`] of the last checkpoint that refers to this blob, or 0.
    epoch: AtomicU32,
    ticket: Ticket,
}

const _: () = assert!(size_of::<Inner>() == 40, "there is one for each value and each leaf");

impl Blob {
    /// Puts `bytes` into the cache, which writes them to disk when it unloads them.
    pub(in crate::store) fn new(disk: &Disk, bytes: Buffer) -> Self {
        Self::with_siblings(disk, None, bytes)
    }

    pub(super) fn with_siblings(disk: &Disk, siblings: Option<UnloadedPages>, bytes: Buffer) -> Self {
        let cache = disk.cache();
        cache.make_space().unwrap_or_else(|error| interrupt::fail(error));
        // Values and rows are far smaller than 4 GiB.
        let blob = Self::with_number(disk, siblings, cache.next_number(), bytes.len() as u32, 0);
        cache.insert(blob.id(), &blob.0.ticket, bytes);
        blob
    }

    /// A blob of the checkpoint from which its group was opened.
    pub(super) fn on_disk(disk: &Disk, siblings: Option<UnloadedPages>, number: u64, len: u32) -> Self {
        let blob = Self::with_number(disk, siblings, number, len, FIRST_EPOCH);
        disk.cache().adopt(&blob.0.ticket, len);
        blob
    }

    fn with_number(
        disk: &Disk,
        siblings: Option<UnloadedPages>,
        number: u64,
        len: u32,
        epoch: Epoch,
    ) -> Self {
        let disk = disk.clone();
        let epoch = epoch.into();
        Self(Arc::new(Inner { disk, number, len, epoch, ticket: Ticket::new(siblings) }))
    }

    pub(super) fn siblings(&self) -> Option<&UnloadedPages> {
        self.0.ticket.siblings.as_ref()
    }

    /// Whether all pages of the table or string that this is a page of are known to be in memory.
    pub(in crate::store) fn are_siblings_cached(&self) -> bool {
        self.siblings().is_some_and(UnloadedPages::is_zero)
    }

    fn id(&self) -> BlobId {
        self.0.disk.id(self.0.number)
    }

    pub(super) fn number(&self) -> u64 {
        self.0.number
    }

    pub(in crate::store) fn len(&self) -> usize {
        self.0.len as usize
    }

    pub(super) fn is_unique(&self) -> bool {
        self.0.is_unique()
    }

    pub(in crate::store) fn is_cached(&self) -> bool {
        self.0.disk.cache().contains(self.id(), &self.0.ticket)
    }

    /// The bytes, from the cache or else from disk into the cache.
    pub(in crate::store) fn load(&self) -> Buffer {
        interrupt::count_blob(self.len());
        if interrupt::is_trial() {
            return self.peek();
        }
        let cache = self.0.disk.cache();
        let ticket = &self.0.ticket;
        cache.get(self.id(), ticket).unwrap_or_else(|| {
            let bytes = self.read();
            cache.admit(self.id(), ticket, bytes.clone());
            bytes
        })
    }

    /// Like [`load`](Self::load), but leaves the cache as it is.
    pub(super) fn peek(&self) -> Buffer {
        self.0.disk.cache().peek(self.id(), &self.0.ticket).unwrap_or_else(|| self.read())
    }

    fn read(&self) -> Buffer {
        interrupt::before_waiting();
        let bytes = if interrupt::is_checking() {
            self.0.disk.cache().read(self.id(), Some(self.len()))
        } else {
            self.0.disk.read(self.0.number, Some(self.len()))
        };
        Arc::new(bytes.unwrap_or_else(|error| interrupt::fail(error)))
    }

    /// Keeps the blob on disk until a later checkpoint has replaced the one of `epoch`.
    pub(super) fn retain(&self, epoch: Epoch) {
        self.0.epoch.fetch_max(epoch, Relaxed);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let id = self.disk.id(self.number);
        let is_on_disk = self.disk.cache().remove(id, &self.ticket);
        if is_on_disk {
            self.disk.release(Extent { id, len: self.len }, *self.epoch.get_mut());
        }
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Blob").field("number", &self.0.number).field("len", &self.0.len).finish()
    }
}
