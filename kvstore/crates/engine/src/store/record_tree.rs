//! A copy-on-write B-tree of records.
//!
//! Clones share all nodes, and a write copies only those on the path to its record. Nodes are small because
//! copying one touches each of its children, which are scattered in memory.

use std::{cmp::Ordering, slice};

use triomphe::Arc;

use super::record::{HashedKey, Record, SortKey, compare};

/// Maximum number of records or branches in a node.
const MAX_NODE: usize = 32;

/// A node with at most this many entries tries to merge with a sibling.
const SMALL_NODE: usize = MAX_NODE / 4;

/// Nodes that are built at once keep some space, so that the next writes do not split them all.
const BUILT_NODE: usize = MAX_NODE * 3 / 4;

/// A full leaf grows its capacity by this many records.
const GROWTH: usize = 2;

/// Records ordered by hash, then by key.
#[derive(Clone, Debug)]
pub(super) enum Tree {
    Leaf(Arc<Vec<Record>>),
    /// All branches have the same height, and none is empty.
    Branches(Arc<Vec<Branch>>),
}

#[derive(Clone, Debug)]
pub(super) struct Branch {
    /// A separator: hashes in this branch are `>= from`, and hashes in earlier branches are `<= from`.
    pub(super) from: u64,
    pub(super) tree: Tree,
}

impl Tree {
    /// Creates a single leaf from sorted records.
    pub(super) fn of(records: Vec<Record>) -> Self {
        Self::Leaf(Arc::new(records))
    }

    /// `records` must be in strictly ascending order.
    pub(super) fn from_sorted(records: impl ExactSizeIterator<Item = Record>) -> Self {
        let mut level =
            fill_nodes(records, |records| Branch { from: records[0].hash, tree: Self::of(records) });
        while level.len() > 1 {
            level = fill_nodes(level.into_iter(), |branches| Branch {
                from: branches[0].from,
                tree: Self::Branches(Arc::new(branches)),
            });
        }
        level.pop().map_or_else(|| Self::of(Vec::new()), |root| root.tree)
    }

    /// The records, if the tree is a single leaf.
    pub(super) fn leaf(&self) -> Option<&[Record]> {
        match self {
            Self::Leaf(records) => Some(records),
            Self::Branches(_) => None,
        }
    }

    fn first(&self) -> Option<&Record> {
        match self {
            Self::Leaf(records) => records.first(),
            Self::Branches(branches) => branches.first()?.tree.first(),
        }
    }

    /// The number of records or branches in the root.
    pub(super) fn width(&self) -> usize {
        match self {
            Self::Leaf(records) => records.len(),
            Self::Branches(branches) => branches.len(),
        }
    }

    pub(super) fn get(&self, name: &HashedKey<'_>) -> Option<&Record> {
        let mut tree = self;
        loop {
            match tree {
                Self::Leaf(records) => return records.get(find(records, name).ok()?),
                Self::Branches(branches) => tree = &branches.get(branch_index(branches, name))?.tree,
            }
        }
    }

    /// Mutable access to a record. Copies any shared nodes on the path to it.
    pub(super) fn get_mut(&mut self, name: &HashedKey<'_>) -> Option<&mut Record> {
        match self {
            Self::Leaf(records) => {
                let at = find(records, name).ok()?;
                Arc::make_mut(records).get_mut(at)
            }
            Self::Branches(branches) => {
                let at = branch_index(branches, name);
                Arc::make_mut(branches).get_mut(at)?.tree.get_mut(name)
            }
        }
    }

    /// Stores a record and returns the one it replaced.
    pub(super) fn replace(&mut self, record: Record) -> Option<Record> {
        let before = self.put(record);
        if let Some(second) = self.split() {
            let first = std::mem::replace(self, Self::of(Vec::new()));
            *self = Self::Branches(Arc::new(vec![Branch { from: 0, tree: first }, second]));
        }
        before
    }

    /// Like [`replace`](Self::replace), but may leave the root overfull.
    fn put(&mut self, record: Record) -> Option<Record> {
        match self {
            Self::Leaf(records) => {
                let records = Arc::make_mut(records);
                match find(records, &record) {
                    Ok(at) => records.get_mut(at).map(|before| std::mem::replace(before, record)),
                    Err(at) => {
                        if records.len() == records.capacity() {
                            records.reserve_exact(GROWTH);
                        }
                        records.insert(at, record);
                        None
                    }
                }
            }
            Self::Branches(branches) => {
                let branches = Arc::make_mut(branches);
                let at = branch_index(branches, &record);
                let tree = &mut branches[at].tree;
                let before = tree.put(record);
                if let Some(second) = tree.split() {
                    branches.insert(at + 1, second);
                }
                before
            }
        }
    }

    /// If the root is overfull, splits off and returns its second half.
    fn split(&mut self) -> Option<Branch> {
        if self.width() <= MAX_NODE {
            return None;
        }
        Some(match self {
            Self::Leaf(records) => {
                let records = Arc::make_mut(records);
                let rest = records.split_off(records.len() / 2);
                records.shrink_to_fit();
                Branch { from: rest[0].hash, tree: Self::of(rest) }
            }
            Self::Branches(branches) => {
                let branches = Arc::make_mut(branches);
                let rest = branches.split_off(branches.len() / 2);
                Branch { from: rest[0].from, tree: Self::Branches(Arc::new(rest)) }
            }
        })
    }

