//! Keyspace hits and misses. They are statistics of one node, not replicated state.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// How often queries have found the keys that they looked up. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct LookupCounters(Arc<[AtomicU64; 2]>);

impl LookupCounters {
    /// The lookups of keys that existed.
    pub fn hits(&self) -> u64 {
        self.0[1].load(Relaxed)
    }

    /// The lookups of keys that were missing or expired.
    pub fn misses(&self) -> u64 {
        self.0[0].load(Relaxed)
    }

    pub(crate) fn add(&self, lookups: &Lookups) {
        for (counter, count) in self.0.iter().zip(&lookups.counts).filter(|(_, count)| count.get() > 0) {
            counter.fetch_add(count.get(), Relaxed);
        }
    }
}

/// The lookups of one query.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    /// Misses and hits.
    counts: [Cell<u64>; 2],
    /// The address of the last key that was counted. Arguments lie in ascending order in one buffer, so a
    /// handler that looks at them twice, as `MGET` does, counts each once. `None` while no handler is
    /// counting.
    last_key: Cell<Option<usize>>,
}

impl Lookups {
    /// Runs the handler of a read command, and counts its lookups.
    #[inline]
    pub(crate) fn count_during<T>(&self, handler: impl FnOnce() -> T) -> T {
        self.last_key.set(Some(0));
        let result = handler();
        self.last_key.set(None);
        result
    }

    #[inline]
    pub(crate) fn record(&self, key: &[u8], is_hit: bool) {
        if self.last_key.get().is_some_and(|last| last < key.as_ptr().addr()) {
            self.last_key.set(Some(key.as_ptr().addr()));
            self.counts[usize::from(is_hit)].update(|count| count + 1);
        }
    }

    pub(crate) fn add(&self, other: &Self) {
        self.counts
            .iter()
            .zip(&other.counts)
            .for_each(|(own, other)| own.update(|count| count + other.get()));
    }
}
