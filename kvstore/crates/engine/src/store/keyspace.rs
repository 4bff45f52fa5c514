//! The keys and values of one database, organized by hash slot.

use std::{convert::Infallible, hint::black_box, mem};

use triomphe::Arc;

use super::{
    chunks::Chunks,
    expiry::ExpiryIndex,
    kind::Kind,
    prefetch::{PREFETCH_BATCH, prefetch_records},
    record::{Contribution, HashedKey, POSITION_BITS, Record},
    slot::HashSlot,
    string::{MAX_FLAT_BYTES, StringBuf, StringRef},
    tables::Tables,
    tier::{Blob, Disk, Pins},
    undo::{Mark, Undo, UndoLog},
};
use crate::spec::{HASH_SLOTS, hash_slot};

/// Number of hash slots per page.
const PAGE_SLOTS: usize = 128;

type Page = [HashSlot; PAGE_SLOTS];

/// All records, ordered by hash slot and then by key hash, so that iteration order is the same on every
/// replica.
///
/// Cloning takes a snapshot in microseconds, because pages and their hash slots are copy-on-write.
#[derive(Clone, Debug)]
pub struct Keyspace {
    pages: Vec<Arc<Page>>,
    keys: u64,
    bytes: u64,
    footprint: u64,
    digest: u64,
    expiring_keys: u64,
    /// The sum of all expiry times, for computing the average TTL.
    expiry_sum: u128,
    expiry_index: ExpiryIndex,
    /// The group's replicated clock, in Unix milliseconds. It is advanced by commands that carry a timestamp.
    /// Once it reaches a key's expiry time, the key is invisible to every reader.
    pub clock: u64,
    /// The revision of the last applied command. It counts all commands ever applied and is the same on every
    /// replica.
    pub revision: u64,
    /// The state of the key before the most recent write.
    pub(crate) previous: Previous,
    undo_log: UndoLog,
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
        let empty = HashSlot::default();
        let empty: Arc<Page> = Arc::new(std::array::from_fn(|_| empty.clone()));
        Self {
            pages: vec![empty; usize::from(HASH_SLOTS).div_ceil(PAGE_SLOTS)],
            keys: 0,
            bytes: 0,
            footprint: 0,
            digest: 0,
            expiring_keys: 0,
            expiry_sum: 0,
            expiry_index: ExpiryIndex::default(),
            clock: 0,
            revision: 0,
            previous: Previous::default(),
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
        self.keys
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// The total size of all keys and values in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sum of the [footprints](Record::footprint) of all records.
    pub(crate) const fn footprint(&self) -> u64 {
        self.footprint
    }

    pub(super) const fn expiry_index(&self) -> &ExpiryIndex {
        &self.expiry_index
    }

    /// The sum of the digests of all records, which is independent of write order.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of keys with a TTL.
    pub fn expiring_keys(&self) -> u64 {
        self.expiring_keys
    }

    /// The average remaining TTL at time `now` of the keys that have one, in milliseconds.
    pub fn average_ttl(&self, now: u64) -> u64 {
        let average = self.expiry_sum.checked_div(self.expiring_keys.into()).unwrap_or_default();
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now)
    }

