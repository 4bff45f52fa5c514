//! What each page must be when it is read next.

use std::{collections::HashMap, fs, io, path::PathBuf};

use paxos::internal::directory;
use xxhash_rust::xxh3::xxh3_64;

use super::format::{self, Link, PAGE_BYTES, Tree};
use crate::page_checksums::{Page, Table};

/// The entries are moved to the file in groups of this many, so that neighbors share a write.
const MAX_RECENT: usize = 16 << 10;
/// An entry has this many bits of a checksum. The others are 0 for [`Expected::Written`], or else number its tree.
const CHECKSUM_BITS: u32 = 28;
const MAX_TREES: usize = (1 << (u32::BITS - CHECKSUM_BITS)) - 1;

#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    /// A hash of the whole page, whose children are known.
    Written(u32),
    /// redb's own checksum.
    Linked(u32, Tree),
}

impl Expected {
    pub(super) fn written(page: &[u8]) -> Self {
        Self::Written(shorten(xxh3_64(page).into()))
    }

    pub(super) const fn linked(link: Link) -> Self {
        Self::Linked(shorten(link.checksum), link.tree)
    }

    pub(super) fn matches(self, page: &[u8]) -> bool {
        match self {
            Self::Written(hash) => shorten(xxh3_64(page).into()) == hash,
            Self::Linked(checksum, tree) => format::checksum(page, tree).map(shorten) == Some(checksum),
        }
    }
}

const fn shorten(checksum: u128) -> u32 {
    checksum as u32 % (1 << CHECKSUM_BITS)
}

/// Its memory is bounded, because older entries move to a file without a name.
#[derive(Debug)]
pub(super) struct Expectations {
    trees: Vec<Tree>,
    /// By the number of the page.
    recent: HashMap<u32, u32>,
    move_at: usize,
    older: Option<Table>,
    scratch: PathBuf,
}

impl Expectations {
    pub(super) fn new(scratch: PathBuf) -> Self {
        Self { trees: Vec::new(), recent: HashMap::new(), move_at: MAX_RECENT, older: None, scratch }
    }

    pub(super) fn get(&self, offset: u64) -> Option<Expected> {
        let number = u32::try_from(offset / PAGE_BYTES).ok()?;
        let older = || Some(self.older.as_ref()?.get(number)?.checksum);
        let entry = self.recent.get(&number).copied().or_else(older)?;
        let checksum = shorten(entry.into());
        match (entry >> CHECKSUM_BITS).checked_sub(1) {
            Some(tree) => Some(Expected::Linked(checksum, *self.trees.get(tree as usize)?)),
            None => Some(Expected::Written(checksum)),
        }
    }

    pub(super) fn set(&mut self, offset: u64, expected: Expected) {
        let (checksum, tag) = match expected {
            Expected::Written(hash) => (hash, 0),
            Expected::Linked(checksum, tree) => {
                if !self.trees.contains(&tree) && self.trees.len() < MAX_TREES {
                    self.trees.push(tree);
                }
                let Some(index) = self.trees.iter().position(|known| *known == tree) else { return };
                (checksum, index as u32 + 1)
            }
        };
        let Ok(number) = u32::try_from(offset / PAGE_BYTES) else { return };
        self.recent.insert(number, tag << CHECKSUM_BITS | checksum);
        if self.recent.len() >= self.move_at {
            // Reads must work on a full disk, so the entries then stay in memory.
            if self.store_recent().is_ok() {
                self.recent.clear();
            }
            self.move_at = self.recent.len() + MAX_RECENT;
        }
    }

    fn store_recent(&mut self) -> io::Result<()> {
        if self.older.is_none() {
            let file = directory::private()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .open(&self.scratch)?;
            fs::remove_file(&self.scratch)?;
            self.older = Some(Table::new(file));
        }
        let pages: Vec<_> =
            self.recent.iter().map(|(&number, &checksum)| Page { number, checksum }).collect();
        self.older.as_ref().map_or(Ok(()), |table| table.set(&pages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_outlast_the_move_to_the_file_and_its_failure() {
        let directory = tempfile::tempdir().unwrap();
        for (scratch, in_memory) in [("scratch", 10), ("missing/scratch", MAX_RECENT + 10)] {
            let mut expectations = Expectations::new(directory.path().join(scratch));
            let pages = 1..=MAX_RECENT as u32 + 10;
            pages.clone().for_each(|it| expectations.set(u64::from(it) * PAGE_BYTES, Expected::Written(it)));
            assert_eq!(
                (expectations.recent.len(), directory.path().read_dir().unwrap().count()),
                (in_memory, 0)
            );
            for page in pages {
                let found = expectations.get(u64::from(page) * PAGE_BYTES);
                assert!(matches!(found, Some(Expected::Written(hash)) if hash == page));
            }
        }
    }
}
