//! What a node knows about the use of its memory and its keys. None of it is replicated.

use std::{
    array, fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{Notify, futures::Notified};

use super::{
    access::{Aging, BYTES_PER_KEY, KeyId, Report, SHARDS, Shard, TICKS_PER_SECOND, Usage},
    candidate::Candidate,
    digest::key_hash,
    prefetch::PREFETCH_BATCH,
};
use crate::spec::{EvictionPolicy, EvictionSettings};

/// Adds up the memory of a node's state machines, and records accesses to their keys while an eviction policy
/// is selected. See [`Machine::report_to`](crate::Machine::report_to). Clones share their state.
#[derive(Clone)]
pub struct UsageTracker(Arc<Inner>);

struct Inner {
    footprint: AtomicU64,
    keys: AtomicU64,
    expiring_keys: AtomicU64,
    evicted_keys: AtomicU64,
    evicted_bytes: AtomicU64,
    changed: Notify,
    records_accesses: AtomicBool,
    shards: [Mutex<Shard>; SHARDS],
}

impl Default for UsageTracker {
    fn default() -> Self {
        Self(Arc::new(Inner {
            footprint: AtomicU64::default(),
            keys: AtomicU64::default(),
            expiring_keys: AtomicU64::default(),
            evicted_keys: AtomicU64::default(),
            evicted_bytes: AtomicU64::default(),
            changed: Notify::new(),
            records_accesses: AtomicBool::default(),
            shards: array::from_fn(|_| Mutex::default()),
        }))
    }
}

impl fmt::Debug for UsageTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsageTracker").field("used_memory", &self.used_memory()).finish_non_exhaustive()
    }
}

impl UsageTracker {
    /// The size of one report. The result of [`take_reports`](Self::take_reports) can be split at any
    /// multiple of it.
    pub const REPORT_BYTES: usize = Report::BYTES;

    /// The number of parts in which the history is exported.
    pub const PARTS: usize = SHARDS;

    /// The bytes that all keys, values and function libraries use, including the overhead of each key.
    #[inline]
    pub fn used_memory(&self) -> u64 {
        let history = if self.records_accesses() { self.keys() * BYTES_PER_KEY } else { 0 };
        self.0.footprint.load(Relaxed) + history
    }

    /// The number of keys that `policy` may evict.
    pub fn evictable_keys(&self, policy: EvictionPolicy) -> u64 {
        match policy {
            EvictionPolicy::NoEviction => 0,
            _ if policy.is_volatile() => self.0.expiring_keys.load(Relaxed),
            _ => self.keys(),
        }
    }

    /// The number of keys that the machines have evicted.
    pub fn evicted_keys(&self) -> u64 {
        self.0.evicted_keys.load(Relaxed)
    }

    /// The memory that these evictions have freed.
    pub fn evicted_bytes(&self) -> u64 {
        self.0.evicted_bytes.load(Relaxed)
    }

    /// Completes at the next change of the used memory or the number of keys. Changes are signalled only
    /// while an eviction policy is selected.
    pub fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    /// Sets the settings and the clock. `now` is the time since a fixed instant.
    pub fn configure(&self, settings: EvictionSettings, now: Duration) {
        let evicts = settings.policy.evicts();
        if !evicts && !self.records_accesses() {
            return;
        }
        let aging = Aging { now: (now.as_millis() * u128::from(TICKS_PER_SECOND) / 1_000) as u32, settings };
        self.shards().for_each(|mut shard| shard.aging = aging);
        self.0.records_accesses.store(evicts, Relaxed);
        if evicts {
            lock(&self.0.shards[fastrand::usize(..SHARDS)]).shrink_to_fit(self.keys());
        } else {
            self.shards().for_each(|mut shard| shard.clear());
        }
    }

    /// Reports of the reads since the previous call, for [`merge`](Self::merge) on the other nodes.
    pub fn take_reports(&self) -> Vec<u8> {
        let mut reports = Vec::new();
        self.shards().for_each(|mut shard| shard.take_reports(&mut reports));
        reports
    }

    /// Reports for all keys of one of the [`PARTS`](Self::PARTS).
    pub fn export(&self, part: usize) -> Vec<u8> {
        self.0.shards.get(part).map_or_default(|shard| lock(shard).export(part))
    }

