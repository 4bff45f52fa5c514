//! Rows in order, any number of them.

use std::ops::Range;

use triomphe::Arc;

use super::{
    rows::{Place, Rows},
    run::Row,
    sums::Sums,
    tree::{Child, MAX_CHILDREN, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, Which},
};

/// Rows in order of their keys, or of their positions only: all rows of a table have keys, or none has.
#[derive(Clone, Debug)]
pub(in crate::machine) struct Table {
    root: Node,
    sums: Sums,
}

impl Default for Table {
    fn default() -> Self {
        Self { root: Node::Leaf(Arc::default()), sums: Sums::NONE }
    }
}

impl Table {
    /// Of the rows of a run.
    pub(super) fn of(run: &[u8]) -> Self {
        let mut table = Self { root: Node::Leaf(Arc::new(run.to_vec())), sums: Sums::NONE };
        table.sums = table.root.sums();
        table
    }

    /// Of many rows at once, which takes far less time than to push them one by one.
    pub(in crate::machine) fn of_rows<'a>(rows: impl IntoIterator<Item = Row<'a>>) -> Self {
        let (mut level, mut run, mut count) = (Vec::new(), Vec::new(), 0);
        let leaf = |run: &mut Vec<u8>| Child::new(Node::Leaf(Arc::new(std::mem::take(run))));
        for row in rows {
            if count == MAX_LEAF_ROWS || count > 0 && run.len() + row.bytes() > MAX_LEAF_BYTES {
                level.push(leaf(&mut run));
                count = 0;
            }
            row.write_to(&mut run);
            count += 1;
        }
        level.push(leaf(&mut run));
        while level.len() > 1 {
            let branches =
                level.chunks(MAX_CHILDREN).map(|children| Node::Branch(Arc::new(children.to_vec())));
            level = branches.map(Child::new).collect();
        }
        level.pop().map(|Child { node, sums, .. }| Self { root: node, sums }).unwrap_or_default()
    }

    /// All rows, to be read.
    pub(in crate::machine) fn rows(&self) -> Rows<'_> {
        let place = match &self.root {
            Node::Leaf(run) => Place::Run(run),
            Node::Branch(children) => Place::Branch(children),
        };
        Rows::new(self.sums.rows, place)
    }

    /// How many rows there are.
    pub(in crate::machine) const fn len(&self) -> usize {
        self.sums.rows
    }

    pub(in crate::machine) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) const fn sums(&self) -> Sums {
        self.sums
    }

    /// Whether more than so many rows are shared with no clone, and would be freed with it.
    pub(in crate::machine) fn owns_more_rows_than(&self, most: usize) -> bool {
        self.len() > most && self.root.deduct_own_rows(self.len(), most).is_none()
    }

    /// The rows in one piece, if they are few.
    pub(super) fn run(&self) -> Option<&[u8]> {
        match &self.root {
            Node::Leaf(run) => Some(run),
            Node::Branch(_) => None,
        }
    }

    /// Puts a row in front of the one at a position, or behind the last one.
    pub(in crate::machine) fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        self.put(Which::Before(at), Row { key, value });
    }

    /// Puts a row in the place of the one at a position, if there is one.
    pub(in crate::machine) fn replace(&mut self, at: usize, key: &[u8], value: &[u8]) {
        if at < self.len() {
            self.put(Which::At(at), Row { key, value });
        }
    }

    /// Puts a row behind the last one.
    pub(in crate::machine) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.insert(self.len(), key, value);
    }

    /// Removes the rows at some positions.
    pub(in crate::machine) fn remove(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return;
        }
        if range.len() == self.len() {
            *self = Self::default();
            return;
        }
        self.root.remove(range, &mut self.sums);
        self.lower();
    }

    /// A branch with a single child is of no use.
    fn lower(&mut self) {
        while let Node::Branch(children) = &mut self.root
            && children.len() == 1
            && let Some(only) = Arc::make_mut(children).pop()
        {
            self.root = only.node;
        }
    }

    /// Puts a row in its place among rows that are in order of their keys; whether there was none with this key.
    pub(in crate::machine) fn set(&mut self, key: &[u8], value: &[u8]) -> bool {
        !self.put(Which::Keyed(key), Row { key, value })
    }

    /// Removes the row with this key from rows that are in order of their keys; whether there was one.
    pub(in crate::machine) fn unset(&mut self, key: &[u8]) -> bool {
        let was_there = self.root.unset(key, &mut self.sums);
        self.lower();
        was_there
    }

    /// Whether there was a row in whose place it is.
    fn put(&mut self, which: Which<'_>, row: Row<'_>) -> bool {
        let (at, replaces) = self.root.put(which, row, &mut self.sums);
        let parts = self.root.divided(self.sums, at);
        if !parts.is_empty() {
            self.root = Node::Branch(Arc::new(parts));
        }
        replaces
    }
}
