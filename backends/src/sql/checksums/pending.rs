//! The pages that the WAL held when a checkpoint began to write.
//!
//! If the WAL is missing after a crash, they show whether another program has completed the checkpoint, or someone has
//! deleted the WAL. The file has the pages, oldest first, and their hash, which the WAL's salt seeds. It is evidence only
//! against the database, so it is not synced, and is ignored if it is torn or outdated.

use std::{
    collections::{BTreeMap, HashSet},
    fs::File,
    io::{self, Read},
    path::Path,
};

use paxos::internal::directory;
use xxhash_rust::xxh64::xxh64;

use crate::page_checksums::{Page, Table, positioned::write_at};

#[derive(Debug)]
pub(super) struct Pending(File);

impl Pending {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        directory::with_descriptors(|| {
            directory::private().read(true).write(true).create(true).truncate(false).open(path)
        })
        .map(Self)
    }

    pub(super) fn set(&self, salt: u64, pages: &[Page]) -> io::Result<()> {
        let mut bytes: Vec<u8> = pages.iter().flat_map(|page| page.to_bytes()).collect();
        bytes.extend(xxh64(&bytes, salt).to_le_bytes());
        write_at(&self.0, &bytes, 0)?;
        self.0.set_len(bytes.len() as u64)
    }

    /// Whether the database lacks some of the pages. `read` returns a page of it, unless that is missing.
    pub(super) fn is_unfinished(
        &self,
        salt: u64,
        table: &Table,
        page_bytes: usize,
        mut read: impl FnMut(u32) -> Option<Page>,
    ) -> bool {
        let pages = self.pages(salt).unwrap_or_default();
        let latest: BTreeMap<u32, Page> = pages.iter().map(|page| (page.number, *page)).collect();
        let versions: HashSet<Page> = pages.into_iter().collect();
        let hole = vec![0; page_bytes];
        let is_known = |page: Page| {
            versions.contains(&page)
                || table.get(page.number) == Some(page)
                || page == Page::new(page.number, &hole)
        };
        let mut is_unfinished = false;
        for (number, expected) in latest {
            // A later commit may have shrunk the file. SQLite itself refuses one that is too short.
            let Some(found) = read(number) else { continue };
            if !is_known(found) {
                // Only another program can have copied a later commit, which may also have reverted other pages.
                return false;
            }
            is_unfinished |= found != expected;
        }
        is_unfinished
    }

    fn pages(&self, salt: u64) -> Option<Vec<Page>> {
        let mut bytes = Vec::new();
        (&self.0).read_to_end(&mut bytes).ok()?;
        let (words, hash) = bytes.split_last_chunk()?;
        let pages = words.as_chunks().0.iter().copied().map(Page::from_bytes).filter(|page| page.number > 0);
        (*hash == xxh64(words, salt).to_le_bytes()).then(|| pages.collect())
    }
}