    /// The record of a key, unless it is missing or expired.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.stored(key).filter(|record| !record.is_expired(self.clock))
    }

    /// The record of a key, even if it has expired.
    pub(crate) fn stored(&self, key: &[u8]) -> Option<&Record> {
        let name = HashedKey::of(key);
        self.slot(hash_slot(key)).get(&name)
    }

    /// The first record of a hash slot with this key hash, even if it has expired.
    pub(crate) fn by_hash(&self, slot: u16, hash: u64) -> Option<&Record> {
        self.slot(slot).walk(hash).next().filter(|record| record.hash == hash)
    }

    fn slot(&self, slot: u16) -> &HashSlot {
        let slot = usize::from(slot % HASH_SLOTS);
        &self.pages[slot / PAGE_SLOTS][slot % PAGE_SLOTS]
    }

    /// Whether a hash slot holds no keys.
    pub(crate) fn is_empty_slot(&self, slot: u16) -> bool {
        self.slot(slot).is_empty()
    }

    /// Iterates over the records of a hash slot in order, starting at the scan position `position`.
    pub(crate) fn walk(&self, slot: u16, position: u64) -> impl Iterator<Item = &Record> {
        self.slot(slot).walk(position << (64 - POSITION_BITS))
    }

    /// Prefetches the first [`PREFETCH_BATCH`] keys into the CPU cache. Sequential lookups would each stall
    /// on several cache misses. Interleaving them makes the whole batch take about as long as a few lookups.
    /// Has no observable effect.
    pub(crate) fn prefetch<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        self.prefetch_hashes(keys.into_iter().map(|key| (hash_slot(key), HashedKey::of(key).hash)));
    }

    /// Like [`prefetch`](Self::prefetch), for keys that are given as their hash slot and key hash.
    pub(crate) fn prefetch_hashes(&self, keys: impl Iterator<Item = (u16, u64)>) {
        if self.keys >= MIN_PREFETCH_KEYS {
            prefetch_records(keys.map(|(slot, hash)| (self.slot(slot), hash)));
        }
    }

    /// Stores a string at the current revision, without a TTL.
    pub fn set(&mut self, key: &[u8], value: &[u8]) {
        self.set_with_expiry(key, value, None);
    }

    /// Stores a string at the current revision, with an optional expiry time.
    pub fn set_with_expiry(&mut self, key: &[u8], value: &[u8], expires_at: Option<u64>) {
        self.insert_with_expiry(key, value, self.revision, expires_at);
    }

    /// Replaces the value of a key at the current revision, keeping its TTL.
    pub fn update(&mut self, key: &[u8], value: &[u8]) {
        let expires_at = self.get(key).and_then(Record::expires_at);
        self.set_with_expiry(key, value, expires_at);
    }

    /// Stores a string with an explicit revision.
    pub fn insert(&mut self, key: &[u8], value: &[u8], revision: u64) {
        self.insert_with_expiry(key, value, revision, None);
    }

    /// Stores a string with an explicit revision and expiry time.
    pub fn insert_with_expiry(&mut self, key: &[u8], value: &[u8], revision: u64, expires_at: Option<u64>) {
        if value.len() <= self.max_flat_bytes {
            self.put_flat(key, [value], revision, expires_at);
        } else {
            self.put_chunks(key, Chunks::of(value), revision, expires_at);
        }
    }

    /// Appends to a string, treating a missing key as empty. Returns the new length in bytes.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> usize {
        self.splice(key, None, suffix)
    }

    /// Overwrites part of a string at `offset`, padding with zero bytes if the string is shorter. Returns the
    /// new length in bytes.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, part: &[u8]) -> usize {
        self.splice(key, Some(offset), part)
    }

    /// Writes `part` at `offset`, or appends it if `offset` is `None`. Returns the new length.
    fn splice(&mut self, key: &[u8], offset: Option<usize>, part: &[u8]) -> usize {
        let (record, revision) = (self.get(key), self.revision);
        let pins = Pins::default();
        let string = record.map(|record| record.string(&pins)).unwrap_or_default();
        let (offset, expires_at) = (offset.unwrap_or(string.len()), record.and_then(Record::expires_at));
        let len = string.len().max(offset + part.len());
        match string {
            StringRef::Chunked(..) => self.write_chunks(key, offset, part),
            _ if len > self.max_flat_bytes => {
                let mut chunks = Chunks::of(&string.read_all());
                chunks.write(offset, part);
                self.put_chunks(key, chunks, revision, expires_at);
            }
            _ => {
                let before = record.cloned();
                let value =
                    before.as_ref().and_then(|before| before.string(&pins).as_flat()).unwrap_or_default();
                let (head, rest) = value.split_at(offset.min(value.len()));
                let gap = vec![0; offset - head.len()];
                let tail = rest.get(part.len()..).unwrap_or_default();
                self.put_flat(key, [head, &gap, part, tail], revision, expires_at);
            }
        }
        len
    }

    fn write_chunks(&mut self, key: &[u8], offset: usize, part: &[u8]) {
        self.save(key);
        if let Some(record) = slot_mut(&mut self.pages, key).get_mut(&HashedKey::of(key)) {
            let before = record.contribution();
            record.write_chunks(offset, part, self.revision);
            self.disk.iter().for_each(|disk| record.seal(disk));
            let contribution = record.contribution();
            self.count(key, contribution, Some(before));
        }
    }

    /// Stores a string. Its layout depends only on its length and the cluster version, so its digest is the
    /// same on a replica that was restored from a snapshot.
    pub(crate) fn put_string(
        &mut self,
        key: &[u8],
        string: StringRef<'_>,
        revision: u64,
        expires_at: Option<u64>,
    ) {
        match string {
            StringRef::Chunked(chunks, _) if chunks.len() > self.max_flat_bytes => {
                self.put_chunks(key, chunks.clone(), revision, expires_at);
            }
            // The digest covers the key and the value together, so the blob is read but not written again.
            StringRef::Blob(blob, pins) if blob.len() <= self.max_flat_bytes => {
                let name = HashedKey::of(key);
                self.put_record(
                    key,
                    Record::of_blob(&name, blob.clone(), pins.get(blob), revision, expires_at),
                );
            }
            _ => self.insert_with_expiry(key, &string.read_all(), revision, expires_at),
        }
    }

    /// Stores long strings in chunks from now on, and converts those that exist.
    pub(super) fn enable_chunks(&mut self) {
        self.max_flat_bytes = MAX_FLAT_BYTES;
        let long = self.iter().take(self.keys as usize).filter(|record| record.is_long_flat_string());
        // Collecting keys rather than records lets each conversion free its original at once.
        for key in long.map(|record| record.key().to_vec()).collect::<Vec<_>>() {
            if let Some(record) = self.stored(&key).cloned() {
                self.put_string(&key, record.string(&Pins::bulk()), record.revision(), record.expires_at());
            }
        }
    }

    fn put_chunks(&mut self, key: &[u8], chunks: Chunks, revision: u64, expires_at: Option<u64>) {
        self.put_sealed(key, Record::of_chunks(&HashedKey::of(key), chunks, revision, expires_at));
    }

    fn put_flat<const PARTS: usize>(
        &mut self,
        key: &[u8],
        value: [&[u8]; PARTS],
        revision: u64,
        expires_at: Option<u64>,
    ) {
        if let Some(disk) = &self.disk
            && disk.accepts(value.iter().map(|part| part.len()).sum())
        {
            let value = Arc::new(value.concat());
            let blob = Blob::new(disk, value.clone());
            return self
                .put_record(key, Record::of_blob(&HashedKey::of(key), blob, &value, revision, expires_at));
        }
        self.save(key);
        let slot = slot_mut(&mut self.pages, key);
        let (contribution, before) =
            slot.put(&mut self.scratch, &HashedKey::of(key), value, revision, expires_at);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, contribution, before);
    }

    /// Updates the totals and the expiry index after a write. `before` describes the replaced record, if any.
    fn count(&mut self, key: &[u8], contribution: Contribution, before: Option<Contribution>) {
        self.keys += u64::from(before.is_none());
        self.previous = match &before {
            None => Previous::Missing,
            Some(before) if before.expiring_keys > 0 && before.expiry_time <= self.clock => Previous::Expired,
            Some(_) => Previous::Present,
        };
        let before = before.unwrap_or_default();
        self.digest = self.digest.wrapping_add(contribution.digest).wrapping_sub(before.digest);
        self.bytes = self.bytes + contribution.bytes - before.bytes;
        self.footprint = self.footprint + contribution.footprint - before.footprint;
        self.expiring_keys = self.expiring_keys + contribution.expiring_keys - before.expiring_keys;
        self.expiry_sum =
            self.expiry_sum + u128::from(contribution.expiry_time) - u128::from(before.expiry_time);
        self.expiry_index.update(key, before.next_expiry, contribution.next_expiry);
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
        let before = slot_mut(&mut self.pages, key).replace(record).map(|before| before.contribution());
        self.count(key, contribution, before);
    }

    /// Stores a collection.
    pub(crate) fn put_tables(
        &mut self,
        key: &[u8],
        kind: Kind,
        tables: Tables,
        revision: u64,
        expires_at: Option<u64>,
    ) {
        let record =
            Record::of_tables(&mut self.scratch, &HashedKey::of(key), kind, tables, revision, expires_at);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.put_sealed(key, record);
    }

    /// Copies the value of `record` to `key` at the current revision.
    pub(crate) fn put_value_of(&mut self, record: &Record, key: &[u8], expires_at: Option<u64>) {
        match record.kind() {
            Kind::String => self.put_string(key, record.string(&Pins::default()), self.revision, expires_at),
            kind => self.put_tables(key, kind, record.to_tables(), self.revision, expires_at),
        }
    }

    /// Gives `key`, a fresh copy of `record`, memory of its own, as it would have after loading a snapshot.
    /// Values on disk stay shared, since loading them needs no memory.
    pub(crate) fn unshare(&mut self, record: &Record, key: &[u8]) {
        if self.disk().is_some() {
            return;
        }
        let (pins, expires_at) = (Pins::bulk(), record.expires_at());
        match (record.kind(), record.string(&pins)) {
            (_, StringRef::Chunked(chunks, _)) => {
                let mut string = StringBuf::default();
                string.pad(chunks.len());
                let Ok(()) = chunks.visit_pieces(|offset, piece| {
                    string.write(offset, piece);
                    Ok::<_, Infallible>(())
                });
                self.put_string(key, string.view(), self.revision, expires_at);
            }
            (Kind::String, _) => {}
            (kind, _) => {
                let mut tables = Tables::new(kind);
                for table in 0..kind.tables() {
                    let Ok(()) = record.tables(&pins).table(table).visit_all(|row| {
                        tables[table].push(row.key, row.value);
                        Ok::<_, Infallible>(())
                    });
                }
                self.put_tables(key, kind, tables, self.revision, expires_at);
            }
        }
    }

    /// Modifies a collection at the current revision, starting from an empty one if the key is missing. A
    /// collection that becomes empty is removed.
    pub(crate) fn modify<T>(&mut self, key: &[u8], kind: Kind, work: impl FnOnce(&mut Tables) -> T) -> T {
        let (name, clock, revision) = (HashedKey::of(key), self.clock, self.revision);
        self.save(key);
        let record = slot_mut(&mut self.pages, key).get_mut(&name).filter(|record| !record.is_expired(clock));
        let Some(record) = record else {
            let mut tables = Tables::new(kind);
            let result = work(&mut tables);
            if tables.is_changed() && !tables.is_void(kind) {
                self.put_tables(key, kind, tables, revision, None);
            }
            return result;
        };
        let before = record.contribution();
        let (result, is_void) =
            record.change(&mut self.scratch, revision, |tables| (work(tables), tables.is_void(kind)));
        self.disk.iter().for_each(|disk| record.seal(disk));
        let contribution = record.contribution();
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, contribution, Some(before));
        if is_void {
            self.take(key);
        }
        result
    }

    /// The earliest expiry time of any key or hash field.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        self.expiry_index.first()
    }

    /// Removes up to `limit` expired keys and hash fields, earliest first. `remove_fields` removes at most
    /// the given number of expired fields from a hash and returns how many it removed.
    pub(crate) fn remove_expired(
        &mut self,
        limit: usize,
        remove_fields: impl Fn(&mut Tables, usize) -> usize,
    ) -> Expired {
        let mut expired = Expired::default();
        let mut due = self.expiry_index.take(self.clock, limit).into_iter();
        for at in 0..due.len() {
            if at % PREFETCH_BATCH == 0 {
                self.prefetch(due.as_slice().iter().map(|key| &**key));
            }
            let (key, left) = (due.next().unwrap_or_default(), limit - expired.count);
            if left > 0 && self.get(&key).is_none() {
                self.unlink(&key);
                expired.count += 1;
                expired.keys.push(key);
                continue;
            }
            if left > 0 {
                expired.count += self.modify(&key, Kind::Hash, |tables| remove_fields(tables, left));
                expired.hashes.push(key.clone());
            }
            // If the key has anything left to expire, the index needs it again for a later tick.
            let next = self.stored(&key).and_then(Record::next_expiry);
            self.expiry_index.update(&key, None, next);
        }
        expired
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
        let record = slot_mut(&mut self.pages, key).take(&name)?;
        let Contribution { digest, bytes, footprint, expiring_keys, expiry_time, .. } = record.contribution();
        self.expiry_sum -= u128::from(expiry_time);
        self.expiring_keys -= expiring_keys;
        self.keys -= 1;
        self.bytes -= bytes;
        self.footprint -= footprint;
        self.digest = self.digest.wrapping_sub(digest);
        Some(record)
    }

    /// Copies the clock and the revision from another database.
    pub(crate) fn copy_clock_from(&mut self, other: &Self) {
        (self.clock, self.revision) = (other.clock, other.revision);
    }

    /// An empty keyspace with the same clock, revision, string layout and disk.
    pub(super) fn empty_like(&self) -> Self {
        let Self { clock, revision, max_flat_bytes, .. } = *self;
        Self { clock, revision, max_flat_bytes, disk: self.disk.clone(), ..Self::default() }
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
        let old = mem::replace(self, empty);
        if self.undo_log.is_active() {
            return self.undo_log.push(Undo::All(Box::new(old)));
        }
        old.discard();
    }

    /// Drops the keyspace, on a background thread if it is large.
    fn discard(self) {
        if self.keys > MAX_KEYS_DROPPED_INLINE {
            // If spawning fails, the closure and the keyspace are dropped on this thread.
            let _ = std::thread::Builder::new().name("drop-keyspace".into()).spawn(move || drop(self));
        }
    }

    /// Iterates over all records, ordered by hash slot and then by key hash.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        let slots = self.pages.iter().flat_map(|page| page.iter());
        slots.flat_map(HashSlot::iter)
    }

    /// Visits all records in the order of [`iter`](Self::iter), and releases them along the way. A clone that
    /// is written out with this method retains the old values of only those keys that it has not reached yet.
    pub(crate) fn drain<E>(self, mut visit: impl FnMut(&Record) -> Result<(), E>) -> Result<(), E> {
        for page in self.pages {
            let records: Vec<&Record> = page.iter().flat_map(HashSlot::iter).collect();
            for batch in records.chunks(PREFETCH_BATCH) {
                // Records are scattered in memory. Touching a batch first overlaps their cache misses.
                black_box(batch.iter().fold(0, |sum, record| sum ^ record.first_bytes()));
                batch.iter().try_for_each(|record| visit(record))?;
            }
        }
        Ok(())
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
        // The log is set aside, so that the writes below are not logged.
        let mut undo_log = mem::take(&mut self.undo_log);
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
    }
}

