//! The keys and values, by hash slot.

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

/// How many hash slots share a page.
const PAGE_SLOTS: usize = 128;

/// Neighbouring hash slots.
type Page = [HashSlot; PAGE_SLOTS];

/// All records. Ordered by hash slot, then by the keys' hashes, so that walking it gives the same order on every
/// replica.
///
/// Cloning freezes it, in microseconds: pages, and the hash slots in them, are shared until one side writes to them.
#[derive(Clone, Debug)]
pub struct Keyspace {
    pages: Vec<Arc<Page>>,
    keys: u64,
    bytes: u64,
    digest: u64,
    with_deadline: u64,
    /// The sum of all deadlines.
    deadlines: u128,
    pub(super) due: Due,
    /// The group's clock, in milliseconds since 1970. It goes on with the commands that say what time it is; a key whose
    /// deadline it has reached is not there any more, whoever asks.
    pub clock: u64,
    /// The revision of the last command applied: the number of commands ever applied, the same on every replica.
    pub revision: u64,
    /// What the last write has found under its key.
    pub(super) found: Found,
    /// What has been written over, while somebody may want it back.
    replaced: Option<Vec<Replaced>>,
    /// Where a record is put together; empty between two writes.
    scratch: Vec<u8>,
}

/// What was there before a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Found {
    /// Nothing.
    Nothing,
    /// A key whose time was over, and which was to be removed.
    Expired,
    /// The key, or nobody needs to know.
    #[default]
    Something,
}

/// With fewer keys than this they lie in the processor's cache, as a rule: to fetch them would cost more than it gains.
const MIN_FETCHED_KEYS: u64 = 4_096;
/// So many keys are fetched together, just before they are used: more would push each other out of the cache.
pub(super) const KEYS_FETCHED_AT_ONCE: usize = 64;

