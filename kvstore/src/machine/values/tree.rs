//! The nodes of a [`Table`](super::Table): a counted B-tree, in which each subtree knows its number of rows.
//!
//! Clones share all nodes, and a write copies only the few on the path to its row, so taking a snapshot does
//! not slow writes down.

use std::{cmp::Ordering, ops::Range};

use triomphe::Arc;

use super::{
    key::Key,
    run::{Row, Run, compare},
    sums::Sums,
};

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
pub(super) enum Which<'a> {
    /// The row at a position.
    At(usize),
    /// The gap before the row at a position, or after the last row.
    Before(usize),
    /// In a keyed table, the row with this key or the gap where it belongs.
    Keyed(&'a [u8]),
}

impl Which<'_> {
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
            Self::Keyed(key) => return (place_of(children, key), self),
        };
        let mut place = 0;
        // A row inserted between two children is appended to the left one.
        while at + usize::from(!is_gap) > children[place].sums.rows && place + 1 < children.len() {
            at -= children[place].sums.rows;
            place += 1;
        }
        (place, if is_gap { Self::Before(at) } else { Self::At(at) })
    }
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Arc<Vec<u8>>),
    /// All children have the same height.
    Branch(Arc<Vec<Child>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) node: Node,
    pub(super) sums: Sums,
    /// The key of the subtree's first row.
    pub(super) first: Key,
}

impl Child {
    pub(super) fn new(node: Node) -> Self {
        Self { sums: node.sums(), first: Key::from(node.first_key()), node }
    }

    /// Updates `first` after the node has changed.
    fn refresh(&mut self) {
        if *self.first != *self.node.first_key() {
            self.first = Key::from(self.node.first_key());
        }
    }

    /// Absorbs the right sibling `next` if both are small. Returns whether it did.
    fn merge(&mut self, next: &Self) -> bool {
        let is_merged = match (&mut self.node, &next.node) {
            (Node::Leaf(run), Node::Leaf(next_run))
                if self.sums.rows + next.sums.rows <= MAX_LEAF_ROWS / 2
                    && self.sums.bytes + next.sums.bytes <= MAX_LEAF_BYTES / 2 =>
            {
                Arc::make_mut(run).extend_from_slice(next_run);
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
            self.sums = self.sums.then(next.sums);
        }
        is_merged
    }
}

impl Node {
    pub(super) fn sums(&self) -> Sums {
        match self {
            Self::Leaf(run) => Run(run).map(Sums::of).fold(Sums::NONE, Sums::then),
            Self::Branch(children) => children.iter().map(|child| child.sums).fold(Sums::NONE, Sums::then),
        }
    }

    /// Subtracts the number of unshared rows in this subtree from `budget`. Returns `None` if they exceed it.
    pub(super) fn deduct_own_rows(&self, rows: usize, budget: usize) -> Option<usize> {
        match self {
            Self::Leaf(run) if run.is_unique() => budget.checked_sub(rows),
            Self::Branch(children) if children.is_unique() => children
                .iter()
                .try_fold(budget, |budget, child| child.node.deduct_own_rows(child.sums.rows, budget)),
            _ => Some(budget),
        }
    }

    fn first_key(&self) -> &[u8] {
        match self {
            Self::Leaf(run) => Run(run).next().unwrap_or_default().key,
            Self::Branch(children) => children.first().map_or(&[], |child| &child.first),
        }
    }

    /// Inserts or replaces a row and updates `sums`. Returns the row's position in its leaf and whether it
    /// replaced one. May leave the node overfull.
    pub(super) fn put(&mut self, which: Which<'_>, row: Row<'_>, sums: &mut Sums) -> (usize, bool) {
        match self {
            Self::Leaf(run) => {
                let run = Arc::make_mut(run);
                let (at, from, replaced) = which.within(run);
                let replaces = replaced.is_some();
                let (is_first, is_last) = (at == 0, at + usize::from(replaces) == sums.rows);
                let is_easy = sums.are_a_set(row) || is_first || is_last;
                if is_easy {
                    let rest = replaced.map_or(*sums, |replaced| sums.without(replaced, is_first));
                    let new = Sums::of(row);
                    *sums = if is_first { new.then(rest) } else { rest.then(new) };
                }
                let upto = from + replaced.map_or(0, |replaced| replaced.bytes());
                overwrite(run, from..upto, row);
                if !is_easy {
                    *sums = self.sums();
                }
                (at, replaces)
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let (place, which) = which.among(children);
                let child = &mut children[place];
                // Give the new row its own leaf, so that an oversized neighbour is neither copied nor
                // rehashed.
                if let Self::Leaf(run) = &child.node
                    && run.len() > MAX_LEAF_BYTES
                    && let (at, _, None) = which.within(run)
                {
                    let mut own = Vec::with_capacity(row.bytes());
                    row.write_to(&mut own);
                    children.insert(place + at, Child::new(Self::Leaf(Arc::new(own))));
                    *sums = self.sums();
                    return (at, false);
                }
                let before = child.sums;
                let put = child.node.put(which, row, &mut child.sums);
                if put.0 == 0 {
                    child.refresh();
                }
                let after = sums.with(before, child.sums);
                let parts = child.node.divided(child.sums, put.0);
                if !parts.is_empty() {
                    children.splice(place..=place, parts);
                }
                *sums = after.unwrap_or_else(|| self.sums());
                put
            }
        }
    }

