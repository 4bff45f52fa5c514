//! The nodes of a [`Table`](super::Table): a counted B-tree, in which each subtree knows its number of rows.
//!
//! Clones share all nodes, and a write copies only the few on the path to its row, so taking a snapshot does
//! not slow writes down.

use std::{cmp::Ordering, iter, ops::Range};

use triomphe::Arc;

use super::{
    run::{Row, Run, compare},
    separator::Separator,
    summary::Summary,
};
use crate::store::tier::{Page, PageWriter, Pins};

/// Maximum number of rows in a leaf.
pub(super) const MAX_LEAF_ROWS: usize = 64;

/// Maximum size of a leaf, unless it holds a single row.
pub(super) const MAX_LEAF_BYTES: usize = 4 << 10;

/// Minimum capacity increase when a leaf grows.
const MIN_GROWTH_BYTES: usize = 128;

/// Maximum number of children of a branch.
pub(super) const MAX_CHILDREN: usize = 32;

/// Selects a row, or a gap between rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    /// The row at a position.
    At(usize),
    /// The gap before the row at a position, or after the last row.
    Before(usize),
    /// In a keyed table, the row with this key or the gap where it belongs.
    Keyed(&'a [u8]),
}

impl Target<'_> {
    /// Locates the target in a run. Returns its position, its byte offset, and the row if it exists.
    fn within(self, run: &[u8]) -> (usize, usize, Option<Row<'_>>) {
        match self {
            Self::At(at) | Self::Before(at) => {
                let mut rows = Run(run);
                let at = rows.by_ref().take(at).count();
                let from = run.len() - rows.0.len();
                (at, from, rows.next().filter(|_| matches!(self, Self::At(_))))
            }
            Self::Keyed(key) => search(run, key),
        }
    }

    /// Returns the index of the child that contains the target, and the target relative to that child.
    fn among(self, children: &[Child]) -> (usize, Self) {
        let (mut at, is_gap) = match self {
            Self::At(at) => (at, false),
            Self::Before(at) => (at, true),
            Self::Keyed(key) => return (child_index(children, key, &Pins::default()), self),
        };
        let mut index = 0;
        // A row inserted between two children is appended to the left one.
        while at + usize::from(!is_gap) > children[index].summary.rows && index + 1 < children.len() {
            at -= children[index].summary.rows;
            index += 1;
        }
        (index, if is_gap { Self::Before(at) } else { Self::At(at) })
    }
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Page),
    /// All children have the same height.
    Branch(Arc<Vec<Child>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) node: Node,
    pub(super) summary: Summary,
    /// Stands for the key of the subtree's first row.
    pub(super) first: Separator,
    /// Whether all leaves of the subtree are known to be blobs.
    pub(super) is_sealed: bool,
}

impl Child {
    pub(crate) fn new(node: Node) -> Self {
        let first = Separator::from(node.first_key(&Pins::default()));
        Self { summary: node.summary(), first, node, is_sealed: false }
    }

    /// Moves the leaves that have changed into blobs.
    pub(super) fn seal(&mut self, to: &PageWriter<'_>) {
        if self.is_sealed {
            return;
        }
        match &mut self.node {
            Node::Leaf(page) => page.seal(to),
            Node::Branch(children) => Arc::make_mut(children).iter_mut().for_each(|child| child.seal(to)),
        }
        self.is_sealed = true;
    }

    /// Updates `first` after the node has changed.
    fn refresh(&mut self) {
        self.first.update(self.node.first_key(&Pins::default()));
    }

    /// Whether the key of the first row is at most `key`, according to the row itself.
    #[inline(never)]
    fn starts_at_or_before(&self, key: &[u8], pins: &Pins) -> bool {
        let is_at_most = |run: &[u8]| Run(run).next().is_none_or(|row| compare(row.key, key).is_le());
        match &self.node {
            Node::Leaf(Page::Owned(run)) => is_at_most(run),
            Node::Leaf(Page::Blob(blob)) => is_at_most(&pins.lease(blob)),
            Node::Branch(children) => children.first().is_none_or(|it| it.starts_at_or_before(key, pins)),
        }
    }

    /// Absorbs the right sibling `next` if both are small. Returns whether it did.
    fn merge(&mut self, next: &Self) -> bool {
        let is_merged = match (&mut self.node, &next.node) {
            (Node::Leaf(run), Node::Leaf(next_run))
                if self.summary.rows + next.summary.rows <= MAX_LEAF_ROWS / 2
                    && self.summary.bytes + next.summary.bytes <= MAX_LEAF_BYTES / 2 =>
            {
                run.make_mut().extend_from_slice(next_run.read(&Pins::default()));
                true
            }
            (Node::Branch(children), Node::Branch(next_children))
                if children.len() + next_children.len() <= MAX_CHILDREN / 2 =>
            {
                Arc::make_mut(children).extend_from_slice(next_children);
                true
            }
            _ => false,
        };
        if is_merged {
            self.summary = self.summary.then(next.summary);
            self.is_sealed = false;
        }
        is_merged
    }
}

