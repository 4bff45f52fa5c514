//! An ordered sequence of rows of any size.

use std::ops::Range;

use triomphe::Arc;

use super::{
    node::{Child, MAX_CHILDREN, Node, Target, leaves},
    rows::Rows,
    run::Row,
    summary::Summary,
};
use crate::store::tier::{Blob, Disk, Page, PageWriter, Pins};

/// Rows ordered either by key or only by position. Either all rows of a table have keys, or none does.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// If this is a leaf, it is not a blob.
    pub(super) root: Node,
    pub(super) summary: Summary,
}

/// The first or the last leaf of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Edge {
    First,
    Last,
}

impl Default for Table {
    fn default() -> Self {
        Self { root: Node::Leaf(Page::new(Vec::new())), summary: Summary::NONE }
    }
}

impl Table {
    /// Creates a single-leaf table from an encoded run.
    pub(crate) fn of(run: &[u8]) -> Self {
        let mut table = Self { root: Node::Leaf(Page::new(run.to_vec())), summary: Summary::NONE };
        table.summary = table.root.summary();
        table
    }

    pub(super) fn of_leaves(mut level: Vec<Child>) -> Self {
        while level.len() > 1 {
            let branches =
                level.chunks(MAX_CHILDREN).map(|children| Node::Branch(Arc::new(children.to_vec())));
            level = branches.map(Child::new).collect();
        }
        level.pop().map_or_default(|Child { node, summary, .. }| Self { root: node, summary })
    }

    /// A read-only view of the rows.
    pub(crate) fn rows<'a>(&'a self, pins: &'a Pins) -> Rows<'a> {
        Rows::of(&self.root, self.summary.rows, pins)
    }

    /// The first row's key or a [prefix](super::separator) of it, or an empty key. Reads no blob.
    pub(in crate::store) fn first_key<'a>(&'a self, pins: &'a Pins) -> &'a [u8] {
        self.root.first_key(pins)
    }

    /// The children of the root, or none if it is a leaf.
    pub(super) fn children(&self) -> &[Child] {
        match &self.root {
            Node::Leaf(_) => &[],
            Node::Branch(children) => children,
        }
    }

    /// The number of rows in each leaf.
    pub(in crate::store) fn leaf_lengths(&self) -> impl Iterator<Item = usize> {
        let root = self.run().map(|_| self.len());
        root.into_iter().chain(leaves(self.children()).map(|(leaf, _)| leaf.summary.rows))
    }

    /// The blob of the first or the last leaf.
    pub(in crate::store) fn blob_at(&self, edge: Edge) -> Option<&Blob> {
        let mut node = &self.root;
        loop {
            match (node, edge) {
                (Node::Leaf(page), _) => return page.blob(),
                (Node::Branch(children), Edge::First) => node = &children.first()?.node,
                (Node::Branch(children), Edge::Last) => node = &children.last()?.node,
            }
        }
    }

    /// The blob of some leaf, if any leaf is a blob.
    pub(in crate::store) fn any_blob(&self) -> Option<&Blob> {
        self.blob_at(Edge::First).or_else(|| leaves(self.children()).find_map(|(_, page)| page.blob()))
    }

    /// Moves the leaves that have changed into blobs.
    pub(in crate::store) fn seal(&mut self, disk: &Disk) {
        if self.children().iter().all(|child| child.is_sealed) {
            return;
        }
        let to = PageWriter::new(disk, self.any_blob());
        if let Node::Branch(children) = &mut self.root {
            Arc::make_mut(children).iter_mut().for_each(|child| child.seal(&to));
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.summary.rows
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) const fn summary(&self) -> Summary {
        self.summary
    }

    /// Whether more than `max` rows are unshared and would be freed with this table.
    pub(crate) fn owns_more_rows_than(&self, max: usize) -> bool {
        self.len() > max && self.root.deduct_own_rows(self.len(), max).is_none()
    }

    /// The encoded rows, if the table is a single leaf.
    pub(crate) fn run(&self) -> Option<&[u8]> {
        match &self.root {
            Node::Leaf(run) => run.owned(),
            Node::Branch(_) => None,
        }
    }

    /// Inserts a row before position `at`, or at the end if there is no row there.
    pub(crate) fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        self.put(Target::Before(at), Row { key, value });
    }

    /// Replaces the row at position `at`, if there is one.
    pub(crate) fn replace(&mut self, at: usize, key: &[u8], value: &[u8]) {
        if at < self.len() {
            self.put(Target::At(at), Row { key, value });
        }
    }

    /// Appends a row.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.insert(self.len(), key, value);
    }

    /// Removes the rows in a range of positions.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return;
        }
        if range.len() == self.len() {
            *self = Self::default();
            return;
        }
        self.root.remove(range, &mut self.summary);
        self.collapse_root();
    }

    /// Collapses root branches that have a single child.
    pub(super) fn collapse_root(&mut self) {
        while let Node::Branch(children) = &mut self.root
            && children.len() == 1
            && let Some(only) = Arc::make_mut(children).pop()
        {
            self.root = only.node;
        }
        if let Node::Leaf(page @ Page::Blob(_)) = &mut self.root {
            page.make_mut();
        }
    }

    /// Inserts or replaces a row in a keyed table. Returns whether the key is new.
    pub(crate) fn set(&mut self, key: &[u8], value: &[u8]) -> bool {
        !self.put(Target::Keyed(key), Row { key, value })
    }

    /// Removes a row from a keyed table. Returns whether it existed.
    pub(crate) fn unset(&mut self, key: &[u8]) -> bool {
        let existed = self.root.unset(key, &mut self.summary);
        self.collapse_root();
        existed
    }

    /// Returns whether an existing row was replaced.
    fn put(&mut self, target: Target<'_>, row: Row<'_>) -> bool {
        let (at, replaces) = self.root.put(target, row, &mut self.summary);
        let parts = self.root.split(self.summary, at);
        if !parts.is_empty() {
            self.root = Node::Branch(Arc::new(parts));
        }
        replaces
    }
}
