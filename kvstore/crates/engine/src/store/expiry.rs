//! The index that finds the keys to expire next.

use super::{
    table::{Row, Table},
    tier::Pins,
};

/// The next expiry time of each key that has one, ordered by time and then by key. It is derived from the
/// records, and no command's reply depends on it.
#[derive(Debug, Default)]
pub(super) struct ExpiryIndex(Table, Option<u64>);

/// A cloned keyspace is only read, so it keeps nothing but the earliest expiry time.
impl Clone for ExpiryIndex {
    fn clone(&self) -> Self {
        Self(Table::default(), self.first().or(self.1))
    }
}

fn row(expires_at: u64, key: &[u8]) -> Vec<u8> {
    [&expires_at.to_be_bytes(), key].concat()
}

fn split(row: Row<'_>) -> (u64, &[u8]) {
    row.key.split_first_chunk().map_or_default(|(expires_at, key)| (u64::from_be_bytes(*expires_at), key))
}

impl ExpiryIndex {
    /// Records that the next expiry time of `key` has changed.
    pub(super) fn update(&mut self, key: &[u8], before: Option<u64>, now: Option<u64>) {
        if before == now {
            return;
        }
        if let Some(before) = before {
            self.0.unset(&row(before, key));
        }
        if let Some(now) = now {
            self.0.set(&row(now, key), &[]);
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn key_at<'a>(&'a self, position: usize, pins: &'a Pins) -> Option<&'a [u8]> {
        self.0.rows(pins).at(position).map(|row| split(row).1)
    }

    /// The earliest expiry time.
    pub(super) fn first(&self) -> Option<u64> {
        self.0.rows(&Pins::default()).at(0).map(|row| split(row).0)
    }

    /// Also works on a clone.
    pub(super) fn has_any_until(&self, time: u64) -> bool {
        self.first().or(self.1).is_some_and(|first| first <= time)
    }

    pub(super) fn keys<'a>(&'a self, pins: &'a Pins) -> impl Iterator<Item = &'a [u8]> {
        self.0.rows(pins).iter().map(|row| split(row).1)
    }

    /// Removes and returns up to `max` keys that are due at `clock`, earliest first.
    pub(super) fn take(&mut self, clock: u64, max: usize) -> Vec<Box<[u8]>> {
        let pins = Pins::default();
        let first = self.0.rows(&pins).iter().map(split).take(max);
        let keys: Vec<_> =
            first.take_while(|(expires_at, _)| *expires_at <= clock).map(|(_, key)| key.into()).collect();
        self.0.remove(0..keys.len());
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_entry_however_often_its_expiry_time_changes() {
        let mut index = ExpiryIndex::default();
        for time in 1..5_000_u64 {
            index.update(&(time % 10).to_le_bytes(), time.checked_sub(10), Some(time));
        }
        assert_eq!((index.0.len(), index.first()), (10, Some(4_990)));
    }
}
