//! The keys that a database has lost most recently, so that `WATCH` notices one that came and went.
//!
//! A removal keeps the revision of the key's last *write*. A key that was missing at revision `r` has existed since
//! if and only if it is stored or was removed with a revision above `r`. The expiry or eviction of old keys therefore
//! aborts nothing, even once their removals are forgotten.
//!
//! This is replicated state: it decides the outcome of `EXEC`.

use std::collections::{BTreeMap, VecDeque};

use triomphe::Arc;

use super::digest::mix;
use crate::spec::Shards;

/// The removals that all groups together remember of one database: three seconds at 10,000 per second, in 512 KiB.
const CLUSTER_REMOVALS: usize = 32 << 10;
/// With many groups, hash tags may still direct all removals to one.
const MIN_GROUP_REMOVALS: usize = 1 << 10;
/// Removals are shared with clones, skipped and forgotten in chunks of this many.
const CHUNK_REMOVALS: usize = 256;

/// A key that is gone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removal {
    pub(crate) hash: u64,
    /// The revision at which the key was last written, or came from another database.
    pub(crate) revision: u64,
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    removals: Vec<Removal>,
    max_revision: u64,
    digest: u64,
}

/// The default records nothing, as before cluster version 9.
#[derive(Clone, Debug, Default)]
pub(crate) struct Removals {
    /// How many removals are remembered, in addition to those in `open`.
    capacity: usize,
    /// Oldest first.
    full: VecDeque<Arc<Chunk>>,
    open: Chunk,
    /// No forgotten removal has a higher revision.
    pub(crate) forgotten: u64,
    /// The revision of the database's last `SWAPDB`, after which it has keys with older revisions.
    pub(crate) swapped: u64,
}

impl Removals {
    /// Records removals from now on, with the capacity for one of these groups.
    pub(super) fn enable(&mut self, shards: Shards) {
        self.capacity = MIN_GROUP_REMOVALS.max(CLUSTER_REMOVALS / shards.groups());
        self.forget_excess();
    }

    pub(super) fn empty_like(&self) -> Self {
        Self { capacity: self.capacity, ..Self::default() }
    }

    pub(crate) fn push(&mut self, removal: Removal) {
        if self.capacity == 0 {
            return;
        }
        let open = &mut self.open;
        open.removals.reserve_exact(CHUNK_REMOVALS - open.removals.len());
        open.removals.push(removal);
        open.max_revision = open.max_revision.max(removal.revision);
        open.digest = mix(open.digest ^ removal.hash).wrapping_add(removal.revision);
        if open.removals.len() < CHUNK_REMOVALS {
            return;
        }
        self.full.push_back(Arc::new(std::mem::take(open)));
        self.forget_excess();
    }

    fn forget_excess(&mut self) {
        while self.full.len() * CHUNK_REMOVALS > self.capacity
            && let Some(oldest) = self.full.pop_front()
        {
            self.forgotten = self.forgotten.max(oldest.max_revision);
        }
    }

    /// Records the `count` keys of a whole database at revision `now`. Visits them only if all can be remembered.
    pub(super) fn push_all(&mut self, removals: impl Iterator<Item = Removal>, count: u64, now: u64) {
        if count <= self.capacity as u64 {
            removals.take(count as usize).for_each(|removal| self.push(removal));
        } else if self.capacity > 0 {
            self.forgotten = now;
        }
    }

    pub(super) const fn mark_swapped(&mut self, now: u64) {
        if self.capacity > 0 {
            self.swapped = now;
        }
    }

    /// Whether a key may have been written and removed after its revision in `watched`, which is indexed by key hash.
    pub(crate) fn may_include(&self, watched: &BTreeMap<u64, u64>) -> bool {
        let Some(&earliest) = watched.values().min() else { return false };
        let is_watched = |it: &Removal| watched.get(&it.hash).is_some_and(|since| it.revision > *since);
        let recent = self.chunks().filter(|chunk| chunk.max_revision > earliest);
        self.forgotten > earliest || recent.flat_map(|chunk| &chunk.removals).any(is_watched)
    }

    /// Oldest first. Pushing them in this order rebuilds the same chunks.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Removal> {
        self.chunks().flat_map(|chunk| &chunk.removals).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.full.len() * CHUNK_REMOVALS + self.open.removals.len()
    }

    /// Whether nothing has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && self.forgotten == 0 && self.swapped == 0
    }

    pub(super) fn digest(&self) -> u64 {
        self.chunks().fold(mix(self.forgotten) ^ self.swapped, |sum, chunk| mix(sum) ^ chunk.digest)
    }

    fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.full.iter().map(|chunk| &**chunk).chain([&self.open])
    }
}
