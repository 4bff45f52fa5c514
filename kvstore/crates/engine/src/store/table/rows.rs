//! Read access to the rows of a [`Table`](super::Table), or of a small table packed into its record.

use std::{ops::Range, slice};

use super::{
    node::{Child, MAX_LEAF_BYTES, MAX_LEAF_ROWS, Node, child_index, leaves, search},
    run::{Row, Run},
};
use crate::store::tier::{Blob, Lease, Page, Pins};

/// The storage behind a `Rows` view.
#[derive(Clone, Copy, Debug)]
enum Storage<'a> {
    Run(&'a [u8]),
    /// A leaf that is read only when one of its rows is needed.
    Blob(&'a Blob, &'a Pins),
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

    /// The rows of a leaf, which this pins. Empty for a branch.
    #[inline]
    fn run(self) -> Run<'a> {
        Run(match self.storage {
            Storage::Run(run) => run,
            Storage::Blob(blob, pins) => pins.get(blob),
            Storage::Branch(..) => &[],
        })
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

    /// The bytes of a leaf. Empty for a branch.
    #[inline]
    pub(super) fn lease(self) -> Lease<'a> {
        match self.storage {
            Storage::Run(run) => Lease::Pinned(run),
            Storage::Blob(blob, pins) => pins.lease(blob),
            Storage::Branch(..) => Lease::Pinned(&[]),
        }
    }

    /// Finds the leaf that contains `position`, and the position within it. Reports each branch on the way,
    /// with the index of the chosen child.
    #[inline]
    fn descend(self, position: usize, mut pass: impl FnMut(&'a [Child], usize, &'a Pins)) -> (Self, usize) {
        let mut rows = if position < self.rows { self } else { Self::default() };
        let mut at = position;
        while let Storage::Branch(children, pins) = rows.storage {
            let mut index = 0;
            while at >= children[index].summary.rows {
                at -= children[index].summary.rows;
                index += 1;
            }
            pass(children, index, pins);
            rows = Self::of_child(&children[index], pins);
        }
        (rows, at)
    }

    #[inline]
    fn visit_at<T>(self, position: usize, visit: impl FnOnce(Row<'_>, &Lease<'a>) -> T) -> Option<T> {
        let (leaf, at) = self.descend(position, |_, _, _| {});
        let leaf = leaf.lease();
        Run(&leaf).nth(at).map(|row| visit(row, &leaf))
    }

    /// The row at a position.
    pub(crate) fn at(self, position: usize) -> Option<Row<'a>> {
        self.visit_at(position, |row, leaf| row.kept(leaf))
    }

    /// The key of the row at a position. Its value does not stay in memory.
    pub(crate) fn key_at(self, position: usize) -> Option<&'a [u8]> {
        self.visit_at(position, |row, leaf| leaf.keep(row.key))
    }

    /// Maps the row at a position, which does not stay in memory.
    pub(crate) fn map_at<T>(self, position: usize, map: impl FnOnce(Row<'_>) -> T) -> Option<T> {
        self.visit_at(position, |row, _| map(row))
    }

    /// Iterates over the rows, starting at `position`. Pins every leaf that it passes; see also
    /// [`scan`](Self::scan).
    pub(crate) fn from(self, position: usize) -> impl Iterator<Item = Row<'a>> + Clone {
        let (path, leaf, at) = Path::from(self, position);
        let mut run = leaf.run();
        run.by_ref().take(at).for_each(drop);
        Forward { run, path }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(0)
    }

    /// Visits all rows in order. Holds one leaf at a time, and adds none to the cache.
    pub(crate) fn visit_all<E>(self, mut visit: impl FnMut(Row<'_>) -> Result<(), E>) -> Result<(), E> {
        let Storage::Branch(children, _) = self.storage else { return self.run().try_for_each(visit) };
        leaves(children).try_for_each(|(_, page)| Run(page.read(&Pins::bulk())).try_for_each(&mut visit))
    }

    /// Iterates over the rows in a range of positions.
    pub(crate) fn range(self, range: Range<usize>) -> impl Iterator<Item = Row<'a>> + Clone {
        self.from(range.start).take(range.len())
    }

    /// In a keyed table, finds the leaf where `key` belongs. Reports the children before it at each level.
    #[inline]
    fn leaf_of(self, key: &[u8], mut pass: impl FnMut(&[Child])) -> Lease<'a> {
        let mut rows = self;
        while let Storage::Branch(children, pins) = rows.storage {
            let (passed, rest) = children.split_at(child_index(children, key, pins));
            pass(passed);
            rows = rest.first().map_or_default(|child| Self::of_child(child, pins));
        }
        rows.lease()
    }

    /// In a keyed table, the position of the row with `key`, or its insertion point.
    pub(crate) fn find(self, key: &[u8]) -> Result<usize, usize> {
        let mut before = 0;
        let leaf =
            self.leaf_of(key, |passed| before += passed.iter().map(|it| it.summary.rows).sum::<usize>());
        let (at, _, row) = search(&leaf, key);
        row.map(|_| before + at).ok_or(before + at)
    }

    /// In a keyed table, the value of the row with `key`.
    pub(crate) fn get(self, key: &[u8]) -> Option<&'a [u8]> {
        let leaf = self.leaf_of(key, |_| {});
        search(&leaf, key).2.map(|row| leaf.keep(row.value))
    }

    /// In a keyed table, maps the row with `key`, which does not stay in memory.
    pub(crate) fn map_keyed<T>(self, key: &[u8], map: impl FnOnce(Row<'_>) -> T) -> Option<T> {
        search(&self.leaf_of(key, |_| {}), key).2.map(map)
    }
}

/// The unvisited children at each level of a walk over the leaves, deepest last.
#[derive(Clone, Default)]
pub(super) struct Path<'a>(Vec<(slice::Iter<'a, Child>, &'a Pins)>);

impl<'a> Path<'a> {
    /// Starts a forward walk. Also returns the leaf that contains `position`, and the position within it.
    #[inline]
    pub(super) fn from(rows: Rows<'a>, position: usize) -> (Self, Rows<'a>, usize) {
        let mut path = Self::default();
        let (leaf, at) = rows.descend(position, |all, at, pins| path.0.push((all[at + 1..].iter(), pins)));
        (path, leaf, at)
    }

    /// Like [`from`](Self::from), for a backward walk.
    pub(super) fn back_from(rows: Rows<'a>, position: usize) -> (Self, Rows<'a>, usize) {
        let mut path = Self::default();
        let (leaf, at) = rows.descend(position, |all, at, pins| path.0.push((all[..at].iter(), pins)));
        (path, leaf, at)
    }

    /// The next leaf. `next` takes a child from the end that suits the direction of the walk.
    pub(super) fn step(
        &mut self,
        next: impl Fn(&mut slice::Iter<'a, Child>) -> Option<&'a Child>,
    ) -> Option<Rows<'a>> {
        loop {
            let &mut (ref mut children, pins) = self.0.last_mut()?;
            match next(children) {
                None => _ = self.0.pop(),
                Some(Child { node: Node::Branch(children), .. }) => self.0.push((children.iter(), pins)),
                Some(leaf) => return Some(Rows::of_child(leaf, pins)),
            }
        }
    }
}

#[derive(Clone)]
struct Forward<'a> {
    run: Run<'a>,
    path: Path<'a>,
}

impl<'a> Iterator for Forward<'a> {
    type Item = Row<'a>;

    fn next(&mut self) -> Option<Row<'a>> {
        loop {
            if let Some(row) = self.run.next() {
                return Some(row);
            }
            self.run = self.path.step(Iterator::next)?.run();
        }
    }
}