    /// Records the accesses that another node has reported.
    pub fn merge(&self, reports: &[u8]) {
        if !self.records_accesses() {
            return;
        }
        let reports: Vec<_> = reports.as_chunks().0.iter().map(|bytes| Report::decode(*bytes)).collect();
        for reports in reports.chunk_by(|one, next| one.0.shard() == next.0.shard()) {
            let mut shard = self.shard(reports[0].0);
            for reports in reports.chunks(PREFETCH_BATCH) {
                reports.iter().for_each(|report| shard.prefetch(report.0));
                reports.iter().for_each(|report| shard.merge(*report, self.keys()));
            }
        }
    }

    /// Sets the [coldness](Candidate::coldness) of candidates from their access history.
    pub(crate) fn rank(&self, candidates: &mut [Candidate]) {
        // Shards are always locked in ascending order, so this cannot deadlock.
        let shards: Vec<_> = self.shards().collect();
        let id = |candidate: &Candidate| KeyId::of(candidate.victim.database, candidate.victim.hash);
        for candidates in candidates.chunks_mut(PREFETCH_BATCH) {
            candidates.iter().map(id).for_each(|id| shards[id.shard()].prefetch(id));
            for candidate in candidates {
                candidate.coldness = shards[id(candidate).shard()].coldness(id(candidate));
            }
        }
    }

    #[inline]
    pub(crate) fn records_accesses(&self) -> bool {
        self.0.records_accesses.load(Relaxed)
    }

    /// Loads the entries of keys, given as their database and hash, into the CPU cache.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = (u8, u64)>) {
        // Acquiring a lock stalls the CPU until earlier memory loads complete. Take all locks first, so that
        // the cache misses overlap.
        let mut ids: Vec<_> = keys.map(|(database, hash)| KeyId::of(database, hash)).collect();
        ids.sort_unstable_by_key(|id| id.shard());
        let by_shard = ids.chunk_by(|one, next| one.shard() == next.shard());
        let locked: Vec<_> = by_shard.map(|ids| (self.shard(ids[0]), ids)).collect();
        for (shard, ids) in &locked {
            ids.iter().for_each(|id| shard.prefetch(*id));
        }
    }

    pub(crate) fn touch(&self, database: u8, key: &[u8], is_read: bool) {
        let id = KeyId::of(database, key_hash(key));
        self.shard(id).touch(id, is_read, self.keys());
    }

    pub(crate) fn set_usage(&self, database: u8, key: &[u8], usage: Usage) {
        let id = KeyId::of(database, key_hash(key));
        self.shard(id).set(id, usage, self.keys());
    }

    /// The usage of a key if it is known, and the policy under which it is recorded.
    pub(crate) fn usage(&self, database: u8, key: &[u8]) -> (Option<Usage>, EvictionPolicy) {
        let id = KeyId::of(database, key_hash(key));
        let shard = self.shard(id);
        (shard.usage(id), shard.aging.settings.policy)
    }

    pub(crate) fn forget(&self, database: u8, key: &[u8]) {
        let id = KeyId::of(database, key_hash(key));
        self.shard(id).forget(id);
    }

    pub(crate) fn count_evictions(&self, keys: u64, footprint: u64) {
        self.0.evicted_keys.fetch_add(keys, Relaxed);
        self.0.evicted_bytes.fetch_add(footprint + keys * BYTES_PER_KEY, Relaxed);
    }

    /// Replaces one machine's share of the totals.
    pub(crate) fn update(&self, before: Share, now: Share) {
        if before == now {
            return;
        }
        self.0.footprint.fetch_add(now.footprint.wrapping_sub(before.footprint), Relaxed);
        self.0.keys.fetch_add(now.keys.wrapping_sub(before.keys), Relaxed);
        self.0.expiring_keys.fetch_add(now.expiring_keys.wrapping_sub(before.expiring_keys), Relaxed);
        if self.records_accesses() {
            // `FLUSHALL` does not remove the history of each key, so clear it here.
            if self.keys() == 0 {
                self.shards().for_each(|mut shard| shard.clear());
            }
            self.0.changed.notify_waiters();
        }
    }

    /// The number of keys in all machines.
    pub fn keys(&self) -> u64 {
        self.0.keys.load(Relaxed)
    }

    fn shard(&self, id: KeyId) -> MutexGuard<'_, Shard> {
        lock(&self.0.shards[id.shard()])
    }

    fn shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.0.shards.iter().map(lock)
    }
}

/// One machine's contribution to a tracker's totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) footprint: u64,
    pub(super) keys: u64,
    pub(super) expiring_keys: u64,
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}
