//! The replicated memory limit of a group.

use super::{digest::mix, keyspace::Keyspace, record::Record, state::Store, tier::Pins};
use crate::spec::{EvictionPolicy, HASH_SLOTS};

/// The number of keys among which [`Store::victim`] chooses.
const SAMPLE_KEYS: usize = 8;

/// Which keys a group may evict by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evictable {
    None = 0,
    WithTtl = 1,
    All = 2,
}

impl From<EvictionPolicy> for Evictable {
    fn from(policy: EvictionPolicy) -> Self {
        match policy {
            EvictionPolicy::NoEviction => Self::None,
            _ if policy.is_volatile() => Self::WithTtl,
            _ => Self::All,
        }
    }
}

/// The limit applies to the sum of all groups, but the result of a log entry may depend only on its own
/// group. Servers therefore divide the limit, and record each group's part in that group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    /// The configured limit for all groups together, in bytes.
    pub(crate) total: u64,
    /// The group is full while it uses more bytes than this.
    pub(crate) ceiling: u64,
    /// The bytes that commands may still create beyond those that they carry. The group is full while this is
    /// negative. Every ceiling includes all free memory, so this keeps the groups from each taking all of it.
    pub(crate) credit: i64,
    pub(crate) evictable: Evictable,
}

impl MemoryLimit {
    pub(crate) const fn is_exceeded_by(self, used: u64) -> bool {
        used > self.ceiling || self.credit < 0
    }

    /// Updates the credit after the group's memory has changed from `before` to `after`.
    pub(crate) const fn settle(&mut self, before: u64, after: u64, carried: u64) {
        let (freed, created) = (before.saturating_sub(after), after.saturating_sub(before + carried));
        self.credit = self.credit.saturating_add_unsigned(freed).saturating_sub_unsigned(created);
    }

    pub(crate) const fn numbers(self) -> [u64; 4] {
        [self.total, self.ceiling, self.credit.cast_unsigned(), self.evictable as u64]
    }

    pub(crate) const fn from_numbers([total, ceiling, credit, evictable]: [u64; 4]) -> Option<Self> {
        let evictable = match evictable {
            0 => Evictable::None,
            1 => Evictable::WithTtl,
            2 => Evictable::All,
            _ => return None,
        };
        Some(Self { total, ceiling, credit: credit.cast_signed(), evictable })
    }

    pub(crate) fn digest(self) -> u64 {
        self.numbers().into_iter().fold(1, |digest, number| mix(digest ^ number))
    }
}

impl Store {
    /// The bytes that count toward the limit: keys, values and function libraries.
    pub(crate) fn used_memory(&self) -> u64 {
        self.databases().map(|(_, keyspace)| keyspace.footprint()).sum::<u64>() + self.functions.footprint()
    }

    /// A key to evict, with its database: the least recently written of a few. Unlike
    /// [`sample`](Self::sample), this uses only replicated data. `random` returns a number below its
    /// argument.
    pub(crate) fn victim(
        &self,
        evictable: Evictable,
        random: impl Fn(usize) -> usize,
    ) -> Option<(u8, &Record)> {
        let count = |keyspace: &Keyspace| match evictable {
            Evictable::None => 0,
            Evictable::WithTtl => keyspace.expiring_keys() as usize,
            Evictable::All => keyspace.len() as usize,
        };
        let mut position = random(self.databases().map(|(_, keyspace)| count(keyspace)).sum());
        let (database, keyspace) = self.databases().find(|(_, keyspace)| {
            position.checked_sub(count(keyspace)).map(|rest| position = rest).is_none()
        })?;
        let oldest = if evictable == Evictable::All {
            let first = random(HASH_SLOTS.into()) as u16;
            oldest((first..HASH_SLOTS).chain(0..first).flat_map(|slot| keyspace.walk(slot, 0)))
        } else {
            let (index, pins) = (keyspace.expiry_index(), Pins::default());
            let first = random(index.len());
            let keys = (first..index.len()).chain(0..first).filter_map(|at| index.key_at(at, &pins));
            // The index also has the hashes in which only fields expire.
            oldest(keys.filter_map(|key| keyspace.stored(key)).filter(|record| record.expires_at().is_some()))
        };
        Some((database, oldest?))
    }
}

fn oldest<'a>(records: impl Iterator<Item = &'a Record>) -> Option<&'a Record> {
    records.take(SAMPLE_KEYS).min_by_key(|record| record.revision())
}
