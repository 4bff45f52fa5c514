//! Lists: one table whose rows have no keys.

use std::ops::Range;

use crate::store::{Kind, Pins, Row, Rows, Table, Tables, TablesRef};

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

    pub(crate) fn at(self, position: usize) -> Option<&'a [u8]> {
        self.0.at(position).map(|row| row.value)
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().map(|row| row.value)
    }

    pub(crate) fn range(self, positions: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        self.0.range(positions).map(|row| row.value)
    }

    /// Iterates backwards over the elements before `position`.
    pub(crate) fn back_from(self, position: usize) -> impl Iterator<Item = &'a [u8]> {
        self.0.back_from(position).map(|row| row.value)
    }
}

/// How a bulk change was made.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// In place, with this many insertions or removals.
    Edited(usize),
    /// By copying this many elements into a new table.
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
        let (table, count) = (&mut self.0[ELEMENTS], elements.clone().count());
        if !is_rebuild_faster(table.len(), count) {
            for element in elements {
                table.insert(if end == End::Left { 0 } else { table.len() }, b"", element);
            }
            return Work::Edited(count);
        }
        let new: Vec<Row<'_>> = elements.map(|value| Row { key: b"", value }).collect();
        let pins = Pins::default();
        *table = match end {
            End::Left => Table::of_rows(new.into_iter().rev().chain(table.rows(&pins).iter())),
            End::Right => Table::of_rows(table.rows(&pins).iter().chain(new)),
        };
        Work::Rebuilt(table.len())
    }

    /// Removes ranges of positions, which must be sorted and disjoint.
    pub(crate) fn remove(&mut self, ranges: &[Range<usize>]) -> Work {
        let table = &mut self.0[ELEMENTS];
        let length = table.len();
        if !is_rebuild_faster(length, ranges.len()) {
            ranges.iter().rev().for_each(|range| table.remove(range.clone()));
            return Work::Edited(ranges.len());
        }
        let mut removed = ranges.iter().cloned().flatten().peekable();
        let pins = Pins::default();
        let kept = table
            .rows(&pins)
            .iter()
            .enumerate()
            .filter(|(position, _)| removed.next_if_eq(position).is_none());
        *table = Table::of_rows(kept.map(|(_, row)| row));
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
