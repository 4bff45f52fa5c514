//! Sets: dictionaries whose members have no values.

use std::{collections::BTreeSet, ops::Range};

use kvstore_resp::number;

use super::dictionary::{Dictionary, DictionaryMut, build_table};
use crate::store::{Choice, Kind, Row, Tables, TablesRef};

/// A read-only view of a set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Set<'a>(Dictionary<'a>);

impl<'a> Set<'a> {
    pub(crate) fn of(tables: TablesRef<'a>) -> Self {
        Self(Dictionary::of(tables))
    }

    pub(crate) const fn len(self) -> usize {
        self.0.len()
    }

    /// The total encoded size of the members.
    pub(crate) fn bytes(self) -> usize {
        self.0.bytes()
    }

    pub(crate) fn contains(self, member: &[u8]) -> bool {
        self.0.contains(member)
    }

    pub(crate) fn at(self, position: usize) -> Option<&'a [u8]> {
        self.0.name_at(position)
    }

    /// The length of the member at a position, or 0 if there is none.
    pub(crate) fn length_at(self, position: usize) -> usize {
        self.0.map_at(position, |row| row.key.len()).unwrap_or_default()
    }

    /// See [`Dictionary::scan`].
    pub(crate) fn scan<T>(self, mut map: impl FnMut(&[u8]) -> T) -> impl Iterator<Item = T> {
        self.0.scan(move |row| map(row.key))
    }

    /// See [`Dictionary::select`].
    pub(crate) fn select<T>(
        self,
        mut choose: impl FnMut(&[u8]) -> Choice<T>,
    ) -> impl Iterator<Item = (&'a [u8], T)> {
        self.0.select(move |row| choose(row.key)).map(|(row, value)| (row.key, value))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().map(|row| row.key)
    }

    pub(crate) fn range(self, positions: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        self.0.range(positions).map(|row| row.key)
    }

    /// See [`Dictionary::walk`].
    pub(crate) fn walk(
        self,
        from: u64,
        mut choose: impl FnMut(u64, &[u8]) -> Choice<()>,
    ) -> impl Iterator<Item = &'a [u8]> {
        self.0.walk(from, move |position, row| choose(position, row.key)).map(|(row, ())| row.key)
    }

    pub(crate) fn is_intset(self) -> bool {
        fits_intset(self.len(), self.iter())
    }
}

/// Whether Redis would use the `intset` encoding, which returns members in ascending order.
pub(crate) fn fits_intset<'a>(count: usize, mut members: impl Iterator<Item = &'a [u8]>) -> bool {
    count <= 512 && members.all(|member| number::integer(member).is_some())
}

/// Write access to a set.
pub(crate) struct SetMut<'a>(pub(crate) &'a mut Tables);

impl SetMut<'_> {
    /// Adds a member and returns whether it is new. Adding an existing member does not count as a write.
    pub(crate) fn insert(&mut self, member: &[u8]) -> bool {
        !Set::of(self.0.view()).contains(member) && DictionaryMut(self.0).insert(member, &[])
    }

    /// Removes a member and returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        DictionaryMut(self.0).remove(member)
    }

    pub(crate) fn remove_at(&mut self, positions: &BTreeSet<usize>) {
        DictionaryMut(self.0).remove_at(positions);
    }
}

/// Builds a set from distinct members.
pub(crate) fn build(members: Vec<&[u8]>) -> Tables {
    let mut tables = Tables::new(Kind::Set);
    tables[0] = build_table(&members.into_iter().map(|key| Row { key, value: &[] }).collect::<Vec<_>>());
    tables
}
