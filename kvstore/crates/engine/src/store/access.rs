//! When and how often keys were accessed.
//!
//! This is kept apart from the records, which are shared with snapshots and must not change on a read. The
//! table is set-associative and stores only a hash of each key. A full bucket drops its coldest entry, so
//! entries of deleted keys need no cleanup. A key without an entry counts as colder than any other.

use std::{hint::black_box, mem};

use super::digest::mix;
use crate::spec::EvictionSettings;

/// The table is divided so that resizing a part is quick, and so that threads rarely contend.
pub(super) const SHARDS: usize = 256;

pub(super) const TICKS_PER_SECOND: u32 = 100;

const TICKS_PER_MINUTE: u64 = 60 * TICKS_PER_SECOND as u64;

/// A bucket fills two cache lines.
const WAYS: usize = 16;

/// With this many entries per key, about one key in a thousand loses its entry to a full bucket.
const ENTRIES_PER_KEY: usize = 2;

pub(super) const BYTES_PER_KEY: u64 = (ENTRIES_PER_KEY * size_of::<Entry>()) as u64;

/// Spare buckets per shard, for keys that are written before the key count is updated.
const SPARE_BUCKETS: usize = 4;

/// As in Redis, a new key starts with this counter, so that it is not evicted before its first read.
const INITIAL_COUNT: u8 = 5;

/// Reads of a key are reported to the other nodes once per this many ticks, and when its counter grows.
const REPORT_TICKS: u32 = 25;

/// The most unsent reports that a shard holds. It drops further ones until these have been taken.
const MAX_REPORTS: usize = 1_024;

const TAG_BITS: u32 = 24;

/// A hash of a key and its database, which is the same on all nodes: a shard number and a nonzero tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyId(u32);

impl KeyId {
    pub(super) fn of(database: u8, key_hash: u64) -> Self {
        Self::from_bits(mix(key_hash.wrapping_add(database.into())) as u32)
    }

    const fn from_bits(bits: u32) -> Self {
        Self(if Self(bits).tag() == 0 { bits | 1 } else { bits })
    }

    pub(super) const fn shard(self) -> usize {
        (self.0 >> TAG_BITS) as usize
    }

    const fn tag(self) -> u32 {
        self.0 & ((1 << TAG_BITS) - 1)
    }
}

/// The access history of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The ticks since the last access.
    pub(super) idle: u32,
    /// Redis' logarithmic access counter.
    pub(crate) count: u8,
}

impl Usage {
    /// The usage that the `IDLETIME` or `FREQ` option of `RESTORE` describes.
    pub(crate) fn restored(idle_seconds: Option<u64>, count: Option<u64>) -> Self {
        let idle = idle_seconds.unwrap_or_default().saturating_mul(TICKS_PER_SECOND.into());
        // Leave the idle time room to grow before it wraps around.
        let idle = idle.min(u64::from(u32::MAX / 2)) as u32;
        Self { idle, count: count.map_or(INITIAL_COUNT, |count| count as u8) }
    }

    pub(crate) const fn idle_seconds(self) -> u32 {
        self.idle / TICKS_PER_SECOND
    }
}

/// The usage of a key, as nodes send it to each other.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report(pub(super) KeyId, Usage);

impl Report {
    pub(super) const BYTES: usize = 9;

    fn encode(self) -> [u8; Self::BYTES] {
        let Self(KeyId(id), Usage { idle, count }) = self;
        let mut bytes = [count; Self::BYTES];
        bytes[1..].copy_from_slice(&(u64::from(id) << 32 | u64::from(idle)).to_le_bytes());
        bytes
    }

    pub(super) const fn decode([count, id_and_idle @ ..]: [u8; Self::BYTES]) -> Self {
        let id_and_idle = u64::from_le_bytes(id_and_idle);
        Self(KeyId::from_bits((id_and_idle >> 32) as u32), Usage { idle: id_and_idle as u32, count })
    }
}

