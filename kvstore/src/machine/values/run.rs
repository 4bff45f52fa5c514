//! Rows side by side in one piece of memory: the length of the key, the length of the value, both.

use std::cmp::Ordering;

use bytes::BufMut;

use super::super::codec::{put_number, take_number};

/// The order of keys. They are short, and most begin with a hash, a score or a time: numbers are compared faster than bytes.
#[inline]
pub(super) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let numbers = one.as_chunks().0.iter().zip(other.as_chunks().0);
    match numbers.take(3).find(|(one, other)| one != other) {
        Some((one, other)) => u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other)),
        None => one.cmp(other),
    }
}

/// One row of a [`Table`](super::Table). A table is ordered by its rows' keys, or by position only: then they are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Row<'a> {
    /// What the row is found by.
    pub(in crate::machine) key: &'a [u8],
    /// What else it holds.
    pub(in crate::machine) value: &'a [u8],
}

impl Row<'_> {
    /// How many bytes it takes in a run.
    pub(super) fn bytes(&self) -> usize {
        let length = |bytes: &[u8]| bytes.len().checked_ilog2().map_or(1, |bits| bits as usize / 7 + 1);
        length(self.key) + length(self.value) + self.key.len() + self.value.len()
    }

    pub(super) fn write_to(&self, run: &mut impl BufMut) {
        put_number(run, self.key.len() as u64);
        put_number(run, self.value.len() as u64);
        run.put_slice(self.key);
        run.put_slice(self.value);
    }
}

/// The rows of a run, in order.
#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Run<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Run<'a> {
    type Item = Row<'a>;

    #[inline]
    fn next(&mut self) -> Option<Row<'a>> {
        let (key, value, rest) = match self.0 {
            // Searches walk over rows, most of which are short.
            [key @ ..0x80, value @ ..0x80, rest @ ..] => (usize::from(*key), usize::from(*value), rest),
            mut rest => (take_number(&mut rest)? as usize, take_number(&mut rest)? as usize, rest),
        };
        let (key, rest) = rest.split_at_checked(key)?;
        let (value, rest) = rest.split_at_checked(value)?;
        self.0 = rest;
        Some(Row { key, value })
    }
}