/// Mutable access to the hash slot of `key`. Copies its page first if a snapshot shares it.
fn slot_mut<'a>(pages: &'a mut [Arc<Page>], key: &[u8]) -> &'a mut HashSlot {
    let slot = usize::from(hash_slot(key));
    &mut Arc::make_mut(&mut pages[slot / PAGE_SLOTS])[slot % PAGE_SLOTS]
}

/// The result of [`Keyspace::remove_expired`].
#[derive(Debug, Default)]
pub(crate) struct Expired {
    /// The number of keys and fields removed.
    pub(crate) count: usize,
    pub(crate) keys: Vec<Box<[u8]>>,
    /// The hashes that lost fields.
    pub(crate) hashes: Vec<Box<[u8]>>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::digest::{key_hash, record_digest};
    use proptest::prelude::*;

    #[test]
    fn a_snapshot_does_not_see_later_writes() {
        let mut space = Keyspace::default();
        space.set(b"a", b"1");
        let frozen = space.clone();
        space.set(b"a", b"2");
        space.remove(b"a");
        space.set(b"b", b"3");
        assert_eq!(frozen.get(b"a").unwrap().value(), b"1");
        assert_eq!(frozen.len(), 1);
        assert!(frozen.get(b"b").is_none());
    }

    /// Keys with the same hash tag share a hash slot, so a client can make one slot arbitrarily large.
    #[test]
    fn the_first_write_after_a_snapshot_copies_little_of_a_large_hash_slot() {
        let mut space = Keyspace::default();
        for key in 0..100_000 {
            space.set(format!("{{tag}}{key}").as_bytes(), b"value");
        }
        let frozen = space.clone();
        let key = b"{tag}5";
        let copied = allocation_counter::measure(|| {
            space.set(key, b"changed");
        });
        assert!(copied.bytes_total < 64 << 10, "{copied:?}");
        assert_eq!(frozen.get(key).unwrap().value(), b"value");
        let absent = allocation_counter::measure(|| {
            space.remove(key);
        });
        assert!(absent.bytes_total < 1 << 10, "{absent:?}");
        assert_eq!((space.len(), frozen.len()), (99_999, 100_000));
    }

