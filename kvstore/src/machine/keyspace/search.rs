//! A lookup split into steps of one memory stall each, so that many lookups can be
//! [interleaved](super::Keyspace::fetch).

use super::{
    record::Record,
    slot::HashSlot,
    tree::{Branch, Tree},
};

/// The next object that a lookup must read.
#[derive(Clone, Copy)]
pub(super) enum Search<'a> {
    Few(&'a [Option<Record>]),
    Tree(&'a Tree),
    Branches(&'a [Branch]),
    Leaf(&'a [Record]),
    Record(&'a Record),
    Over,
}

/// Touches every cache line of `all`. A line holds at least two elements.
fn lines<T>(all: &[T], read: impl Fn(&T) -> u64) -> u64 {
    all.iter().step_by(2).fold(0, |sum, one| sum ^ read(one))
}

impl<'a> Search<'a> {
    pub(super) fn of(slot: &'a HashSlot) -> Self {
        match slot {
            HashSlot::Few(few) => Self::Few(&few[..]),
            HashSlot::Many(tree) => Self::Tree(tree),
        }
    }

    /// Loads the memory that the next step needs. The return value is meaningless.
    pub(super) fn touch(self) -> u64 {
        match self {
            // The last entries are usually empty.
            Self::Few(few) => {
                lines(few.get(..few.len() * 2 / 3).unwrap_or_default(), |record| record.is_some().into())
            }
            Self::Tree(tree) => tree.width() as u64,
            Self::Branches(branches) => lines(branches, |branch| branch.from),
            Self::Leaf(records) => lines(records, |record| record.hash),
            Self::Record(record) => record.first_bytes().into(),
            Self::Over => 0,
        }
    }

    /// Descends one level. With colliding hashes it may take the wrong branch, which only wastes the
    /// prefetch.
    pub(super) fn next(self, hash: u64) -> Self {
        let next = match self {
            Self::Few(few) => few.iter().flatten().find(|record| record.hash == hash).map(Self::Record),
            Self::Tree(Tree::Branches(branches)) => Some(Self::Branches(branches)),
            Self::Tree(Tree::Leaf(records)) => Some(Self::Leaf(records)),
            Self::Branches(branches) => {
                branches.iter().rfind(|branch| branch.from <= hash).map(|branch| Self::Tree(&branch.tree))
            }
            Self::Leaf(records) => records.iter().find(|record| record.hash == hash).map(Self::Record),
            Self::Record(_) | Self::Over => None,
        };
        next.unwrap_or(Self::Over)
    }
}