impl Node {
    pub(crate) fn summary(&self) -> Summary {
        match self {
            Self::Leaf(run) => {
                Run(run.read(&Pins::default())).map(Summary::of).fold(Summary::NONE, Summary::then)
            }
            Self::Branch(children) => {
                children.iter().map(|child| child.summary).fold(Summary::NONE, Summary::then)
            }
        }
    }

    /// Subtracts the number of unshared rows in this subtree from `budget`. Returns `None` on underflow.
    pub(super) fn deduct_own_rows(&self, rows: usize, budget: usize) -> Option<usize> {
        match self {
            Self::Leaf(run) if run.is_unique() => budget.checked_sub(rows),
            Self::Branch(children) if children.is_unique() => children
                .iter()
                .try_fold(budget, |budget, child| child.node.deduct_own_rows(child.summary.rows, budget)),
            _ => Some(budget),
        }
    }

    /// The key of the first row. A branch knows only the prefix in its separator.
    pub(super) fn first_key<'a>(&'a self, pins: &'a Pins) -> &'a [u8] {
        match self {
            Self::Leaf(run) => Run(run.read(pins)).next().unwrap_or_default().key,
            Self::Branch(children) => children.first().map_or(&[], |child| &child.first),
        }
    }

    /// Inserts or replaces a row and updates `summary`. Returns the row's position in its leaf and whether it
    /// replaced one. May leave the node overfull.
    pub(super) fn put(&mut self, target: Target<'_>, row: Row<'_>, summary: &mut Summary) -> (usize, bool) {
        let appends = matches!(target, Target::Before(at) if at >= summary.rows);
        match self {
            Self::Leaf(run) => {
                let run = run.make_mut();
                let (at, from, replaced) =
                    if appends { (summary.rows, run.len(), None) } else { target.within(run) };
                let replaces = replaced.is_some();
                let is_first = at == 0;
                let is_last = at + usize::from(replaces) == summary.rows;
                let is_incremental = summary.is_order_independent(row) || is_first || is_last;
                if is_incremental {
                    let rest = replaced.map_or(*summary, |replaced| summary.without(replaced, is_first));
                    let new = Summary::of(row);
                    *summary = if is_first { new.then(rest) } else { rest.then(new) };
                }
                let upto = from + replaced.map_or(0, |replaced| replaced.bytes());
                overwrite(run, from..upto, row);
                if !is_incremental {
                    *summary = self.summary();
                }
                (at, replaces)
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let (index, target) =
                    if appends { (children.len() - 1, target) } else { target.among(children) };
                let child = &mut children[index];
                // Give the new row its own leaf, so that an oversized neighbour is neither copied nor
                // rehashed.
                if let Self::Leaf(run) = &child.node
                    && run.len() > MAX_LEAF_BYTES
                    && let (at, _, None) = target.within(run.read(&Pins::default()))
                {
                    let mut own = Vec::with_capacity(row.bytes());
                    row.write_to(&mut own);
                    children.insert(index + at, Child::new(Self::Leaf(Page::new(own))));
                    *summary = self.summary();
                    return (at, false);
                }
                let before = child.summary;
                child.is_sealed = false;
                let put = child.node.put(target, row, &mut child.summary);
                if put.0 == 0 {
                    child.refresh();
                }
                let after = summary.with(before, child.summary);
                let parts = child.node.split(child.summary, put.0);
                if !parts.is_empty() {
                    children.splice(index..=index, parts);
                }
                *summary = after.unwrap_or_else(|| self.summary());
                put
            }
        }
    }

    /// Removes the row with `key` from a keyed table and updates `summary`. Returns whether it existed. May
    /// leave the node underfull or empty.
    pub(super) fn unset(&mut self, key: &[u8], summary: &mut Summary) -> bool {
        match self {
            Self::Leaf(run) => {
                let run = run.make_mut();
                let (_, from, Some(row)) = Target::Keyed(key).within(run) else {
                    return false;
                };
                let upto = from + row.bytes();
                *summary = summary.without(row, from == 0);
                run.drain(from..upto);
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let (index, _) = Target::Keyed(key).among(children);
                let child = &mut children[index];
                let before = child.summary;
                child.is_sealed = false;
                if !child.node.unset(key, &mut child.summary) {
                    return false;
                }
                let after = summary.with(before, child.summary);
                if child.summary.rows == 0 {
                    children.remove(index);
                } else {
                    child.refresh();
                }
                // Only the child that shrank can have become mergeable with a sibling.
                for first in [index, index.wrapping_sub(1)] {
                    if let Some([one, next]) = children.get_mut(first..first.wrapping_add(2))
                        && one.merge(next)
                    {
                        children.remove(first + 1);
                    }
                }
                *summary = after.unwrap_or_else(|| self.summary());
            }
        }
        true
    }

