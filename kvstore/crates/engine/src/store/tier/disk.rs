//! One group's share of the blob store.

use std::{
    collections::BTreeMap,
    fmt, io, mem,
    sync::{Arc, Mutex},
};

use kvstore_blobs::BlobId;

use super::cache::{Cache, Damage, Extent, ValueCache, lock};

/// Numbers the checkpoints of a group since it was opened, in the order in which they begin.
pub(super) type Epoch = u32;

/// The epoch of the checkpoint from which a group was opened.
pub(super) const FIRST_EPOCH: Epoch = 1;

/// Where the blobs of one group go. Each blob holds a clone.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Inner>);

struct Inner {
    cache: ValueCache,
    group: u32,
    damage: Damage,
    retained: Mutex<Retained>,
}

/// The dead blobs that a restart would still need.
struct Retained {
    /// The newest durable checkpoint. A later one that failed may be durable as well.
    durable: Epoch,
    /// The dead blobs, grouped by the epoch of the last checkpoint that refers to them.
    extents: BTreeMap<Epoch, Vec<Extent>>,
}

impl Disk {
    /// Opens the share of `group`, and also returns the numbers of its existing blobs, ascending.
    pub(crate) fn open(cache: &ValueCache, group: u32) -> io::Result<(Self, Vec<u64>)> {
        let numbers = cache.inner().list(group)?;
        let retained = Mutex::new(Retained { durable: FIRST_EPOCH, extents: BTreeMap::new() });
        let damage = cache.inner().reset_damage(group);
        Ok((Self(Arc::new(Inner { cache: cache.clone(), group, damage, retained })), numbers))
    }

    pub(crate) fn cache(&self) -> &Cache {
        self.0.cache.inner()
    }

    pub(super) fn group(&self) -> u32 {
        self.0.group
    }

    pub(super) fn id(&self, number: u64) -> BlobId {
        BlobId::new(self.0.group, number)
    }

    /// Whether a string or a packed collection of this size becomes a blob.
    pub(in crate::store) fn accepts(&self, bytes: usize) -> bool {
        bytes >= self.cache().min_value_bytes()
    }

    /// The first failure to read a blob.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.0.damage.get().map(String::as_str)
    }

    /// Reads a blob. A failure marks the group as damaged.
    pub(super) fn read(&self, number: u64, len: Option<usize>) -> io::Result<Vec<u8>> {
        self.cache().read(self.id(number), len).map_err(|error| self.damaged(error))
    }

    /// Marks the group as damaged, and returns `error`.
    pub(super) fn damaged(&self, error: io::Error) -> io::Error {
        let _ = self.0.damage.set(error.to_string());
        error
    }

    /// Deletes a dead blob, as soon as a checkpoint after `epoch` is durable.
    pub(super) fn release(&self, extent: Extent, epoch: Epoch) {
        let mut retained = lock(&self.0.retained);
        if epoch < retained.durable {
            return self.cache().discard(extent);
        }
        retained.extents.entry(epoch).or_default().push(extent);
        self.cache().count_retained(extent);
    }

    /// Records that the checkpoint of `epoch` is durable.
    pub(super) fn advance(&self, epoch: Epoch) {
        let mut retained = lock(&self.0.retained);
        retained.durable = epoch;
        let needed = retained.extents.split_off(&epoch);
        let obsolete = mem::replace(&mut retained.extents, needed);
        drop(retained);
        obsolete.into_values().for_each(|extents| self.cache().reclaim(extents));
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        lock(&self.retained).extents.values().for_each(|extents| self.cache.inner().abandon(extents));
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("group", &self.0.group).finish_non_exhaustive()
    }
}
