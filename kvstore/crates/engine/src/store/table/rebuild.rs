//! Bulk loads and bulk changes, which are much faster than editing the rows one at a time.

use std::{iter, mem, ops::Range, slice};

use super::{
    node::{Child, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, leaves},
    run::{Row, Run},
    separator::Separator,
    tree::{Edge, Table},
};
use crate::store::tier::{Disk, Page, PageWriter, Pins};

/// A table that fits in this many leaves is repacked by a bulk change. A larger one shares the leaves that do
/// not change with its new version, without reading them.
const MAX_REPACKED_LEAVES: usize = 16;

/// What a bulk change does with the leaves that it does not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    /// A large table keeps them.
    #[default]
    Shared,
    /// They are always repacked, exactly as in the releases that did not share them.
    Repacked,
}

/// Packs rows into leaves.
#[derive(Default)]
struct Builder<'a> {
    leaves: Vec<Child>,
    /// The unfinished leaf.
    run: Vec<u8>,
    rows: usize,
    /// Where finished leaves go.
    writer: Option<PageWriter<'a>>,
}

impl<'a> Builder<'a> {
    /// Builds the next version of `table`, and moves each leaf to `disk` once it is full.
    fn replacing(table: &Table, disk: Option<&'a Disk>) -> Self {
        Self { writer: disk.map(|disk| PageWriter::new(disk, table.any_blob())), ..Self::default() }
    }

    fn push(&mut self, row: Row<'_>) {
        if self.rows == MAX_LEAF_ROWS || self.run.len() + row.bytes() > MAX_LEAF_BYTES {
            self.finish_leaf();
        }
        row.write_to(&mut self.run);
        self.rows += 1;
    }

    fn finish_leaf(&mut self) {
        if mem::take(&mut self.rows) > 0 {
            let mut leaf = Child::new(Node::Leaf(Page::new(mem::take(&mut self.run))));
            self.writer.iter().for_each(|writer| leaf.seal(writer));
            self.leaves.push(leaf);
        }
    }

    /// Appends the rows of `table`, except for sorted and disjoint ranges of positions.
    fn copy(&mut self, table: &Table, layout: Layout, removed: impl Iterator<Item = Range<usize>>) {
        let mut removed = removed.filter(|range| !range.is_empty()).peekable();
        // The first range that ends after `position`.
        let mut next_removed = |position| {
            while removed.next_if(|range| range.end <= position).is_some() {}
            removed.peek().cloned().unwrap_or(usize::MAX..usize::MAX)
        };
        let node = table.root.clone();
        let summary = table.summary;
        let root = Child { node, summary, first: Separator::from(&[][..]), is_sealed: false };
        let shares_leaves = layout == Layout::Shared && table.is_large();
        let mut positions = 0..0;
        for (leaf, page) in leaves(slice::from_ref(&root)) {
            positions = positions.end..positions.end + leaf.summary.rows;
            let range = next_removed(positions.start);
            if shares_leaves && positions.end <= range.start {
                self.finish_leaf();
                self.leaves.push(leaf.clone());
            } else if positions.start < range.start || range.end < positions.end {
                let pins = Pins::default();
                for (position, row) in positions.clone().zip(Run(page.read(&pins))) {
                    if position < next_removed(position).start {
                        self.push(row);
                    }
                }
            }
        }
    }

    fn finish(mut self) -> Table {
        self.finish_leaf();
        let mut table = Table::of_leaves(self.leaves);
        table.collapse_root();
        table
    }
}

impl Table {
    pub(crate) fn of_rows<'a>(rows: impl IntoIterator<Item = Row<'a>>) -> Self {
        let mut builder = Builder::default();
        rows.into_iter().for_each(|row| builder.push(row));
        builder.finish()
    }

    /// Adds `rows`, in their order, before the first row or after the last one.
    pub(in crate::store) fn extend<'a>(
        &mut self,
        edge: Edge,
        rows: impl Iterator<Item = Row<'a>>,
        layout: Layout,
        disk: Option<&Disk>,
    ) {
        let mut builder = Builder::replacing(self, disk);
        match edge {
            Edge::First => {
                rows.for_each(|row| builder.push(row));
                builder.copy(self, layout, iter::empty());
            }
            Edge::Last => {
                builder.copy(self, layout, iter::empty());
                rows.for_each(|row| builder.push(row));
            }
        }
        *self = builder.finish();
    }

    /// Removes sorted and disjoint ranges of positions.
    pub(in crate::store) fn remove_all(
        &mut self,
        ranges: impl Iterator<Item = Range<usize>>,
        layout: Layout,
        disk: Option<&Disk>,
    ) {
        let was_large = self.is_large();
        let mut builder = Builder::replacing(self, disk);
        builder.copy(self, layout, ranges);
        *self = builder.finish();
        // Once it is repacked, what is left may fit in a record.
        if was_large && !self.is_large() {
            self.retain(|_| true, disk);
        }
    }

    /// Repacks the rows that `keep` accepts. Holds one leaf at a time.
    pub(in crate::store) fn retain(&mut self, keep: impl Fn(Row<'_>) -> bool, disk: Option<&Disk>) {
        let mut builder = Builder::replacing(self, disk);
        let pins = Pins::default();
        let copy = |row: Row<'_>| {
            if keep(row) {
                builder.push(row);
            }
        };
        self.rows(&pins).scan(0..self.len(), copy).for_each(drop);
        *self = builder.finish();
    }

    /// Whether a bulk change can leave most leaves alone.
    pub(in crate::store) fn is_large(&self) -> bool {
        let is_large = self.summary.rows > MAX_REPACKED_LEAVES * MAX_LEAF_ROWS
            || self.summary.bytes > MAX_REPACKED_LEAVES * MAX_LEAF_BYTES;
        is_large && self.run().is_none()
    }
}
