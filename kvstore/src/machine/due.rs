//! The deadlines of all keys, and of fields of hashes, in order.

use super::{
    Kind, Record,
    values::{Row, Table, fields},
};

/// The next deadline of each key that has one, in order; equal ones in that of the keys.
///
/// Derived from the records, and never a reason for a reply.
#[derive(Debug, Default)]
pub(super) struct Due(Table);

/// A frozen copy of a keyspace is written or read, and needs none.
impl Clone for Due {
    fn clone(&self) -> Self {
        Self::default()
    }
}

fn row(deadline: u64, key: &[u8]) -> Vec<u8> {
    [&deadline.to_be_bytes(), key].concat()
}

fn split(row: Row<'_>) -> (u64, &[u8]) {
    row.key
        .split_first_chunk()
        .map(|(deadline, key)| (u64::from_be_bytes(*deadline), key))
        .unwrap_or_default()
}

impl Due {
    /// A key has another deadline than before, or none.
    pub(super) fn change(&mut self, key: &[u8], before: Option<u64>, now: Option<u64>) {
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

    /// The earliest deadline.
    pub(super) fn first(&self) -> Option<u64> {
        self.0.rows().at(0).map(|row| split(row).0)
    }

    /// Takes out the keys whose time is over, the earliest first, so many at most.
    pub(super) fn take(&mut self, clock: u64, most: usize) -> Vec<Box<[u8]>> {
        let first = self.0.rows().iter().map(split).take(most);
        let keys: Vec<_> =
            first.take_while(|(deadline, _)| *deadline <= clock).map(|(_, key)| key.into()).collect();
        self.0.remove(0..keys.len());
        keys
    }
}

/// When a key is gone, or the first of a hash's fields.
pub(super) fn next_deadline(record: &Record) -> Option<u64> {
    let of_fields = if record.kind() == Kind::Hash { fields::next_deadline(record.tables()) } else { None };
    record.deadline().into_iter().chain(of_fields).min()
}

#[cfg(test)]
mod tests {
    use crate::machine::State;

    #[test]
    fn a_key_has_one_deadline_whatever_was_written() {
        let mut state = State::default();
        for deadline in 1..5_000_u64 {
            state.space.set_until(&(deadline % 10).to_le_bytes(), b"x", Some(deadline));
        }
        assert_eq!(state.space.due.0.len(), 10);
        assert_eq!(state.space.due.first(), Some(4_990));
    }
}
