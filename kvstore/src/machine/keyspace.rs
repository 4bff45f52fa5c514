//! The keys and values of one database, organized by hash slot.

mod record;
mod search;
mod slot;
mod tree;
mod undo;

use std::hint::black_box;

use triomphe::Arc;

pub(super) use self::record::PLACE_BITS;
pub use self::record::Record;
pub(super) use self::undo::Mark;
use self::{
    record::{Name, Sums},
    search::Search,
    slot::HashSlot,
    undo::Replaced,
};
use super::{
    Refused,
    due::{Due, next_deadline},
    values::{Kind, Tables},
};
use crate::shards::{HASH_SLOTS, hash_slot};

/// Number of hash slots per page.
const PAGE_SLOTS: usize = 128;

/// A group of consecutive hash slots.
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
    digest: u64,
    with_deadline: u64,
    /// The sum of all expiry times, for computing the average TTL.
    deadlines: u128,
    pub(super) due: Due,
    /// The group's replicated clock, in Unix milliseconds. It is advanced by commands that carry a timestamp.
    /// Once it reaches a key's expiry time, the key is invisible to every reader.
    pub clock: u64,
    /// The revision of the last applied command. It counts all commands ever applied and is the same on every
    /// replica.
    pub revision: u64,
    /// The state of the key before the most recent write.
    pub(super) found: Found,
    /// The undo log. `Some` while writes may have to be rolled back.
    replaced: Option<Vec<Replaced>>,
    /// A reusable buffer for assembling records. Empty between writes.
    scratch: Vec<u8>,
}

/// The state of a key before a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Found {
    /// The key did not exist.
    Nothing,
    /// The key had expired but had not been removed yet.
    Expired,
    /// The key existed, or its previous state is irrelevant.
    #[default]
    Something,
}

/// A smaller keyspace usually fits in the CPU cache, so prefetching would cost more than it saves.
const MIN_FETCHED_KEYS: u64 = 4_096;
/// The number of keys prefetched together, just before use. More would evict each other from the cache.
pub(super) const KEYS_FETCHED_AT_ONCE: usize = 64;

