//! The versions of pages that have failed their check. They stay rejected when the checksums are computed again.

use std::{
    collections::HashSet,
    fs,
    io::{self, Write},
    path::PathBuf,
};

use paxos::internal::directory;

use crate::page_checksums::Page;

const MAX_PAGES: usize = 1 << 20;

/// The file has each page's number and checksum, little-endian. A damaged entry matches no page.
#[derive(Debug)]
pub(super) struct Rejected {
    path: PathBuf,
    pages: HashSet<Page>,
}

impl Rejected {
    pub(super) fn read(path: PathBuf) -> Self {
        let bytes = directory::with_descriptors(|| fs::read(&path)).unwrap_or_default();
        let pages = bytes.as_chunks().0.iter().take(MAX_PAGES).copied().map(Page::from_bytes).collect();
        Self { path, pages }
    }

    pub(super) fn contains(&self, page: Page) -> bool {
        self.pages.contains(&page)
    }

    pub(super) fn add(&mut self, page: Page) -> io::Result<()> {
        if self.pages.len() == MAX_PAGES || !self.pages.insert(page) {
            return Ok(());
        }
        let mut file =
            directory::with_descriptors(|| directory::private().append(true).create(true).open(&self.path))?;
        file.write_all(&page.to_bytes())
    }
}
