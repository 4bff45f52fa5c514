//! Walks over rows that hold one leaf at a time.
//!
//! The iterators of [`Rows`] that yield borrowed rows pin every leaf that they pass. These lend each row to a
//! closure instead, so their memory does not depend on the size of the table.

use std::{iter, ops::Range};

use super::{
    rows::{Path, Rows},
    run::{Row, Run},
};
use crate::store::tier::Lease;

/// The decision about a row in [`Rows::select`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Choice<T> {
    /// Yields the row together with this value.
    Take(T),
    Skip,
    Stop,
}

impl<T> From<Option<T>> for Choice<T> {
    fn from(taken: Option<T>) -> Self {
        taken.map_or(Self::Skip, Self::Take)
    }
}

struct Cursor<'a> {
    leaf: Lease<'a>,
    /// The offset of the next row in `leaf`.
    offset: usize,
    /// The number of rows that remain to be visited.
    left: usize,
    path: Path<'a>,
}

impl<'a> Cursor<'a> {
    #[inline]
    fn new(rows: Rows<'a>, range: Range<usize>) -> Self {
        let rows = if range.is_empty() { Rows::default() } else { rows };
        let (path, leaf, at) = Path::from(rows, range.start);
        let leaf = leaf.lease();
        let mut run = Run(&leaf);
        run.by_ref().take(at).for_each(drop);
        Self { offset: leaf.len() - run.0.len(), leaf, left: range.len(), path }
    }

    #[inline]
    fn visit<T>(&mut self, visit: impl FnOnce(Row<'_>, &Lease<'a>) -> T) -> Option<T> {
        self.left = self.left.checked_sub(1)?;
        if self.offset == self.leaf.len() {
            self.leaf = self.path.step(Iterator::next)?.lease();
            self.offset = 0;
        }
        let bytes = &*self.leaf;
        let mut run = Run(&bytes[self.offset..]);
        let row = run.next()?;
        self.offset = bytes.len() - run.0.len();
        Some(visit(row, &self.leaf))
    }
}

impl<'a> Rows<'a> {
    /// Maps the rows in a range of positions.
    #[inline]
    pub(crate) fn scan<T>(
        self,
        range: Range<usize>,
        mut map: impl FnMut(Row<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        let mut cursor = Cursor::new(self, range);
        iter::from_fn(move || cursor.visit(|row, _| map(row)))
    }

    /// Maps the rows in a range of positions, in reverse order.
    pub(crate) fn scan_back<T>(
        self,
        range: Range<usize>,
        mut map: impl FnMut(Row<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        let range = range.start..range.end.min(self.len());
        let rows = if range.is_empty() { Rows::default() } else { self };
        let (mut path, leaf, at) = Path::back_from(rows, range.end.saturating_sub(1));
        let mut leaf = leaf.lease();
        let mut bounds = Vec::new();
        bounds.extend(row_bounds(&leaf).take(at + 1));
        let rows = iter::from_fn(move || {
            if bounds.is_empty() {
                leaf = path.step(DoubleEndedIterator::next_back)?.lease();
                bounds.extend(row_bounds(&leaf));
            }
            let [key, value, end] = bounds.pop()?;
            Some(map(Row { key: &leaf[key..value], value: &leaf[value..end] }))
        });
        rows.take(range.len())
    }

    /// Yields the rows in a range of positions that `choose` takes. Only those stay in memory.
    pub(crate) fn select<T>(
        self,
        range: Range<usize>,
        mut choose: impl FnMut(Row<'_>) -> Choice<T>,
    ) -> impl Iterator<Item = (Row<'a>, T)> {
        let mut cursor = Cursor::new(self, range);
        iter::from_fn(move || {
            loop {
                let choice = cursor.visit(|row, leaf| match choose(row) {
                    Choice::Take(value) => Choice::Take((row.kept(leaf), value)),
                    Choice::Skip => Choice::Skip,
                    Choice::Stop => Choice::Stop,
                });
                match choice? {
                    Choice::Take(taken) => return Some(taken),
                    Choice::Skip => {}
                    Choice::Stop => cursor.left = 0,
                }
            }
        })
    }
}

/// For each row of a run, the offsets of its key, its value and its end.
fn row_bounds(bytes: &[u8]) -> impl Iterator<Item = [usize; 3]> {
    let mut run = Run(bytes);
    iter::from_fn(move || {
        let Row { key, value } = run.next()?;
        let end = bytes.len() - run.0.len();
        Some([end - value.len() - key.len(), end - value.len(), end])
    })
}
