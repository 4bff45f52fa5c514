//! The file of checksums: a [`Header`] with its hash, and then each page's checksum and its complement, all
//! little-endian. Anything that is invalid or unreadable counts as unknown, so damage here is not blamed on the database.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use paxos::directory;
use xxhash_rust::xxh64::xxh64;

use super::positioned::{read_at, write_at};
use crate::sql::files;

/// Seeds the hash of the header, so that a file in any other format is computed again.
const FORMAT: u64 = 1;
const HEADER_BYTES: u64 = 56;
const ENTRY_BYTES: u64 = 8;
/// The entries are read and cached in blocks of 4 KiB.
const BLOCK_ENTRIES: u32 = 512;
/// At most 8 MiB, which cover a database of 4 GiB with the default page size.
const CACHED_BLOCKS: u32 = 2048;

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

    pub(super) const fn from_bytes(bytes: [u8; 8]) -> Self {
        let word = u64::from_le_bytes(bytes);
        Self { number: word as u32, checksum: (word >> 32) as u32 }
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.checksum) << 32 | u64::from(self.number)).to_le_bytes()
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
pub(super) struct Table {
    file: File,
    /// Direct-mapped. A block is loaded under its lock, and evicted after every write to it, even a failed one.
    cache: Vec<Mutex<Option<Block>>>,
}

#[derive(Debug)]
struct Block {
    number: u32,
    /// Fewer than `BLOCK_ENTRIES` at the end of the file.
    entries: Vec<[[u8; 4]; 2]>,
}

impl Table {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        directory::create(files::parent(path))?;
        let file = directory::private().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self { file, cache: (0..CACHED_BLOCKS).map(|_| Mutex::default()).collect() })
    }

    pub(super) fn header(&self) -> Option<Header> {
        let mut words = [[0; 8]; 7];
        read_at(&self.file, words.as_flattened_mut(), 0).ok()?;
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
        write_at(&self.file, words.as_flattened(), 0)
    }

    pub(super) fn get(&self, number: u32) -> Option<Page> {
        let index = number.checked_sub(1)?;
        let block = index / BLOCK_ENTRIES;
        let mut cached = self.cached(block);
        if cached.as_ref().is_none_or(|cached| cached.number != block) {
            *cached = self.load(block).ok();
        }
        let words = cached.as_ref()?.entries.get((index % BLOCK_ENTRIES) as usize)?;
        let [checksum, complement] = words.map(u32::from_le_bytes);
        (checksum == !complement).then_some(Page { number, checksum })
    }

    fn load(&self, number: u32) -> io::Result<Block> {
        let first = number * BLOCK_ENTRIES;
        let count = self.pages()?.saturating_sub(first.into()).min(BLOCK_ENTRIES.into());
        let mut entries = vec![[[0; 4]; 2]; count as usize];
        read_at(&self.file, entries.as_flattened_mut().as_flattened_mut(), end_of(first))?;
        Ok(Block { number, entries })
    }

    fn cached(&self, block: u32) -> MutexGuard<'_, Option<Block>> {
        // `cache` has `CACHED_BLOCKS` elements.
        self.cache[(block % CACHED_BLOCKS) as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the last version of each page.
    pub(super) fn set(&self, pages: &[Page]) -> io::Result<()> {
        let mut pages: Vec<_> = pages.iter().rev().copied().filter(|page| page.number > 0).collect();
        pages.sort_by_key(|page| page.number);
        pages.dedup_by_key(|page| page.number);
        let written = pages.chunk_by(|page, next| page.number + 1 == next.number).try_for_each(|run| {
            let words = run.iter().flat_map(|page| [page.checksum, !page.checksum]);
            let bytes: Vec<_> = words.flat_map(u32::to_le_bytes).collect();
            write_at(&self.file, &bytes, end_of(run[0].number - 1))
        });
        pages.iter().for_each(|page| *self.cached((page.number - 1) / BLOCK_ENTRIES) = None);
        written
    }

    pub(super) fn pages(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len().saturating_sub(HEADER_BYTES) / ENTRY_BYTES)
    }

    pub(super) fn truncate(&self, pages: u32) -> io::Result<()> {
        let truncated = self.file.set_len(end_of(pages));
        for block in 0..CACHED_BLOCKS {
            self.cached(block).take_if(|cached| cached.number >= pages / BLOCK_ENTRIES);
        }
        truncated
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn end_of(pages: u32) -> u64 {
    HEADER_BYTES + u64::from(pages) * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_saves_reads_and_follows_every_change() {
        let directory = tempfile::tempdir().unwrap();
        let table = Table::open(&directory.path().join("table")).unwrap();
        // The first and the last compete for one place in the cache.
        let numbers = [1, BLOCK_ENTRIES, BLOCK_ENTRIES + 1, BLOCK_ENTRIES * CACHED_BLOCKS + 1];
        let checksums = || numbers.map(|number| table.get(number).map(|page| page.checksum - number));
        assert_eq!(checksums(), [None; 4]);
        for version in [7, 8] {
            table.set(&numbers.map(|number| Page { number, checksum: number + version })).unwrap();
            assert_eq!(checksums(), [Some(version); 4]);
        }
        table.truncate(BLOCK_ENTRIES).unwrap();
        assert_eq!(checksums(), [Some(8), Some(8), None, None]);
        table.get(2);
        table.file.set_len(0).unwrap();
        assert_eq!(table.get(1), Some(Page { number: 1, checksum: 9 }));
    }
}
