//! The keys and values of one database, organized by hash slot.
//!
//! This file has the lookups, and the steps that every write shares: `save` the old record for a rollback,
//! change its slot, and `count` the difference. The submodules build the writes of each type from them.

mod collections;
mod copy;
mod expired;
mod loader;
mod slots;
mod spared;
mod strings;
mod sums;
mod undo;

use std::mem;

pub(crate) use self::loader::Loader;
pub(super) use self::undo::Mark;
use self::{
    slots::Slots,
    spared::Spared,
    sums::Sums,
    undo::{Undo, UndoLog},
};
use super::{
    expiry::ExpiryIndex,
    prefetch::prefetch_records,
    record::{Contribution, HashedKey, POSITION_BITS, Record},
    removals::{Removal, Removals},
    tier::Disk,
};
use crate::spec::hash_slot;

/// All records, ordered by hash slot and then by key hash, so that iteration order is the same on every
/// replica.
///
/// Cloning takes a snapshot in microseconds, because pages and their hash slots are copy-on-write.
#[derive(Clone, Debug)]
pub struct Keyspace {
    slots: Slots,
    sums: Sums,
    expiry_index: ExpiryIndex,
    spared: Spared,
    /// The group's replicated clock, in Unix milliseconds. It is advanced by commands that carry a timestamp.
    /// Once it reaches a key's expiry time, the key is invisible to every reader.
    pub clock: u64,
    /// The revision of the last applied command. It counts all commands ever applied and is the same on every
    /// replica.
    pub revision: u64,
    /// The state of the key before the most recent write.
    pub(crate) previous: Previous,
    pub(crate) removals: Removals,
    undo_log: UndoLog<Self>,
    /// The longest string that is stored in one piece. Unlimited before cluster version 4, where the digest
    /// of a string can only be computed from all its bytes.
    max_flat_bytes: usize,
    /// A reusable buffer for assembling records. Empty between writes.
    scratch: Vec<u8>,
    /// Where writes put large values. `None` keeps them in memory.
    disk: Option<Disk>,
}

/// The state of a key before a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Previous {
    /// The key did not exist.
    Missing,
    /// The key had expired but had not been removed yet.
    Expired,
    /// The key existed, or its previous state is irrelevant.
    #[default]
    Present,
}

/// A smaller keyspace usually fits in the CPU cache, so prefetching would cost more than it saves.
const MIN_PREFETCH_KEYS: u64 = 4_096;

/// A keyspace with more keys than this is slow to free, so it is dropped on a background thread.
const MAX_KEYS_DROPPED_INLINE: u64 = 10_000;

/// Maximum capacity that the scratch buffer retains between writes.
const MAX_IDLE_SCRATCH_BYTES: usize = 64 << 10;

impl Default for Keyspace {
    fn default() -> Self {
        Self {
            slots: Slots::default(),
            sums: Sums::default(),
            expiry_index: ExpiryIndex::default(),
            spared: Spared::default(),
            clock: 0,
            revision: 0,
            previous: Previous::default(),
            removals: Removals::default(),
            undo_log: UndoLog::default(),
            max_flat_bytes: usize::MAX,
            scratch: Vec::new(),
            disk: None,
        }
    }
}

impl Keyspace {
    /// The number of keys.
    pub fn len(&self) -> u64 {
        self.sums.keys
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.sums.keys == 0
    }

    /// The total size of all keys and values in bytes.
    pub fn bytes(&self) -> u64 {
        self.sums.bytes
    }

    /// The sum of the [footprints](Record::footprint) of all records.
    pub(crate) const fn footprint(&self) -> u64 {
        self.sums.footprint
    }

    pub(super) const fn expiry_index(&self) -> &ExpiryIndex {
        &self.expiry_index
    }

    /// The sum of the digests of all records, which is independent of write order.
    pub fn digest(&self) -> u64 {
        self.sums.digest
    }

    /// The number of keys with a TTL.
    pub fn expiring_keys(&self) -> u64 {
        self.sums.expiring_keys
    }