    /// Measures the overhead beyond a record's contents and its 8-byte reference count.
    #[test]
    fn large_hash_slots_add_little_overhead_per_record() {
        const KEYS: u64 = 10_000;
        let mut space = Keyspace::default();
        let taken = allocation_counter::measure(|| {
            for key in 0..KEYS {
                space.set(format!("{{{}}}{key}", key % 10).as_bytes(), b"value");
            }
        });
        let records = space.iter().map(|record| record.memory_bytes() as i64).sum::<i64>();
        let more = (taken.bytes_current - records) / KEYS as i64;
        assert!((0..8).contains(&more), "{more} bytes for each");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The incrementally maintained count, size and digest equal those computed from all records.
        #[test]
        fn running_totals_match_a_full_recount(
            steps in prop::collection::vec((0_u8..4, "[a-e]", "[a-z]{0,3}"), 0..60)
        ) {
            let mut space = Keyspace::default();
            for (step, key, value) in steps {
                space.revision += 1;
                match step {
                    0 | 1 => { space.set(key.as_bytes(), value.as_bytes()); }
                    2 => { space.append(key.as_bytes(), value.as_bytes()); }
                    _ => { space.remove(key.as_bytes()); }
                }
            }
            let bytes = |record: &Record| (record.key().len() + record.value().len()) as u64;
            let digest = |record: &Record| {
                record_digest(key_hash(record.key()), record.value(), record.revision())
            };
            prop_assert_eq!(space.len(), space.iter().count() as u64);
            prop_assert_eq!(space.bytes(), space.iter().map(bytes).sum::<u64>());
            prop_assert_eq!(space.digest(), space.iter().map(digest).fold(0, u64::wrapping_add));
        }
    }
}
