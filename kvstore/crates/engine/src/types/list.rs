//! Lists: one table whose rows have no keys.

use std::ops::Range;

use crate::store::{Edge, Kind, Row, Rows, Table, Tables, TablesRef};

/// Index of the table that holds the elements.
const ELEMENTS: usize = 0;
/// One insertion or removal takes as long as copying this many elements in a rebuild. The choice between the
/// two determines a command's cost, so this is replicated behavior.
const COPIES_PER_EDIT: usize = 20;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    /// The positions of up to `count` elements at this end.
    pub(crate) fn positions(self, length: usize, count: usize) -> Range<usize> {
        match self {
            Self::Left => 0..count.min(length),
            Self::Right => length.saturating_sub(count)..length,
        }
    }
}

/// A read-only view of a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct List<'a>(Rows<'a>);

impl<'a> List<'a> {
    pub(crate) fn of(tables: TablesRef<'a>) -> Self {
        Self(tables.table(ELEMENTS))
    }

    pub(crate) const fn len(self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// An upper bound on the total size of the elements.
    pub(crate) fn bytes(self) -> usize {
        self.0.bytes()
    }

    pub(crate) fn at(self, position: usize) -> Option<&'a [u8]> {
        self.0.at(position).map(|row| row.value)
    }

    pub(crate) fn range(self, positions: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        self.0.range(positions).map(|row| row.value)
    }

    /// Maps the elements in a range of positions. See [`Rows::scan`].
    pub(crate) fn scan<T>(
        self,
        positions: Range<usize>,
        mut map: impl FnMut(&[u8]) -> T,
    ) -> impl Iterator<Item = T> {
        self.0.scan(positions, move |row| map(row.value))
    }

    /// Like [`scan`](Self::scan), in reverse order.
    pub(crate) fn scan_back<T>(
        self,
        positions: Range<usize>,
        mut map: impl FnMut(&[u8]) -> T,
    ) -> impl Iterator<Item = T> {
        self.0.scan_back(positions, move |row| map(row.value))
    }
}

/// How a bulk change was made.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// In place, with this many insertions or removals.
    Edited(usize),
    /// By building a new table from this many elements.
    Rebuilt(usize),
}

/// Write access to a list.
pub(crate) struct ListMut<'a>(pub(crate) &'a mut Tables);

impl ListMut<'_> {
    pub(crate) fn view(&self) -> List<'_> {
        List::of(self.0.view())
    }

    pub(crate) fn insert(&mut self, position: usize, element: &[u8]) {
        self.0[ELEMENTS].insert(position, b"", element);
    }

    pub(crate) fn replace(&mut self, position: usize, element: &[u8]) {
        self.0[ELEMENTS].replace(position, b"", element);
    }

    /// Adds elements at one end, one after the other.
    pub(crate) fn push<'e>(&mut self, end: End, elements: impl Iterator<Item = &'e [u8]> + Clone) -> Work {
        let table = &mut self.0[ELEMENTS];
        let count = elements.clone().count();
        if !is_rebuild_faster(table.len(), count) {
            for element in elements {
                table.insert(if end == End::Left { 0 } else { table.len() }, b"", element);
            }
            return Work::Edited(count);
        }
        let new = elements.map(|value| Row { key: b"", value });
        match end {
            End::Left => self.0.extend(ELEMENTS, Edge::First, new.collect::<Vec<_>>().into_iter().rev()),
            End::Right => self.0.extend(ELEMENTS, Edge::Last, new),
        }
        Work::Rebuilt(self.0[ELEMENTS].len())
    }

    /// Removes ranges of positions, which must be sorted and disjoint.
    pub(crate) fn remove(&mut self, ranges: &[Range<usize>]) -> Work {
        let length = self.0[ELEMENTS].len();
        if !is_rebuild_faster(length, ranges.len()) {
            ranges.iter().rev().for_each(|range| self.0[ELEMENTS].remove(range.clone()));
            return Work::Edited(ranges.len());
        }
        self.0.remove_all(ELEMENTS, ranges.iter().cloned());
        Work::Rebuilt(length)
    }
}

const fn is_rebuild_faster(length: usize, edits: usize) -> bool {
    edits > 1 + length / COPIES_PER_EDIT
}

pub(crate) fn build<'a>(elements: impl Iterator<Item = &'a [u8]>) -> Tables {
    let mut tables = Tables::new(Kind::List);
    tables[ELEMENTS] = Table::of_rows(elements.map(|value| Row { key: b"", value }));
    tables
}
