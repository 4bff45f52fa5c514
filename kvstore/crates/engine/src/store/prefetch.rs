//! Prefetching: lookups are split into steps of one memory stall each, so that many can be interleaved.

use std::hint::black_box;

use super::{
    record::Record,
    record_tree::{Branch, Tree},
    slot::HashSlot,
};

/// The number of keys prefetched together, just before use. In a larger batch, they would evict each other.
pub(crate) const PREFETCH_BATCH: usize = 64;

/// The next object that a lookup must read.
#[derive(Clone, Copy)]
enum Lookup<'a> {
    Flat(&'a [Option<Record>]),
    Tree(&'a Tree),
    Branches(&'a [Branch]),
    Leaf(&'a [Record]),
    Record(&'a Record),
    Done,
}

/// Touches every cache line of `all`. A line holds at least two elements.
fn lines<T>(all: &[T], read: impl Fn(&T) -> u64) -> u64 {
    all.iter().step_by(2).fold(0, |sum, one| sum ^ read(one))
}

impl<'a> Lookup<'a> {
    fn of(slot: &'a HashSlot) -> Self {
        match slot {
            HashSlot::Flat(flat) => Self::Flat(&flat[..]),
            HashSlot::Tree(tree) => Self::Tree(tree),
        }
    }

    /// Loads the memory that the next step needs. The return value is meaningless.
    fn touch(self) -> u64 {
        match self {
            // Skip the last third of the array, which is usually empty.
            Self::Flat(flat) => {
                lines(flat.get(..flat.len() * 2 / 3).unwrap_or_default(), |record| record.is_some().into())
            }
            Self::Tree(tree) => tree.width() as u64,
            Self::Branches(branches) => lines(branches, |branch| branch.from),
            Self::Leaf(records) => lines(records, |record| record.hash),
            Self::Record(record) => record.first_bytes().into(),
            Self::Done => 0,
        }
    }

    /// Descends one level. With colliding hashes it may take the wrong branch, which only wastes the
    /// prefetch.
    fn next(self, hash: u64) -> Self {
        let next = match self {
            Self::Flat(flat) => flat.iter().flatten().find(|record| record.hash == hash).map(Self::Record),
            Self::Tree(Tree::Branches(branches)) => Some(Self::Branches(branches)),
            Self::Tree(Tree::Leaf(records)) => Some(Self::Leaf(records)),
            Self::Branches(branches) => {
                branches.iter().rfind(|branch| branch.from <= hash).map(|branch| Self::Tree(&branch.tree))
            }
            Self::Leaf(records) => records.iter().find(|record| record.hash == hash).map(Self::Record),
            Self::Record(_) | Self::Done => None,
        };
        next.unwrap_or(Self::Done)
    }
}

/// Loads the records with these key hashes into the CPU cache. Takes at most [`PREFETCH_BATCH`].
pub(super) fn prefetch_records<'a>(keys: impl IntoIterator<Item = (&'a HashSlot, u64)>) {
    let mut lookups = [(Lookup::Done, 0); PREFETCH_BATCH];
    let started = lookups.iter_mut().zip(keys);
    let count = started.map(|(lookup, (slot, hash))| *lookup = (Lookup::of(slot), hash)).count();
    let (lookups, _) = lookups.split_at_mut(count);
    // Advance all lookups one level at a time. The loads are independent, so their cache misses overlap.
    while lookups.iter().any(|(lookup, _)| !matches!(lookup, Lookup::Done)) {
        black_box(lookups.iter().fold(0, |sum, (lookup, _)| sum ^ lookup.touch()));
        lookups.iter_mut().for_each(|(lookup, hash)| *lookup = lookup.next(*hash));
    }
}
