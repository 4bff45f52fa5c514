//! How full the table of keys is, and the alarm about that.
//!
//! Keys are removed only by commands, so an idle group still holds those that have expired. Its next command removes them
//! before it is admitted, so they do not count here.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    format,
    string::String,
};

/// Whether a command is executed depends on it, so it cannot change.
pub(crate) const MAX_KEY_BYTES: usize = 256 << 20;

/// The sizes of a table's keys, by the second in which they expire.
#[derive(Default)]
pub(crate) struct Usage {
    by_second: BTreeMap<u64, usize>,
    bytes: usize,
    /// That of the table.
    pub(super) postponed_ms: u64,
}

impl Usage {
    pub(super) fn add(&mut self, expires_ms: u64, bytes: usize) {
        self.bytes += bytes;
        match self.by_second.last_entry() {
            Some(mut last) if *last.key() == expires_ms / 1_000 => *last.get_mut() += bytes,
            _ => *self.by_second.entry(expires_ms / 1_000).or_default() += bytes,
        }
    }

    pub(super) fn remove(&mut self, expires_ms: u64, bytes: usize) {
        self.bytes -= bytes;
        let Entry::Occupied(mut second) = self.by_second.entry(expires_ms / 1_000) else { return };
        *second.get_mut() -= bytes;
        if *second.get() == 0 {
            second.remove();
        }
    }

    pub(crate) fn bytes_at(&self, time_ms: u64) -> usize {
        let second = time_ms.saturating_sub(self.postponed_ms) / 1_000;
        self.bytes - self.by_second.range(..second).map(|(_, bytes)| bytes).sum::<usize>()
    }
}

/// Each level is left well below where it is entered, so that the alarm does not flap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fullness {
    Normal,
    High,
    Full,
}

impl Fullness {
    /// A table that refuses keys is mostly just below its limit, because others keep expiring.
    pub(crate) const fn next(self, bytes: usize, has_refused: bool) -> Self {
        match (percent(bytes), self) {
            (100.., _) | (95.., Self::Full) => Self::Full,
            (95.., _) if has_refused => Self::Full,
            (80.., _) | (70.., Self::High | Self::Full) => Self::High,
            _ => Self::Normal,
        }
    }

    pub(crate) fn alarm(self, bytes: usize) -> Option<String> {
        let consequence = match self {
            Self::Normal => return None,
            Self::High => "once it is full, commands with a new key will be refused",
            Self::Full => "commands with a new key are being refused",
        };
        Some(format!(
            "has filled {}% of its table of idempotency keys: {consequence} until older keys expire; retain keys for a \
             shorter time with `IdempotencyKey::retained_for`, or send fewer",
            percent(bytes)
        ))
    }
}

const fn percent(bytes: usize) -> u64 {
    bytes as u64 * 100 / MAX_KEY_BYTES as u64
}