/// A keyspace with more keys than this is slow to free, so it is dropped on a background thread.
const MAX_KEYS_DROPPED_AT_ONCE: u64 = 10_000;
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
            digest: 0,
            with_deadline: 0,
            deadlines: 0,
            due: Due::default(),
            clock: 0,
            revision: 0,
            found: Found::default(),
            replaced: None,
            scratch: Vec::new(),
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

    /// The sum of the digests of all records, which is independent of write order.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of keys with a TTL.
    pub fn with_deadline(&self) -> u64 {
        self.with_deadline
    }

    /// The average remaining TTL at time `now` of the keys that have one, in milliseconds.
    pub fn average_ttl(&self, now: u64) -> u64 {
        let average = self.deadlines.checked_div(self.with_deadline.into()).unwrap_or_default();
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now)
    }

    /// The record of a key, unless it is missing or expired.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.stored(key).filter(|record| !record.is_gone(self.clock))
    }

    /// The record of a key, even if it has expired.
    pub(super) fn stored(&self, key: &[u8]) -> Option<&Record> {
        let name = Name::of(key);
        self.slot(hash_slot(key)).get(&name)
    }

    fn slot(&self, slot: u16) -> &HashSlot {
        let slot = usize::from(slot % HASH_SLOTS);
        &self.pages[slot / PAGE_SLOTS][slot % PAGE_SLOTS]
    }

    /// Whether a hash slot holds no keys.
    pub(super) fn is_empty_slot(&self, slot: u16) -> bool {
        self.slot(slot).is_empty()
    }

    /// Iterates over the records of a hash slot in order, starting at the scan position `place`.
    pub(super) fn walk(&self, slot: u16, place: u64) -> impl Iterator<Item = &Record> {
        self.slot(slot).walk(place << (64 - PLACE_BITS))
    }

    /// Prefetches the first [`KEYS_FETCHED_AT_ONCE`] keys into the CPU cache. Sequential lookups would each
    /// stall on several cache misses; interleaved, the whole batch takes about as long as a few. Has no
    /// observable effect.
    pub(super) fn fetch<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        if self.keys < MIN_FETCHED_KEYS {
            return;
        }
        let mut searches = [(Search::Over, 0); KEYS_FETCHED_AT_ONCE];
        let begun = searches.iter_mut().zip(keys);
        let count = begun
            .map(|(search, key)| *search = (Search::of(self.slot(hash_slot(key))), Name::of(key).hash))
            .count();
        let (searches, _) = searches.split_at_mut(count);
        // Advance all searches one level at a time. The loads are independent, so their cache misses overlap.
        while searches.iter().any(|(search, _)| !matches!(search, Search::Over)) {
            black_box(searches.iter().fold(0, |sum, (search, _)| sum ^ search.touch()));
            searches.iter_mut().for_each(|(search, hash)| *search = search.next(*hash));
        }
    }

    /// Stores a string at the current revision, without a TTL.
    pub fn set(&mut self, key: &[u8], value: &[u8]) {
        self.set_until(key, value, None);
    }

    /// Stores a string at the current revision, with an optional expiry time.
    pub fn set_until(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) {
        self.put(key, [value], self.revision, deadline);
    }

    /// Replaces the value of a key at the current revision, keeping its TTL.
    pub fn update(&mut self, key: &[u8], value: &[u8]) {
        let deadline = self.get(key).and_then(Record::deadline);
        self.set_until(key, value, deadline);
    }

    /// Stores a string with an explicit revision.
    pub fn insert(&mut self, key: &[u8], value: &[u8], revision: u64) {
        self.insert_until(key, value, revision, None);
    }

    /// Stores a string with an explicit revision and expiry time.
    pub fn insert_until(&mut self, key: &[u8], value: &[u8], revision: u64, deadline: Option<u64>) {
        self.put(key, [value], revision, deadline);
    }

    /// Appends to a string, treating a missing key as empty. Returns the new length in bytes.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> usize {
        let before = self.get(key).cloned();
        let value = before.as_ref().map_or(&[][..], Record::value);
        let deadline = before.as_ref().and_then(Record::deadline);
        self.put(key, [value, suffix], self.revision, deadline);
        value.len() + suffix.len()
    }

    /// Overwrites part of a string at `offset`, padding with zero bytes if the string is shorter. Returns the
    /// new length in bytes.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, part: &[u8]) -> usize {
        let before = self.get(key).cloned();
        let value = before.as_ref().map_or(&[][..], Record::value);
        let (head, rest) = value.split_at(offset.min(value.len()));
        let gap = vec![0; offset - head.len()];
        let tail = rest.get(part.len()..).unwrap_or_default();
        let deadline = before.as_ref().and_then(Record::deadline);
        self.put(key, [head, &gap, part, tail], self.revision, deadline);
        offset + part.len() + tail.len()
    }

    fn put<const PARTS: usize>(
        &mut self,
        key: &[u8],
        value: [&[u8]; PARTS],
        revision: u64,
        deadline: Option<u64>,
    ) {
        self.note(key);
        let slot = slot_mut(&mut self.pages, key);
        let (sums, before) = slot.put(&mut self.scratch, &Name::of(key), value, revision, deadline);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, sums, before);
    }

    /// Updates the totals and the expiry index after a write. `before` describes the replaced record, if any.
    fn count(&mut self, key: &[u8], sums: Sums, before: Option<Sums>) {
        self.keys += u64::from(before.is_none());
        self.found = match &before {
            None => Found::Nothing,
            Some(before) if before.with_deadline > 0 && before.deadline <= self.clock => Found::Expired,
            Some(_) => Found::Something,
        };
        let before = before.unwrap_or_default();
        self.digest = self.digest.wrapping_add(sums.digest).wrapping_sub(before.digest);
        self.bytes = self.bytes + sums.bytes - before.bytes;
        self.with_deadline = self.with_deadline + sums.with_deadline - before.with_deadline;
        self.deadlines = self.deadlines + u128::from(sums.deadline) - u128::from(before.deadline);
        self.due.change(key, before.due, sums.due);
    }

    /// Stores a complete record, such as one restored from the undo log or built from another key's value.
    fn put_record(&mut self, key: &[u8], record: Record) {
        self.note(key);
        let sums = record.sums();
        let before = slot_mut(&mut self.pages, key).replace(record).map(|before| before.sums());
        self.count(key, sums, before);
    }

    /// Stores a collection.
    pub(super) fn put_tables(
        &mut self,
        key: &[u8],
        kind: Kind,
        tables: Tables,
        revision: u64,
        deadline: Option<u64>,
    ) {
        let record = Record::of_tables(&mut self.scratch, &Name::of(key), kind, tables, revision, deadline);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.put_record(key, record);
    }

    /// Copies the value of `record` to `key` at the current revision.
    pub(super) fn put_value_of(&mut self, record: &Record, key: &[u8], deadline: Option<u64>) {
        match record.kind() {
            Kind::String => self.set_until(key, record.value(), deadline),
            kind => self.put_tables(key, kind, record.to_tables(), self.revision, deadline),
        }
    }

    /// Modifies a collection at the current revision, starting from an empty one if the key is missing. A
    /// collection that becomes empty is removed. If `work` fails, it must not have changed anything.
    pub(super) fn change<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        work: impl FnOnce(&mut Tables) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let (name, clock, revision) = (Name::of(key), self.clock, self.revision);
        self.note(key);
        let record = slot_mut(&mut self.pages, key).get_mut(&name).filter(|record| !record.is_gone(clock));
        let Some(record) = record else {
            let mut tables = Tables::new(kind);
            let done = work(&mut tables);
            if tables.is_changed() && !tables.is_gone(kind) {
                self.put_tables(key, kind, tables, revision, None);
            }
            return done;
        };
        let before = record.sums();
        let (done, is_gone) =
            record.change(&mut self.scratch, revision, |tables| (work(tables), tables.is_gone(kind)));
        let sums = record.sums();
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, sums, Some(before));
        if is_gone {
            self.take(key);
        }
        done
    }

    /// Removes a key and returns its record.
    pub fn remove(&mut self, key: &[u8]) -> Option<Record> {
        // Check first, so that a missing key triggers no copy-on-write.
        self.get(key)?;
        self.take(key)
    }

    /// Removes a key, even if it has expired.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.pull(key)?;
        self.due.change(key, next_deadline(&record), None);
        Some(record)
    }

    /// Removes a key without updating the expiry index.
    pub(super) fn pull(&mut self, key: &[u8]) -> Option<Record> {
        self.note(key);
        self.found = Found::Something;
        let name = Name::of(key);
        let record = slot_mut(&mut self.pages, key).take(&name)?;
        let Sums { digest, bytes, with_deadline, deadline, .. } = record.sums();
        self.deadlines -= u128::from(deadline);
        self.with_deadline -= with_deadline;
        self.keys -= 1;
        self.bytes -= bytes;
        self.digest = self.digest.wrapping_sub(digest);
        Some(record)
    }

    /// Copies the clock and the revision from another database.
    pub(super) fn go_on_from(&mut self, other: &Self) {
        (self.clock, self.revision) = (other.clock, other.revision);
    }

    /// Removes all keys, keeping the revision and the clock.
    pub fn clear(&mut self) {
        let mut empty = Self { revision: self.revision, clock: self.clock, ..Self::default() };
        empty.replaced = self.replaced.take();
        let old = std::mem::replace(self, empty);
        if let Some(replaced) = &mut self.replaced {
            return replaced.push(Replaced::All(Box::new(old)));
        }
        old.let_go();
    }

    /// Drops the keyspace, on a background thread if it is large.
    fn let_go(self) {
        if self.keys > MAX_KEYS_DROPPED_AT_ONCE {
            // If spawning fails, the closure and the keyspace are dropped on this thread.
            let _ = std::thread::Builder::new().name("flushed".into()).spawn(move || drop(self));
        }
    }

    /// Iterates over all records, ordered by hash slot and then by key hash.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        let slots = self.pages.iter().flat_map(|page| page.iter());
        slots.flat_map(HashSlot::iter)
    }
}

/// Mutable access to the hash slot of `key`. Copies its page first if a snapshot shares it.
fn slot_mut<'a>(pages: &'a mut [Arc<Page>], key: &[u8]) -> &'a mut HashSlot {
    let slot = usize::from(hash_slot(key));
    &mut Arc::make_mut(&mut pages[slot / PAGE_SLOTS])[slot % PAGE_SLOTS]
}

#[cfg(test)]
mod tests {
    use super::{
        super::digest::{key_hash, record_digest},
        *,
    };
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