/// An unused entry is all zeros.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// The tag, followed by the counter in the low byte.
    tag_and_count: u32,
    /// The tick of the last access. It wraps around after 497 days.
    accessed: u32,
}

impl Entry {
    const fn tag(self) -> u32 {
        self.tag_and_count >> 8
    }
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(128))]
struct Bucket([Entry; WAYS]);

/// The current time and settings, which give entries their meaning.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Aging {
    pub(super) now: u32,
    pub(super) settings: EvictionSettings,
}

impl Aging {
    /// As in Redis, the counter decays by the number of times that the clock has passed a full minute.
    fn usage(self, entry: Entry) -> Usage {
        let idle = self.now.wrapping_sub(entry.accessed);
        let minutes = (u64::from(entry.accessed) % TICKS_PER_MINUTE + u64::from(idle)) / TICKS_PER_MINUTE;
        let decay = (minutes as u32).checked_div(self.settings.lfu_decay_minutes).unwrap_or_default();
        Usage { idle, count: (entry.tag_and_count & 0xff).saturating_sub(decay) as u8 }
    }

    /// The inverse of [`usage`](Self::usage).
    fn entry(self, tag: u32, usage: Usage) -> Entry {
        let accessed = self.now.wrapping_sub(usage.idle);
        let decay = u8::MAX - self.usage(Entry { tag_and_count: u8::MAX.into(), accessed }).count;
        Entry { tag_and_count: tag << 8 | u32::from(usage.count.saturating_add(decay)), accessed }
    }

    /// The higher this is, the sooner the key should be evicted.
    fn coldness(self, entry: Entry) -> u64 {
        if entry.tag() == 0 {
            return u64::MAX;
        }
        let Usage { idle, count } = self.usage(entry);
        let rarity = if self.settings.policy.is_lfu() { u8::MAX - count } else { 0 };
        u64::from(rarity) << 32 | u64::from(idle)
    }

    /// Redis' probabilistic increment.
    fn incremented(self, count: u8) -> u8 {
        let odds = u64::from(count.saturating_sub(INITIAL_COUNT)) * u64::from(self.settings.lfu_log_factor);
        count.saturating_add((self.settings.policy.is_lfu() && fastrand::u64(..=odds) == 0).into())
    }
}

/// One part of the table. The `keys` parameter of its methods is the total number of keys on the node.
#[derive(Debug, Default)]
pub(super) struct Shard {
    buckets: Vec<Bucket>,
    pub(super) aging: Aging,
    /// The reads that have not been reported to the other nodes yet.
    reports: Vec<Report>,
}

impl Shard {
    fn index(&self, tag: u32) -> usize {
        ((u64::from(tag) * self.buckets.len() as u64) >> TAG_BITS) as usize
    }

    fn entry(&self, id: KeyId) -> Option<Entry> {
        self.buckets.get(self.index(id.tag()))?.0.iter().find(|entry| entry.tag() == id.tag()).copied()
    }

    fn entry_mut(&mut self, tag: u32, holding: u32) -> Option<&mut Entry> {
        let index = self.index(tag);
        self.buckets.get_mut(index)?.0.iter_mut().find(|entry| entry.tag() == holding)
    }

    /// Loads a key's bucket into the CPU cache.
    pub(super) fn prefetch(&self, id: KeyId) {
        if let Some(Bucket([first, .., last])) = self.buckets.get(self.index(id.tag())) {
            black_box(first.accessed ^ last.accessed);
        }
    }

    pub(super) fn usage(&self, id: KeyId) -> Option<Usage> {
        self.entry(id).map(|entry| self.aging.usage(entry))
    }

    pub(super) fn coldness(&self, id: KeyId) -> u64 {
        self.aging.coldness(self.entry(id).unwrap_or_default())
    }