    /// The average remaining TTL at time `now` of the keys that have one, in milliseconds.
    pub fn average_ttl(&self, now: u64) -> u64 {
        let average = self.sums.expiry_times.checked_div(self.sums.expiring_keys.into()).unwrap_or_default();
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now)
    }

    /// The record of a key, unless it is missing or expired.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.stored(key).filter(|record| !record.is_expired(self.clock))
    }

    /// The record of a key, even if it has expired.
    pub(crate) fn stored(&self, key: &[u8]) -> Option<&Record> {
        let name = HashedKey::of(key);
        self.slots.get(hash_slot(key)).get(&name)
    }

    /// The first record of a hash slot with this key hash, even if it has expired.
    pub(crate) fn by_hash(&self, slot: u16, hash: u64) -> Option<&Record> {
        self.slots.get(slot).walk(hash).next().filter(|record| record.hash == hash)
    }

    /// Whether a hash slot holds no keys.
    pub(crate) fn is_empty_slot(&self, slot: u16) -> bool {
        self.slots.get(slot).is_empty()
    }

    /// Iterates over the records of a hash slot in order, starting at the scan position `position`.
    pub(crate) fn walk(&self, slot: u16, position: u64) -> impl Iterator<Item = &Record> {
        self.slots.get(slot).walk(position << (64 - POSITION_BITS))
    }

    /// Prefetches the first [`PREFETCH_BATCH`](super::PREFETCH_BATCH) keys into the CPU cache. Sequential
    /// lookups would each stall on several cache misses. Interleaving them makes the whole batch take about as
    /// long as a few lookups. Has no observable effect.
    pub(crate) fn prefetch<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        self.prefetch_hashes(keys.into_iter().map(|key| (hash_slot(key), HashedKey::of(key).hash)));
    }

    /// Like [`prefetch`](Self::prefetch), for keys that are given as their hash slot and key hash.
    pub(crate) fn prefetch_hashes(&self, keys: impl Iterator<Item = (u16, u64)>) {
        if self.sums.keys >= MIN_PREFETCH_KEYS {
            prefetch_records(keys.map(|(slot, hash)| (self.slots.get(slot), hash)));
        }
    }

    /// Updates the totals and the expiry index after a write. `before` describes the replaced record, if any.
    fn count(&mut self, key: &[u8], contribution: Contribution, before: Option<Contribution>) {
        self.previous = match &before {
            None => Previous::Missing,
            Some(before) if before.expiring_keys > 0 && before.expiry_time <= self.clock => Previous::Expired,
            Some(_) => Previous::Present,
        };
        before.iter().for_each(|before| self.sums.remove(before));
        self.sums.add(&contribution);
        self.expiry_index.update(key, before.and_then(|before| before.next_expiry), contribution.next_expiry);
        self.spared.note(key, self.revision, contribution.next_expiry.is_some());
    }

    /// Stores a new collection or chunked string.
    fn put_sealed(&mut self, key: &[u8], mut record: Record) {
        self.disk.iter().for_each(|disk| record.seal(disk));
        self.put_record(key, record);
    }

    /// Stores a complete record, such as one restored from the undo log or built from another key's value.
    pub(crate) fn put_record(&mut self, key: &[u8], record: Record) {
        self.save(key);
        let contribution = record.contribution();
        let before = self.slots.of_mut(key).replace(record).map(|before| before.contribution());
        self.count(key, contribution, before);
    }

    /// Removes a key and returns its record.
    pub fn remove(&mut self, key: &[u8]) -> Option<Record> {
        // Check first, so that a missing key triggers no copy-on-write.
        self.get(key)?;
        self.take(key)
    }

    /// Removes a key, even if it has expired.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.unlink(key)?;
        self.expiry_index.update(key, record.next_expiry(), None);
        Some(record)
    }

    /// Removes a key without updating the expiry index.
    pub(crate) fn unlink(&mut self, key: &[u8]) -> Option<Record> {
        self.save(key);
        self.previous = Previous::Present;
        let name = HashedKey::of(key);
        let record = self.slots.of_mut(key).take(&name)?;
        self.sums.remove(&record.contribution());
        self.spared.note(key, self.revision, false);
        self.removals.push(removal(&record));
        Some(record)
    }

    /// Copies the clock and the revision from another database.
    pub(crate) fn copy_clock_from(&mut self, other: &Self) {
        self.clock = other.clock;
        self.revision = other.revision;
    }

    /// An empty keyspace with the same clock, revision, lag, string layout and disk.
    pub(super) fn empty_like(&self) -> Self {
        let Self { clock, revision, max_flat_bytes, .. } = *self;
        Self {
            clock,
            revision,
            max_flat_bytes,
            disk: self.disk.clone(),
            spared: self.spared.clone(),
            removals: self.removals.empty_like(),
            ..Self::default()
        }
    }

    pub(crate) const fn disk(&self) -> Option<&Disk> {
        self.disk.as_ref()
    }

    pub(super) fn set_disk(&mut self, disk: Option<Disk>) {
        self.disk = disk;
    }

    /// Removes all keys, keeping the revision and the clock.
    pub fn clear(&mut self) {
        let empty = Self { undo_log: mem::take(&mut self.undo_log), ..self.empty_like() };
        let mut old = mem::replace(self, empty);
        mem::swap(&mut self.removals, &mut old.removals);
        self.removals.push_all(old.iter().map(removal), old.len(), self.revision);
        if self.undo_log.is_active() {
            return self.undo_log.push(Undo::All(Box::new(old)));
        }
        old.discard();
    }

    /// Exchanges all keys with `other`. Each keeps its own history of removals.
    pub(super) fn swap(&mut self, other: &mut Self) {
        let now = self.revision;
        let mut histories = [&mut *self, &mut *other].map(|keyspace| mem::take(&mut keyspace.removals));
        for (history, (leaving, arriving)) in histories.iter_mut().zip([(&*self, &*other), (&*other, &*self)])
        {
            history.mark_swapped(now);
            history.push_all(leaving.iter().map(removal), leaving.len(), now);
            // An arriving key keeps its old revision, so its later removal would not show that it was here.
            let arrivals = arriving.iter().map(|record| Removal { revision: now, ..removal(record) });
            history.push_all(arrivals, arriving.len(), now);
        }
        mem::swap(self, other);
        [self.removals, other.removals] = histories;
    }

    /// Drops the keyspace, on a background thread if it is large.
    fn discard(self) {
        if self.sums.keys > MAX_KEYS_DROPPED_INLINE {
            // If spawning fails, the closure and the keyspace are dropped on this thread.
            let _ = std::thread::Builder::new().name("drop-keyspace".into()).spawn(move || drop(self));
        }
    }

    /// Iterates over all records, ordered by hash slot and then by key hash.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.slots.records()
    }

    /// Visits all records in the order of [`iter`](Self::iter), and releases them along the way. A clone that
    /// is written out with this method retains the old values of only those keys that it has not reached yet.
    pub(crate) fn drain<E>(self, visit: impl FnMut(&Record) -> Result<(), E>) -> Result<(), E> {
        self.slots.drain(visit)
    }

    /// Begins a scope whose writes can be rolled back.
    pub(crate) fn begin(&mut self) -> Mark {
        self.undo_log.begin()
    }

    /// Whether the undo log is active.
    pub(crate) const fn has_undo_log(&self) -> bool {
        self.undo_log.is_active()
    }

    /// Saves the current record of `key`, if a rollback would need it.
    fn save(&mut self, key: &[u8]) {
        if self.undo_log.needs(key) {
            self.undo_log.push(Undo::Record(key.into(), self.stored(key).cloned()));
        }
    }

    /// Commits the writes made after `since`. An enclosing scope can still roll them back.
    pub(crate) fn commit(&mut self, since: Mark) {
        if since == Mark::OUTERMOST {
            for undo in self.undo_log.end(since) {
                if let Undo::All(before) = undo {
                    before.discard();
                }
            }
        }
    }

    /// Rolls back the writes made after `since`.
    pub(crate) fn rollback(&mut self, since: Mark) {
        // These are set aside, so that the writes below are neither logged nor taken for removals.
        let mut undo_log = mem::take(&mut self.undo_log);
        let removals = mem::take(&mut self.removals);
        for undo in undo_log.end(since).into_iter().rev() {
            match undo {
                Undo::Scope => {}
                Undo::Record(key, None) => _ = self.take(&key),
                Undo::Record(key, Some(record)) => self.put_record(&key, record),
                Undo::All(mut before) => {
                    before.copy_clock_from(self);
                    *self = *before;
                }
            }
        }
        self.undo_log = undo_log;
        self.removals = removals;
    }
}

fn removal(record: &Record) -> Removal {
    Removal { hash: record.hash, revision: record.revision() }
}

#[cfg(test)]
mod tests;