    /// Removes a record. No nodes are copied if it is absent.
    pub(super) fn take(&mut self, name: &HashedKey<'_>) -> Option<Record> {
        self.get(name)?;
        let taken = self.remove(name);
        while let Self::Branches(branches) = self
            && branches.len() == 1
            && let Some(only) = Arc::make_mut(branches).pop()
        {
            *self = only.tree;
        }
        taken
    }

    fn remove(&mut self, name: &HashedKey<'_>) -> Option<Record> {
        match self {
            Self::Leaf(records) => {
                let at = find(records, name).ok()?;
                let records = Arc::make_mut(records);
                let record = records.remove(at);
                if records.len() <= records.capacity() / 2 {
                    records.shrink_to_fit();
                }
                Some(record)
            }
            Self::Branches(branches) => {
                let branches = Arc::make_mut(branches);
                let at = branch_index(branches, name);
                let tree = &mut branches.get_mut(at)?.tree;
                let record = tree.remove(name);
                if tree.width() == 0 {
                    let empty = branches.remove(at);
                    if let Some(next) = branches.get_mut(at) {
                        next.from = empty.from;
                    }
                } else {
                    merge_small(branches, at);
                }
                record
            }
        }
    }

    /// Absorbs the right sibling `next`, which must have the same height.
    fn append(&mut self, next: Self) {
        match (self, next) {
            (Self::Leaf(records), Self::Leaf(more)) => {
                Arc::make_mut(records).extend(Arc::unwrap_or_clone(more));
            }
            (Self::Branches(branches), Self::Branches(more)) => {
                Arc::make_mut(branches).extend(Arc::unwrap_or_clone(more));
            }
            _ => unreachable!("siblings have the same height"),
        }
    }

    /// Iterates over the records whose hash is at least `hash`.
    pub(super) fn walk(&self, hash: u64) -> Walk<'_> {
        let mut tree = self;
        let mut unvisited = Vec::new();
        let name = HashedKey { hash, key: &[] };
        loop {
            match tree {
                Self::Leaf(records) => {
                    let at = find(records, &name).unwrap_or_else(|at| at);
                    return Walk { records: records[at..].iter(), unvisited };
                }
                Self::Branches(branches) => {
                    let (_, rest) = branches.split_at(branch_index(branches, &name));
                    let mut rest = rest.iter();
                    let first = rest.next();
                    unvisited.push(rest);
                    match first {
                        Some(first) => tree = &first.tree,
                        None => return Walk { records: [].iter(), unvisited },
                    }
                }
            }
        }
    }
}

/// Spreads `entries` evenly over nodes of at most [`BUILT_NODE`] entries. No node is empty.
fn fill_nodes<T>(
    mut entries: impl ExactSizeIterator<Item = T>,
    node: impl Fn(Vec<T>) -> Branch,
) -> Vec<Branch> {
    let nodes_left = (1..=entries.len().div_ceil(BUILT_NODE)).rev();
    let fill = |nodes_left| {
        let width = entries.len().div_ceil(nodes_left);
        let mut taken = Vec::with_capacity(width);
        taken.extend(entries.by_ref().take(width));
        node(taken)
    };
    nodes_left.map(fill).collect()
}

/// The index of `name` in a leaf, or its insertion point.
fn find(records: &[Record], name: &impl SortKey) -> Result<usize, usize> {
    records.binary_search_by(|record| compare(record, name))
}

/// The index of the branch that contains, or would contain, `name`.
fn branch_index(branches: &[Branch], name: &impl SortKey) -> usize {
    let is_passed = |branch: &Branch| match branch.from.cmp(&name.hash()) {
        Ordering::Less => true,
        // Records with the same hash may span several branches.
        Ordering::Equal => branch.tree.first().is_some_and(|first| compare(first, name).is_le()),
        Ordering::Greater => false,
    };
    branches.partition_point(is_passed).saturating_sub(1)
}

/// Merges an underfull branch with a sibling, if the result fits in one node.
fn merge_small(branches: &mut Vec<Branch>, small: usize) {
    if branches[small].tree.width() > SMALL_NODE {
        return;
    }
    for first in [small, small.saturating_sub(1)] {
        let both = branches.get(first..first + 2).unwrap_or_default();
        if !both.is_empty() && both.iter().map(|branch| branch.tree.width()).sum::<usize>() <= MAX_NODE {
            let next = branches.remove(first + 1);
            return branches[first].tree.append(next.tree);
        }
    }
}

/// An in-order iterator over records.
pub(super) struct Walk<'a> {
    records: slice::Iter<'a, Record>,
    /// The unvisited branches at each level, deepest last.
    unvisited: Vec<slice::Iter<'a, Branch>>,
}

impl<'a> Iterator for Walk<'a> {
    type Item = &'a Record;

    fn next(&mut self) -> Option<&'a Record> {
        loop {
            if let Some(record) = self.records.next() {
                return Some(record);
            }
            match self.unvisited.last_mut()?.next().map(|branch| &branch.tree) {
                None => _ = self.unvisited.pop(),
                Some(Tree::Leaf(records)) => self.records = records.iter(),
                Some(Tree::Branches(branches)) => self.unvisited.push(branches.iter()),
            }
        }
    }
}
