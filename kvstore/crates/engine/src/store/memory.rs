//! The replicated memory limit of a group.

use super::digest::mix;
use crate::spec::EvictionPolicy;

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
        let freed = before.saturating_sub(after);
        let created = after.saturating_sub(before + carried);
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
