//! Read access to the rows of a [`Table`](super::Table), or of a small table packed into its record.

use std::{iter, ops::Range, slice};

use super::{
    node::{Child, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, child_index, leaves, search},
    run::{Row, Run},
};
use crate::store::tier::{Blob, Page, Pins};

/// The storage behind a `Rows` view.
#[derive(Clone, Copy, Debug)]
enum Storage<'a> {
    Run(&'a [u8]),
    /// A leaf that is read only when one of its rows is needed.
    Blob(&'a Blob, &'a Pins),
    Branch(&'a [Child], &'a Pins),
}

/// A node whose content is in memory.
enum Loaded<'a> {
    Run(&'a [u8]),
    Branch(&'a [Child], &'a Pins),
}

/// A read-only view of the rows of a table, in order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rows<'a> {
    rows: usize,
    storage: Storage<'a>,
}

impl Default for Rows<'_> {
    fn default() -> Self {
        Self::new(0, Storage::Run(&[]))
    }
}

impl<'a> Rows<'a> {
    /// A view of `rows` rows that are encoded consecutively in `run`.
    pub(crate) const fn packed(rows: usize, run: &'a [u8]) -> Self {
        Self::new(rows, Storage::Run(run))
    }

    const fn new(rows: usize, storage: Storage<'a>) -> Self {
        Self { rows, storage }
    }

    pub(super) fn of(node: &'a Node, rows: usize, pins: &'a Pins) -> Self {
        let storage = match node {
            Node::Leaf(Page::Owned(run)) => Storage::Run(run),
            Node::Leaf(Page::Blob(blob)) => Storage::Blob(blob, pins),
            Node::Branch(children) => Storage::Branch(children, pins),
        };
        Self::new(rows, storage)
    }

    fn of_child(child: &'a Child, pins: &'a Pins) -> Self {
        Self::of(&child.node, child.summary.rows, pins)
    }

    #[inline]
    fn load(self) -> Loaded<'a> {
        match self.storage {
            Storage::Run(run) => Loaded::Run(run),
            Storage::Blob(blob, pins) => Loaded::Run(pins.get(blob)),
            Storage::Branch(children, pins) => Loaded::Branch(children, pins),
        }
    }

    pub(crate) const fn len(self) -> usize {
        self.rows
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.rows == 0
    }

    /// The total encoded size of the rows.
    pub(crate) fn bytes(self) -> usize {
        match self.storage {
            Storage::Run(run) => run.len(),
            Storage::Blob(blob, _) => blob.len(),
            Storage::Branch(children, _) => children.iter().map(|child| child.summary.bytes).sum(),
        }
    }

    /// The total encoded size of the rows, if they would fit in a single leaf.
    pub(crate) fn leaf_bytes(self) -> Option<usize> {
        (self.rows <= MAX_LEAF_ROWS)
            .then(|| self.bytes())
            .filter(|bytes| self.rows == 1 || *bytes <= MAX_LEAF_BYTES)
    }

    /// The row at a position.
    pub(crate) fn at(self, position: usize) -> Option<Row<'a>> {
        self.from(position).next()
    }

    /// Iterates over the rows, starting at `position`.
    pub(crate) fn from(self, position: usize) -> impl Iterator<Item = Row<'a>> + Clone {
        let (mut unvisited, mut at, mut rows) = (Vec::new(), position, self);
        let run = loop {
            match rows.load() {
                Loaded::Run(run) => {
                    let mut run = Run(run);
                    run.by_ref().take(at).for_each(drop);
                    break run;
                }
                Loaded::Branch(children, pins) => {
                    let mut rest = children.iter();
                    let child = rest.find(|child| {
                        let is_target = at < child.summary.rows;
                        at -= if is_target { 0 } else { child.summary.rows };
                        is_target
                    });
                    unvisited.push((rest, pins));
                    match child {
                        Some(child) => rows = Self::of_child(child, pins),
                        None => break Run::default(),
                    }
                }
            }
        };
        Forward { run, unvisited }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(0)
    }

    /// Visits all rows in order. Holds one leaf at a time, and adds none to the cache.
    pub(crate) fn visit_all<E>(self, mut visit: impl FnMut(Row<'_>) -> Result<(), E>) -> Result<(), E> {
        match self.load() {
            Loaded::Run(run) => Run(run).try_for_each(visit),
            Loaded::Branch(children, _) => leaves(children)
                .try_for_each(|(_, page)| Run(page.read(&Pins::bulk())).try_for_each(&mut visit)),
        }
    }

    /// Iterates over the rows in a range of positions.
    pub(crate) fn range(self, range: Range<usize>) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(range.start).take(range.len())
    }

    /// Iterates backwards over the rows before `position`.
    pub(crate) fn back_from(self, position: usize) -> impl Iterator<Item = Row<'a>> {
        let mut waiting = vec![(self, position.min(self.rows))];
        let mut last = Vec::new();
        iter::from_fn(move || {
            while last.is_empty() {
                let (rows, upto) = waiting.pop()?;
                match rows.load() {
                    Loaded::Run(run) => last.extend(Run(run).take(upto)),
                    Loaded::Branch(children, pins) => {
                        let mut left = upto;
                        for child in children {
                            waiting.push((Self::of_child(child, pins), left.min(child.summary.rows)));
                            left = left.saturating_sub(child.summary.rows);
                            if left == 0 {
                                break;
                            }
                        }
                    }
                }
            }
            last.pop()
        })
    }

    /// In a keyed table, the position of the row with `key`, or its insertion point.
    pub(crate) fn find(self, key: &[u8]) -> Result<usize, usize> {
        let (mut before, mut rows) = (0, self);
        loop {
            match rows.load() {
                Loaded::Run(run) => {
                    let (at, _, row) = search(run, key);
                    return row.map(|_| before + at).ok_or(before + at);
                }
                Loaded::Branch(children, pins) => {
                    let (passed, rest) = children.split_at(child_index(children, key));
                    before += passed.iter().map(|child| child.summary.rows).sum::<usize>();
                    let Some(child) = rest.first() else {
                        return Err(before);
                    };
                    rows = Self::of_child(child, pins);
                }
            }
        }
    }

    /// In a keyed table, the value of the row with `key`.
    pub(crate) fn get(self, key: &[u8]) -> Option<&'a [u8]> {
        let mut rows = self;
        loop {
            match rows.load() {
                Loaded::Run(run) => return search(run, key).2.map(|row| row.value),
                Loaded::Branch(children, pins) => {
                    rows = Self::of_child(children.get(child_index(children, key))?, pins);
                }
            }
        }
    }
}

#[derive(Clone)]
struct Forward<'a> {
    run: Run<'a>,
    /// The unvisited children at each level, deepest last.
    unvisited: Vec<(slice::Iter<'a, Child>, &'a Pins)>,
}

impl<'a> Iterator for Forward<'a> {
    type Item = Row<'a>;

    fn next(&mut self) -> Option<Row<'a>> {
        loop {
            if let Some(row) = self.run.next() {
                return Some(row);
            }
            let &mut (ref mut children, pins) = self.unvisited.last_mut()?;
            match children.next().map(|child| &child.node) {
                None => _ = self.unvisited.pop(),
                Some(Node::Leaf(run)) => self.run = Run(run.read(pins)),
                Some(Node::Branch(children)) => self.unvisited.push((children.iter(), pins)),
            }
        }
    }
}
