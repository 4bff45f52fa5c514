//! A run is a contiguous sequence of rows, each encoded as key length, value length, key and value.

use std::cmp::Ordering;

use bytes::BufMut;

use crate::spec::{put_varint, take_varint};
use crate::store::tier::Lease;

/// Compares keys lexicographically. Keys are short and most start with a hash, score or timestamp, so
/// comparing the leading words as integers is faster than comparing bytes.
#[inline]
pub(super) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let numbers = one.as_chunks().0.iter().zip(other.as_chunks().0);
    match numbers.take(3).find(|(one, other)| one != other) {
        Some((one, other)) => u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other)),
        None => one.cmp(other),
    }
}

/// One row of a [`Table`](super::Table). A table is ordered either by key or only by position, in which case
/// its keys are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Row<'a> {
    /// The lookup key.
    pub(crate) key: &'a [u8],
    /// The payload.
    pub(crate) value: &'a [u8],
}

impl Row<'_> {
    /// The encoded size of the row.
    pub(crate) fn bytes(&self) -> usize {
        let length = |bytes: &[u8]| bytes.len().checked_ilog2().map_or(1, |bits| bits as usize / 7 + 1);
        length(self.key) + length(self.value) + self.key.len() + self.value.len()
    }

    /// Extends the lifetime of a row of `leaf`.
    #[inline]
    pub(super) fn kept<'a>(self, leaf: &Lease<'a>) -> Row<'a> {
        Row { key: leaf.keep(self.key), value: leaf.keep(self.value) }
    }

    pub(super) fn write_to(&self, run: &mut impl BufMut) {
        put_varint(run, self.key.len() as u64);
        put_varint(run, self.value.len() as u64);
        run.put_slice(self.key);
        run.put_slice(self.value);
    }
}

/// An iterator over the rows of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Run<'a> {
    type Item = Row<'a>;

    #[inline]
    fn next(&mut self) -> Option<Row<'a>> {
        let (key, value, rest) = match self.0 {
            // Fast path for one-byte lengths: searches scan many rows, and most rows are short.
            [key @ ..0x80, value @ ..0x80, rest @ ..] => (usize::from(*key), usize::from(*value), rest),
            mut rest => (take_varint(&mut rest)? as usize, take_varint(&mut rest)? as usize, rest),
        };
        let (key, rest) = rest.split_at_checked(key)?;
        let (value, rest) = rest.split_at_checked(value)?;
        self.0 = rest;
        Some(Row { key, value })
    }
}
