//! An ordered sequence of rows of any size.

use std::ops::Range;

use triomphe::Arc;

use super::{
    rows::{Place, Rows},
    run::Row,
    sums::Sums,
    tree::{Child, MAX_CHILDREN, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, Which},
};

/// Rows ordered either by key or only by position. Either all rows of a table have keys, or none does.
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
    /// Creates a single-leaf table from an encoded run.
    pub(super) fn of(run: &[u8]) -> Self {
        let mut table = Self { root: Node::Leaf(Arc::new(run.to_vec())), sums: Sums::NONE };
        table.sums = table.root.sums();
        table
    }

    /// Bulk-loads a table, which is much faster than pushing the rows one at a time.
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

    /// A read-only view of the rows.
    pub(in crate::machine) fn rows(&self) -> Rows<'_> {
        let place = match &self.root {
            Node::Leaf(run) => Place::Run(run),
            Node::Branch(children) => Place::Branch(children),
        };
        Rows::new(self.sums.rows, place)
    }

    pub(in crate::machine) const fn len(&self) -> usize {
        self.sums.rows
    }

    pub(in crate::machine) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) const fn sums(&self) -> Sums {
        self.sums
    }

    /// Whether more than `most` rows are unshared and would be freed with this table.
    pub(in crate::machine) fn owns_more_rows_than(&self, most: usize) -> bool {
        self.len() > most && self.root.deduct_own_rows(self.len(), most).is_none()
    }

    /// The encoded rows, if the table is a single leaf.
    pub(super) fn run(&self) -> Option<&[u8]> {
        match &self.root {
            Node::Leaf(run) => Some(run),
            Node::Branch(_) => None,
        }
    }

    /// Inserts a row before position `at`, or at the end if there is no row there.
    pub(in crate::machine) fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        self.put(Which::Before(at), Row { key, value });
    }

    /// Replaces the row at position `at`, if there is one.
    pub(in crate::machine) fn replace(&mut self, at: usize, key: &[u8], value: &[u8]) {
        if at < self.len() {
            self.put(Which::At(at), Row { key, value });
        }
    }

    /// Appends a row.
    pub(in crate::machine) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.insert(self.len(), key, value);
    }

    /// Removes the rows in a range of positions.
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

    /// Collapses root branches that have a single child.
    fn lower(&mut self) {
        while let Node::Branch(children) = &mut self.root
            && children.len() == 1
            && let Some(only) = Arc::make_mut(children).pop()
        {
            self.root = only.node;
        }
    }

    /// Inserts or replaces a row in a keyed table. Returns whether the key is new.
    pub(in crate::machine) fn set(&mut self, key: &[u8], value: &[u8]) -> bool {
        !self.put(Which::Keyed(key), Row { key, value })
    }

    /// Removes a row from a keyed table. Returns whether it existed.
    pub(in crate::machine) fn unset(&mut self, key: &[u8]) -> bool {
        let was_there = self.root.unset(key, &mut self.sums);
        self.lower();
        was_there
    }

    /// Returns whether an existing row was replaced.
    fn put(&mut self, which: Which<'_>, row: Row<'_>) -> bool {
        let (at, replaces) = self.root.put(which, row, &mut self.sums);
        let parts = self.root.divided(self.sums, at);
        if !parts.is_empty() {
            self.root = Node::Branch(Arc::new(parts));
        }
        replaces
    }
}