    /// Removes the row with `key` from a keyed table and updates `sums`. Returns whether it existed. May
    /// leave the node underfull or empty.
    pub(super) fn unset(&mut self, key: &[u8], sums: &mut Sums) -> bool {
        match self {
            Self::Leaf(run) => {
                let run = Arc::make_mut(run);
                let (_, from, Some(row)) = Which::Keyed(key).within(run) else {
                    return false;
                };
                let upto = from + row.bytes();
                *sums = sums.without(row, from == 0);
                run.drain(from..upto);
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let (place, _) = Which::Keyed(key).among(children);
                let child = &mut children[place];
                let before = child.sums;
                if !child.node.unset(key, &mut child.sums) {
                    return false;
                }
                let after = sums.with(before, child.sums);
                if child.sums.rows == 0 {
                    children.remove(place);
                } else {
                    child.refresh();
                }
                // Only the child that shrank can have become mergeable with a sibling.
                for first in [place, place.wrapping_sub(1)] {
                    if let Some([one, next]) = children.get_mut(first..first.wrapping_add(2))
                        && one.merge(next)
                    {
                        children.remove(first + 1);
                    }
                }
                *sums = after.unwrap_or_else(|| self.sums());
            }
        }
        true
    }

    /// Removes the rows in a range of positions and updates `sums`. May leave the node underfull or empty.
    pub(super) fn remove(&mut self, range: Range<usize>, sums: &mut Sums) {
        match self {
            Self::Leaf(run) => {
                let run = Arc::make_mut(run);
                let from = offset(run, range.start);
                let upto = from + offset(&run[from..], range.len());
                let is_first = range.start == 0;
                let only = Run(&run[from..upto]).next().filter(|_| range.len() == 1);
                let easy = only.filter(|only| sums.are_a_set(*only) || is_first || range.end == sums.rows);
                let left = easy.map(|only| sums.without(only, is_first));
                run.drain(from..upto);
                *sums = left.unwrap_or_else(|| self.sums());
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let mut start = 0;
                children.retain_mut(|child| {
                    let (first, rows) = (start, child.sums.rows);
                    start += rows;
                    let removed = range.start.max(first)..range.end.min(start);
                    if removed.is_empty() {
                        return true;
                    }
                    let is_gone = removed.len() == rows;
                    if !is_gone {
                        let removed = removed.start - first..removed.end - first;
                        child.node.remove(removed, &mut child.sums);
                        child.refresh();
                    }
                    !is_gone
                });
                children.dedup_by(|next, child| child.merge(next));
                *sums = self.sums();
            }
        }
    }

    /// Splits a node that is overfull after a write at position `at`. Returns no parts if it needs no split.
    pub(super) fn divided(&self, sums: Sums, at: usize) -> Vec<Child> {
        let parts = match self {
            Self::Leaf(run) if sums.rows > MAX_LEAF_ROWS || sums.bytes > MAX_LEAF_BYTES && sums.rows > 1 => {
                // Split next to the new row if it is at either end, so that appends and prepends leave full
                // leaves.
                let cut = match at {
                    0 => offset(run, 1),
                    _ if at + 1 == sums.rows => offset(run, at),
                    _ => offset(run, sums.rows / 2),
                };
                let (first, second) = run.split_at(cut);
                [first, second].map(|part| Self::Leaf(Arc::new(part.to_vec())))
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
            let smaller = part.node.divided(part.sums, part.sums.rows / 2);
            if smaller.is_empty() { vec![part] } else { smaller }
        };
        parts.flat_map(whole).collect()
    }
}

/// The index of the child that contains, or would contain, `key`.
pub(super) fn place_of(children: &[Child], key: &[u8]) -> usize {
    children.partition_point(|child| child.first.is_at_most(key)).saturating_sub(1)
}

/// Searches a run for `key`. Returns its position or insertion point, the byte offset, and the row if it
/// exists.
pub(super) fn search<'a>(run: &'a [u8], key: &[u8]) -> (usize, usize, Option<Row<'a>>) {
    let (mut rows, mut at, mut from) = (Run(run), 0, 0);
    while let Some(row) = rows.next() {
        match compare(row.key, key) {
            Ordering::Less => (at, from) = (at + 1, run.len() - rows.0.len()),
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
    let (before, end) = (run.len(), old.start + row.bytes());
    let after = before - old.end + end;
    if after > run.capacity() {
        run.reserve_exact((after - before).max(MIN_GROWTH_BYTES));
    }
    run.resize(after.max(before), 0);
    run.copy_within(old.end..before, end);
    run.truncate(after);
    row.write_to(&mut &mut run[old.start..end]);
}