    /// Removes the rows in a range of positions and updates `summary`. May leave the node underfull or empty.
    pub(super) fn remove(&mut self, range: Range<usize>, summary: &mut Summary) {
        match self {
            Self::Leaf(run) => {
                let run = run.make_mut();
                let from = offset(run, range.start);
                let upto = from + offset(&run[from..], range.len());
                let is_first = range.start == 0;
                let only = Run(&run[from..upto]).next().filter(|_| range.len() == 1);
                let incremental = only.filter(|only| {
                    summary.is_order_independent(*only) || is_first || range.end == summary.rows
                });
                let left = incremental.map(|only| summary.without(only, is_first));
                run.drain(from..upto);
                *summary = left.unwrap_or_else(|| self.summary());
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let mut start = 0;
                children.retain_mut(|child| {
                    let first = start;
                    let rows = child.summary.rows;
                    start += rows;
                    let removed = range.start.max(first)..range.end.min(start);
                    if removed.is_empty() {
                        return true;
                    }
                    let is_emptied = removed.len() == rows;
                    if !is_emptied {
                        let removed = removed.start - first..removed.end - first;
                        child.is_sealed = false;
                        child.node.remove(removed, &mut child.summary);
                        child.refresh();
                    }
                    !is_emptied
                });
                children.dedup_by(|next, child| child.merge(next));
                *summary = self.summary();
            }
        }
    }

    /// Splits a node that is overfull after a write at position `at`. Returns no parts if it needs no split.
    pub(super) fn split(&self, summary: Summary, at: usize) -> Vec<Child> {
        let parts = match self {
            Self::Leaf(run)
                if summary.rows > MAX_LEAF_ROWS || summary.bytes > MAX_LEAF_BYTES && summary.rows > 1 =>
            {
                // Split next to the new row if it is at either end, so that appends and prepends leave full
                // leaves.
                let pins = Pins::default();
                let run = run.read(&pins);
                let cut = match at {
                    0 => offset(run, 1),
                    _ if at + 1 == summary.rows => offset(run, at),
                    _ => offset(run, summary.rows / 2),
                };
                let (first, second) = run.split_at(cut);
                [first, second].map(|part| Self::Leaf(Page::new(part.to_vec())))
            }
            Self::Branch(children) if children.len() > MAX_CHILDREN => {
                let (first, second) = children.split_at(children.len() / 2);
                [first, second].map(|part| Self::Branch(Arc::new(part.to_vec())))
            }
            _ => return Vec::new(),
        };
        let parts = parts.map(Child::new).into_iter();
        // A part may still be overfull if a large row was inserted among many small ones.
        let whole = |part: Child| {
            let smaller = part.node.split(part.summary, part.summary.rows / 2);
            if smaller.is_empty() { vec![part] } else { smaller }
        };
        parts.flat_map(whole).collect()
    }
}

/// The leaves below `children` in order, each with its entry in its parent.
pub(super) fn leaves(children: &[Child]) -> impl Iterator<Item = (&Child, &Page)> {
    let mut unvisited = vec![children.iter()];
    iter::from_fn(move || {
        loop {
            match unvisited.last_mut()?.next() {
                None => _ = unvisited.pop(),
                Some(child) => match &child.node {
                    Node::Leaf(page) => return Some((child, page)),
                    Node::Branch(children) => unvisited.push(children.iter()),
                },
            }
        }
    })
}

/// The index of the child that contains, or would contain, `key`.
pub(super) fn child_index(children: &[Child], key: &[u8], pins: &Pins) -> usize {
    let later = children.get(1..).unwrap_or_default();
    later.partition_point(|it| it.first.is_at_most(key).unwrap_or_else(|| it.starts_at_or_before(key, pins)))
}

/// Searches a run for `key`. Returns its position or insertion point, the byte offset, and the row if it
/// exists.
pub(super) fn search<'a>(run: &'a [u8], key: &[u8]) -> (usize, usize, Option<Row<'a>>) {
    let mut rows = Run(run);
    let mut at = 0;
    let mut from = 0;
    while let Some(row) = rows.next() {
        match compare(row.key, key) {
            Ordering::Less => {
                at += 1;
                from = run.len() - rows.0.len();
            }
            Ordering::Equal => return (at, from, Some(row)),
            Ordering::Greater => break,
        }
    }
    (at, from, None)
}

/// The byte offset of the row at position `at`.
fn offset(run: &[u8], at: usize) -> usize {
    let mut rows = Run(run);
    rows.by_ref().take(at).for_each(drop);
    run.len() - rows.0.len()
}

/// Replaces the byte range `old` of a run with `row`.
fn overwrite(run: &mut Vec<u8>, old: Range<usize>, row: Row<'_>) {
    let before = run.len();
    let end = old.start + row.bytes();
    let after = before - old.end + end;
    if after > run.capacity() {
        run.reserve_exact((after - before).max(MIN_GROWTH_BYTES));
    }
    run.resize(after.max(before), 0);
    run.copy_within(old.end..before, end);
    run.truncate(after);
    let mut space = &mut run[old.start..end];
    row.write_to(&mut space);
}
