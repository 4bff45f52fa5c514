//! Read access to the rows of a [`Table`](super::Table), or of a small table packed into its record.

use std::{iter, ops::Range, slice};

use super::{
    node::{Child, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, child_index, search},
    run::{Row, Run},
};

/// The storage behind a `Rows` view.
#[derive(Clone, Copy, Debug)]
pub(super) enum Storage<'a> {
    Run(&'a [u8]),
    Branch(&'a [Child]),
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

    pub(super) const fn new(rows: usize, storage: Storage<'a>) -> Self {
        Self { rows, storage }
    }

    fn of(child: &'a Child) -> Self {
        let storage = match &child.node {
            Node::Leaf(run) => Storage::Run(run),
            Node::Branch(children) => Storage::Branch(children),
        };
        Self::new(child.summary.rows, storage)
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
            Storage::Branch(children) => children.iter().map(|child| child.summary.bytes).sum(),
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
            match rows.storage {
                Storage::Run(run) => {
                    let mut run = Run(run);
                    run.by_ref().take(at).for_each(drop);
                    break run;
                }
                Storage::Branch(children) => {
                    let mut rest = children.iter();
                    let child = rest.find(|child| {
                        let is_target = at < child.summary.rows;
                        at -= if is_target { 0 } else { child.summary.rows };
                        is_target
                    });
                    unvisited.push(rest);
                    match child {
                        Some(child) => rows = Self::of(child),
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
                match rows.storage {
                    Storage::Run(run) => last.extend(Run(run).take(upto)),
                    Storage::Branch(children) => {
                        let mut left = upto;
                        for child in children {
                            waiting.push((Self::of(child), left.min(child.summary.rows)));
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
            match rows.storage {
                Storage::Run(run) => {
                    let (at, _, row) = search(run, key);
                    return row.map(|_| before + at).ok_or(before + at);
                }
                Storage::Branch(children) => {
                    let (passed, rest) = children.split_at(child_index(children, key));
                    before += passed.iter().map(|child| child.summary.rows).sum::<usize>();
                    let Some(child) = rest.first() else {
                        return Err(before);
                    };
                    rows = Self::of(child);
                }
            }
        }
    }

    /// In a keyed table, the value of the row with `key`.
    pub(crate) fn get(self, key: &[u8]) -> Option<&'a [u8]> {
        let mut rows = self;
        loop {
            match rows.storage {
                Storage::Run(run) => return search(run, key).2.map(|row| row.value),
                Storage::Branch(children) => rows = Self::of(children.get(child_index(children, key))?),
            }
        }
    }
}

#[derive(Clone)]
struct Forward<'a> {
    run: Run<'a>,
    /// The unvisited children at each level, deepest last.
    unvisited: Vec<slice::Iter<'a, Child>>,
}

impl<'a> Iterator for Forward<'a> {
    type Item = Row<'a>;

    fn next(&mut self) -> Option<Row<'a>> {
        loop {
            if let Some(row) = self.run.next() {
                return Some(row);
            }
            match self.unvisited.last_mut()?.next().map(|child| &child.node) {
                None => _ = self.unvisited.pop(),
                Some(Node::Leaf(run)) => self.run = Run(run),
                Some(Node::Branch(children)) => self.unvisited.push(children.iter()),
            }
        }
    }
}
