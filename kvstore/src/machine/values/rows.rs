//! Read access to the rows of a [`Table`](super::Table), or of a small table packed into its record.

use std::{iter, ops::Range, slice};

use super::{
    run::{Row, Run},
    tree::{Child, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, place_of, search},
};

/// The storage behind a `Rows` view.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place<'a> {
    Run(&'a [u8]),
    Branch(&'a [Child]),
}

/// A read-only view of the rows of a table, in order.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct Rows<'a> {
    rows: usize,
    place: Place<'a>,
}

impl Default for Rows<'_> {
    fn default() -> Self {
        Self::new(0, Place::Run(&[]))
    }
}

impl<'a> Rows<'a> {
    pub(super) const fn new(rows: usize, place: Place<'a>) -> Self {
        Self { rows, place }
    }

    fn of(child: &'a Child) -> Self {
        let place = match &child.node {
            Node::Leaf(run) => Place::Run(run),
            Node::Branch(children) => Place::Branch(children),
        };
        Self::new(child.sums.rows, place)
    }

    pub(in crate::machine) const fn len(self) -> usize {
        self.rows
    }

    pub(in crate::machine) const fn is_empty(self) -> bool {
        self.rows == 0
    }

    /// The total encoded size of the rows.
    pub(super) fn bytes(self) -> usize {
        match self.place {
            Place::Run(run) => run.len(),
            Place::Branch(children) => children.iter().map(|child| child.sums.bytes).sum(),
        }
    }

    /// The total encoded size of the rows, if they would fit in a single leaf.
    pub(super) fn leaf_bytes(self) -> Option<usize> {
        (self.rows <= MAX_LEAF_ROWS)
            .then(|| self.bytes())
            .filter(|bytes| self.rows == 1 || *bytes <= MAX_LEAF_BYTES)
    }

    /// The row at a position.
    pub(in crate::machine) fn at(self, position: usize) -> Option<Row<'a>> {
        self.from(position).next()
    }

    /// Iterates over the rows, starting at `position`.
    pub(in crate::machine) fn from(self, position: usize) -> impl Iterator<Item = Row<'a>> + Clone {
        let (mut behind, mut at, mut rows) = (Vec::new(), position, self);
        let run = loop {
            match rows.place {
                Place::Run(run) => {
                    let mut run = Run(run);
                    run.by_ref().take(at).for_each(drop);
                    break run;
                }
                Place::Branch(children) => {
                    let mut rest = children.iter();
                    let child = rest.find(|child| {
                        let is_it = at < child.sums.rows;
                        at -= if is_it { 0 } else { child.sums.rows };
                        is_it
                    });
                    behind.push(rest);
                    match child {
                        Some(child) => rows = Self::of(child),
                        None => break Run::default(),
                    }
                }
            }
        };
        Forward { run, behind }
    }

    pub(in crate::machine) fn iter(self) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(0)
    }

    /// Iterates over the rows in a range of positions.
    pub(in crate::machine) fn range(self, range: Range<usize>) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(range.start).take(range.len())
    }

    /// Iterates backwards over the rows before `position`.
    pub(in crate::machine) fn back_from(self, position: usize) -> impl Iterator<Item = Row<'a>> {
        let mut waiting = vec![(self, position.min(self.rows))];
        let mut last = Vec::new();
        iter::from_fn(move || {
            while last.is_empty() {
                let (rows, upto) = waiting.pop()?;
                match rows.place {
                    Place::Run(run) => last.extend(Run(run).take(upto)),
                    Place::Branch(children) => {
                        let mut left = upto;
                        for child in children {
                            waiting.push((Self::of(child), left.min(child.sums.rows)));
                            left = left.saturating_sub(child.sums.rows);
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
    pub(in crate::machine) fn find(self, key: &[u8]) -> Result<usize, usize> {
        let (mut before, mut rows) = (0, self);
        loop {
            match rows.place {
                Place::Run(run) => {
                    let (at, _, row) = search(run, key);
                    return row.map(|_| before + at).ok_or(before + at);
                }
                Place::Branch(children) => {
                    let (passed, rest) = children.split_at(place_of(children, key));
                    before += passed.iter().map(|child| child.sums.rows).sum::<usize>();
                    let Some(child) = rest.first() else {
                        return Err(before);
                    };
                    rows = Self::of(child);
                }
            }
        }
    }

    /// In a keyed table, the value of the row with `key`.
    pub(in crate::machine) fn get(self, key: &[u8]) -> Option<&'a [u8]> {
        let mut rows = self;
        loop {
            match rows.place {
                Place::Run(run) => return search(run, key).2.map(|row| row.value),
                Place::Branch(children) => rows = Self::of(children.get(place_of(children, key))?),
            }
        }
    }
}

#[derive(Clone)]
struct Forward<'a> {
    run: Run<'a>,
    /// The unvisited children at each level, deepest last.
    behind: Vec<slice::Iter<'a, Child>>,
}

impl<'a> Iterator for Forward<'a> {
    type Item = Row<'a>;

    fn next(&mut self) -> Option<Row<'a>> {
        loop {
            if let Some(row) = self.run.next() {
                return Some(row);
            }
            match self.behind.last_mut()?.next().map(|child| &child.node) {
                None => _ = self.behind.pop(),
                Some(Node::Leaf(run)) => self.run = Run(run),
                Some(Node::Branch(children)) => self.behind.push(children.iter()),
            }
        }
    }
}