/// To give back the memory of more keys than this takes a while: another thread does it.
const MAX_KEYS_DROPPED_AT_ONCE: u64 = 10_000;
/// So many bytes are kept for putting records together.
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
    /// How many keys there are.
    pub fn len(&self) -> u64 {
        self.keys
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// The bytes of all keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sum of all records' digests: it does not depend on the order in which they were written.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// How many keys have a deadline.
    pub fn with_deadline(&self) -> u64 {
        self.with_deadline
    }

    /// How long the keys with a deadline will stay on average after this time, in milliseconds.
    pub fn average_ttl(&self, now: u64) -> u64 {
        let average = self.deadlines.checked_div(self.with_deadline.into()).unwrap_or_default();
        u64::try_from(average).unwrap_or(u64::MAX).saturating_sub(now)
    }

    /// The record of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.stored(key).filter(|record| !record.is_gone(self.clock))
    }

    /// The record of a key, though its time may be over.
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

    /// The records of one hash slot that stand at this place or behind it, in order.
    pub(super) fn walk(&self, slot: u16, place: u64) -> impl Iterator<Item = &Record> {
        self.slot(slot).walk(place << (64 - PLACE_BITS))
    }

    /// Brings what the first [`KEYS_FETCHED_AT_ONCE`] keys are stored in near the processor, in the time that it takes for few.
    /// One after the other, each search would wait for memory several times. Changes nothing that can be seen.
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
        // All go down one level, then the next. No look depends on the one before, so the processor waits for many together.
        while searches.iter().any(|(search, _)| !matches!(search, Search::Over)) {
            black_box(searches.iter().fold(0, |sum, (search, _)| sum ^ search.touch()));
            searches.iter_mut().for_each(|(search, hash)| *search = search.next(*hash));
        }
    }

    /// Stores a value under a key at the current revision, for ever.
    pub fn set(&mut self, key: &[u8], value: &[u8]) {
        self.set_until(key, value, None);
    }

    /// Stores a value under a key at the current revision, until a deadline.
    pub fn set_until(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) {
        self.put(key, [value], self.revision, deadline);
    }

    /// Changes the value of a key at the current revision, and leaves it its deadline.
    pub fn update(&mut self, key: &[u8], value: &[u8]) {
        let deadline = self.get(key).and_then(Record::deadline);
        self.set_until(key, value, deadline);
    }

    /// Stores a value with the revision that it already has.
    pub fn insert(&mut self, key: &[u8], value: &[u8], revision: u64) {
        self.insert_until(key, value, revision, None);
    }

    /// Stores a value with the revision and the deadline that it already has.
    pub fn insert_until(&mut self, key: &[u8], value: &[u8], revision: u64, deadline: Option<u64>) {
        self.put(key, [value], revision, deadline);
    }

    /// Appends to the value of a key, an empty one if it is missing; returns the new value's length in bytes.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> usize {
        let before = self.get(key).cloned();
        let value = before.as_ref().map_or(&[][..], Record::value);
        let deadline = before.as_ref().and_then(Record::deadline);
        self.put(key, [value, suffix], self.revision, deadline);
        value.len() + suffix.len()
    }

    /// Writes over the value of a key from an offset on, behind zeros if it ends before; returns the new value's length in
    /// bytes.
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

    /// Updates the sums and the order of deadlines for a record that has taken the place of another one, or of none.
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

    /// Stores a record as it was, or as it is under another key.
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

    /// Stores the value of a record under a key at the current revision.
    pub(super) fn put_value_of(&mut self, record: &Record, key: &[u8], deadline: Option<u64>) {
        match record.kind() {
            Kind::String => self.set_until(key, record.value(), deadline),
            kind => self.put_tables(key, kind, record.to_tables(), self.revision, deadline),
        }
    }

    /// Changes a collection of this kind, an empty one if the key is missing, at the current revision. A collection that ends up
    /// empty is removed. If `work` refuses, it must have changed nothing.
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

    /// Removes a key; returns what was there.
    pub fn remove(&mut self, key: &[u8]) -> Option<Record> {
        // Nothing is copied for a key that is not there.
        self.get(key)?;
        self.take(key)
    }

    /// Removes a key, though its time may be over.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.pull(key)?;
        self.due.change(key, next_deadline(&record), None);
        Some(record)
    }

    /// Removes a key, but not its next deadline.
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

    /// Takes over what time it is, and which revision, from another database.
    pub(super) fn go_on_from(&mut self, other: &Self) {
        (self.clock, self.revision) = (other.clock, other.revision);
    }

    /// Removes everything. The revision stays.
    pub fn clear(&mut self) {
        let mut empty = Self { revision: self.revision, clock: self.clock, ..Self::default() };
        empty.replaced = self.replaced.take();
        let old = std::mem::replace(self, empty);
        if let Some(replaced) = &mut self.replaced {
            return replaced.push(Replaced::All(Box::new(old)));
        }
        old.let_go();
    }

    /// Drops a state that nobody needs, which takes a thread of its own if it is large.
    fn let_go(self) {
        if self.keys > MAX_KEYS_DROPPED_AT_ONCE {
            // Without a thread the closure, and with it what it holds, is dropped here.
            let _ = std::thread::Builder::new().name("flushed".into()).spawn(move || drop(self));
        }
    }

    /// All records, by hash slot, then by the keys' hashes.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        let slots = self.pages.iter().flat_map(|page| page.iter());
        slots.flat_map(HashSlot::iter)
    }
}

/// The hash slot of a key, to be written to: no copy that was frozen shares it any more.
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
    fn a_frozen_copy_does_not_see_later_writes() {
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

    /// What shares a hash tag shares a hash slot: a hundred thousand keys, or as many as a client likes.
    #[test]
    fn the_first_write_to_what_was_frozen_copies_little_of_the_largest_hash_slot() {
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

    /// Beside what it holds, and the 8 bytes of a count.
    #[test]
    fn a_record_among_many_takes_little_more_than_its_place() {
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

        /// Counts, bytes and digest, kept up as writes come, equal what a fresh count over all records gives.
        #[test]
        fn what_is_counted_on_the_way_is_what_is_there(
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
