//! The file of checksums: a [`Header`] with its hash, and then each page's checksum and its complement, all
//! little-endian. Anything that is invalid or unreadable counts as unknown, so damage here is not blamed on the database.

use std::{fs::File, io, path::Path};

use paxos::directory;
use xxhash_rust::xxh64::xxh64;

use super::positioned::{read_at, write_at};
use crate::sql::files;

/// Seeds the hash of the header, so that a file in any other format is computed again.
const FORMAT: u64 = 1;
const HEADER_BYTES: u64 = 56;
const ENTRY_BYTES: u64 = 8;

/// One version of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Page {
    /// From 1.
    pub(super) number: u32,
    pub(super) checksum: u32,
}

impl Page {
    pub(super) fn new(number: u32, content: &[u8]) -> Self {
        Self { number, checksum: xxh64(content, number.into()) as u32 }
    }
}

/// Identifies a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::sql) struct Commit {
    pub(in crate::sql) applied: u64,
    pub(in crate::sql) digest: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    /// The entries describe the database as it was when the WAL got this salt. Zero for an empty WAL.
    pub(super) salt: u64,
    /// A durable commit whose pages a checkpoint may have copied into the database.
    pub(super) copied: Commit,
    pub(super) checkpoint: Checkpoint,
    /// The last damaged page. It outlives the entries, which are lost if an operator inspects the database.
    pub(super) damaged: Page,
}

/// How far checkpoints have got since the WAL was reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Checkpoint {
    #[default]
    None,
    /// Without its WAL, the database is consistent only if it has the [copied](Header::copied) commit.
    Started,
    /// Without its WAL, the database may have only some pages of a commit.
    Writing,
}

#[derive(Debug)]
pub(super) struct Table(File);

impl Table {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        directory::create(files::parent(path))?;
        directory::private().read(true).write(true).create(true).truncate(false).open(path).map(Self)
    }

    pub(super) fn header(&self) -> Option<Header> {
        let mut words = [[0; 8]; 7];
        read_at(&self.0, words.as_flattened_mut(), 0).ok()?;
        let [salt, applied, digest, checkpoint, number, checksum, hash] = words.map(u64::from_le_bytes);
        (hash == xxh64(words[..6].as_flattened(), FORMAT)).then_some(Header {
            salt,
            copied: Commit { applied, digest },
            checkpoint: *[Checkpoint::None, Checkpoint::Started, Checkpoint::Writing]
                .get(checkpoint as usize)?,
            damaged: Page { number: number as u32, checksum: checksum as u32 },
        })
    }

    pub(super) fn set_header(&self, header: Header) -> io::Result<()> {
        let Header { salt, copied, checkpoint, damaged: Page { number, checksum } } = header;
        let mut words =
            [salt, copied.applied, copied.digest, checkpoint as u64, number.into(), checksum.into(), 0]
                .map(u64::to_le_bytes);
        words[6] = xxh64(words[..6].as_flattened(), FORMAT).to_le_bytes();
        write_at(&self.0, words.as_flattened(), 0)
    }

    pub(super) fn get(&self, number: u32) -> Option<Page> {
        let mut words = [[0; 4]; 2];
        read_at(&self.0, words.as_flattened_mut(), end_of(number.checked_sub(1)?)).ok()?;
        let [checksum, complement] = words.map(u32::from_le_bytes);
        (checksum == !complement).then_some(Page { number, checksum })
    }

    /// Stores the last version of each page.
    pub(super) fn set(&self, pages: &[Page]) -> io::Result<()> {
        let mut pages: Vec<_> = pages.iter().rev().copied().filter(|page| page.number > 0).collect();
        pages.sort_by_key(|page| page.number);
        pages.dedup_by_key(|page| page.number);
        pages.chunk_by(|page, next| page.number + 1 == next.number).try_for_each(|run| {
            let words = run.iter().flat_map(|page| [page.checksum, !page.checksum]);
            let bytes: Vec<_> = words.flat_map(u32::to_le_bytes).collect();
            write_at(&self.0, &bytes, end_of(run[0].number - 1))
        })
    }

    pub(super) fn pages(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len().saturating_sub(HEADER_BYTES) / ENTRY_BYTES)
    }

    pub(super) fn truncate(&self, pages: u32) -> io::Result<()> {
        self.0.set_len(end_of(pages))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

fn end_of(pages: u32) -> u64 {
    HEADER_BYTES + u64::from(pages) * ENTRY_BYTES
}