    /// Records an access. Other nodes see writes in the log, so only reads are reported.
    pub(super) fn touch(&mut self, id: KeyId, is_read: bool, keys: u64) {
        let aging = self.aging;
        let (count, is_news) = if let Some(entry) = self.entry_mut(id.tag(), id.tag()) {
            let before = aging.usage(*entry).count;
            let period = entry.accessed / REPORT_TICKS;
            let count = aging.incremented(before);
            *entry = Entry { tag_and_count: id.tag() << 8 | u32::from(count), accessed: aging.now };
            (count, count > before || period != aging.now / REPORT_TICKS)
        } else {
            self.insert(
                Entry { tag_and_count: id.tag() << 8 | u32::from(INITIAL_COUNT), accessed: aging.now },
                keys,
            );
            (INITIAL_COUNT, true)
        };
        if is_read && is_news && self.reports.len() < MAX_REPORTS {
            self.reports.push(Report(id, Usage { idle: 0, count }));
        }
    }

    pub(super) fn set(&mut self, id: KeyId, usage: Usage, keys: u64) {
        let new = self.aging.entry(id.tag(), usage);
        match self.entry_mut(id.tag(), id.tag()) {
            Some(entry) => *entry = new,
            None => self.insert(new, keys),
        }
    }

    /// Keeps the later access and the higher counter, so reports may be repeated or reordered.
    pub(super) fn merge(&mut self, Report(id, reported): Report, keys: u64) {
        let own = self.entry(id).map_or(reported, |entry| self.aging.usage(entry));
        self.set(id, Usage { idle: own.idle.min(reported.idle), count: own.count.max(reported.count) }, keys);
    }

    pub(super) fn forget(&mut self, id: KeyId) {
        if let Some(entry) = self.entry_mut(id.tag(), id.tag()) {
            *entry = Entry::default();
        }
    }

    /// A shard grows only when a bucket overflows, so the shards do not all resize at once.
    fn insert(&mut self, new: Entry, keys: u64) {
        if let Some(unused) = self.entry_mut(new.tag(), 0) {
            *unused = new;
            return;
        }
        if buckets_for(keys) > self.buckets.len() + self.buckets.len() / 8 {
            self.resize(buckets_for(keys));
        }
        self.replace_coldest(new);
    }

    fn replace_coldest(&mut self, new: Entry) {
        let aging = self.aging;
        let index = self.index(new.tag());
        let entries = self.buckets.get_mut(index).into_iter().flat_map(|bucket| &mut bucket.0);
        if let Some(coldest) = entries.max_by_key(|entry| aging.coldness(**entry)) {
            *coldest = new;
        }
    }

    fn resize(&mut self, buckets: usize) {
        let old = mem::replace(&mut self.buckets, vec![Bucket::default(); buckets]);
        for entry in used(&old) {
            match self.entry_mut(entry.tag(), 0) {
                Some(unused) => *unused = entry,
                None => self.replace_coldest(entry),
            }
        }
    }

    pub(super) fn shrink_to_fit(&mut self, keys: u64) {
        if self.buckets.len() > 2 * buckets_for(keys) {
            self.resize(buckets_for(keys));
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self { aging: self.aging, ..Self::default() };
    }

    pub(super) fn take_reports(&mut self, to: &mut Vec<u8>) {
        self.reports.drain(..).for_each(|report| to.extend_from_slice(&report.encode()));
    }

    /// A report for every entry. `number` is the number of this shard.
    pub(super) fn export(&self, number: usize) -> Vec<u8> {
        let id = |entry: Entry| KeyId((number as u32) << TAG_BITS | entry.tag());
        used(&self.buckets).flat_map(|entry| Report(id(entry), self.aging.usage(entry)).encode()).collect()
    }
}

fn used(buckets: &[Bucket]) -> impl Iterator<Item = Entry> {
    buckets.iter().flat_map(|bucket| bucket.0).filter(|entry| entry.tag() != 0)
}

const fn buckets_for(keys: u64) -> usize {
    keys as usize * ENTRIES_PER_KEY / (SHARDS * WAYS) + SPARE_BUCKETS
}
