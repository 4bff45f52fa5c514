//! The nodes of a [`Table`](super::Table): a B-tree whose nodes know how many rows are below them.
//!
//! A clone shares all nodes until one side writes to them; then that side copies the few on the way to the row. So a write
//! costs the same while a snapshot is taken.

use std::{cmp::Ordering, ops::Range};

use triomphe::Arc;

use super::{
    key::Key,
    run::{Row, Run, compare},
    sums::Sums,
};

/// A leaf has at most so many rows,
pub(super) const MAX_LEAF_ROWS: usize = 64;
/// and so many bytes, unless it is a single row.
pub(super) const MAX_LEAF_BYTES: usize = 4 << 10;
/// A leaf that grows gets room for so many bytes more, at least.
const MIN_GROWTH_BYTES: usize = 128;
/// A branch has at most so many children.
pub(super) const MAX_CHILDREN: usize = 32;

/// Which row is meant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Which<'a> {
    /// That at a position.
    At(usize),
    /// None, but the gap in front of that at a position, or behind the last one.
    Before(usize),
    /// That with a key, or the gap where it would be, among rows that are in order of their keys.
    Keyed(&'a [u8]),
}

impl Which<'_> {
    /// Where it is in a run: the position, the offset, and the row itself if it is there.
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

    /// In which child it is, and which of its rows it is there.
    fn among(self, children: &[Child]) -> (usize, Self) {
        let (mut at, is_gap) = match self {
            Self::At(at) => (at, false),
            Self::Before(at) => (at, true),
            Self::Keyed(key) => return (place_of(children, key), self),
        };
        let mut place = 0;
        // What comes between two children becomes the last row of the first one.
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
    /// All its children are as high as each other.
    Branch(Arc<Vec<Child>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    pub(super) node: Node,
    pub(super) sums: Sums,
    /// The key of its first row.
    pub(super) first: Key,
}

impl Child {
    pub(super) fn new(node: Node) -> Self {
        Self { sums: node.sums(), first: Key::from(node.first_key()), node }
    }

    /// Its node has changed.
    fn refresh(&mut self) {
        if *self.first != *self.node.first_key() {
            self.first = Key::from(self.node.first_key());
        }
    }

    /// Takes in the rows of the next child if both are small.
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

    /// What is left of `budget` without those of its `rows` that no clone shares; `None` if they are more.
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

    /// Puts a row in the place of another one, or into a gap; tells at which position of its leaf, and whether there was a row.
    /// The node may be too large then. Keeps up the sums of all of its rows.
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
                // A row that fills a leaf by itself is neither copied nor hashed again for a new neighbour.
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

    /// Removes the row with this key from rows that are in order of their keys; whether there was one. The node may be small
    /// then, or empty. Keeps up the sums of all of its rows.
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
                // Only what has become smaller can fit together with its neighbours.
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

    /// Removes the rows at some positions. The node may be small then, or empty. Keeps up the sums of all of its rows.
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

    /// The parts that it must be divided into, if it is too large, after a row was put at this position.
    pub(super) fn divided(&self, sums: Sums, at: usize) -> Vec<Child> {
        let parts = match self {
            Self::Leaf(run) if sums.rows > MAX_LEAF_ROWS || sums.bytes > MAX_LEAF_BYTES && sums.rows > 1 => {
                // Who only adds rows at an end leaves full leaves behind.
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
        // A large row may have come between many small ones.
        let whole = |part: Child| {
            let smaller = part.node.divided(part.sums, part.sums.rows / 2);
            if smaller.is_empty() { vec![part] } else { smaller }
        };
        parts.flat_map(whole).collect()
    }
}

/// Which child has the row with this key, or would have it.
pub(super) fn place_of(children: &[Child], key: &[u8]) -> usize {
    children.partition_point(|child| child.first.is_at_most(key)).saturating_sub(1)
}

/// Where the row with this key is in a run, or would be: the position, the offset, and the row itself if it is there.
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

/// Where the row at a position begins.
fn offset(run: &[u8], at: usize) -> usize {
    let mut rows = Run(run);
    rows.by_ref().take(at).for_each(drop);
    run.len() - rows.0.len()
}

/// Writes a row in the place of some bytes of a run.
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
