//! A search in steps, each of which waits for memory once: many can be [taken together](super::Keyspace::fetch).

use super::{
    record::Record,
    slot::HashSlot,
    tree::{Branch, Tree},
};

/// What a search for a hash looks at next.
#[derive(Clone, Copy)]
pub(super) enum Search<'a> {
    Few(&'a [Option<Record>]),
    Tree(&'a Tree),
    Branches(&'a [Branch]),
    Leaf(&'a [Record]),
    Record(&'a Record),
    Over,
}

/// Reads something of each cache line, which holds at least two of these.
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

    /// Reads the memory that the next step needs; the number means nothing.
    pub(super) fn touch(self) -> u64 {
        match self {
            // The last places are empty, as a rule.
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

    /// One level further down. Among keys with the same hash it may take the wrong way, which only costs time.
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
