//! The file of checksums: a header, and then each page's checksum and its complement, all
//! little-endian. Anything that is invalid or unreadable counts as unknown, so damage here is not blamed on the database.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use paxos::internal::directory;
use xxhash_rust::xxh64::xxh64;

use super::positioned::{read_at, write_at};

const HEADER_BYTES: u64 = 56;
const ENTRY_BYTES: u64 = 8;
/// The entries are read and cached in blocks of 4 KiB.
const BLOCK_ENTRIES: u32 = 512;
/// At most 8 MiB, which cover a database of 4 GiB with the default page size.
const CACHED_BLOCKS: u32 = 2048;

/// One version of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Page {
    /// From 1.
    pub(crate) number: u32,
    pub(crate) checksum: u32,
}

impl Page {
    pub(crate) fn new(number: u32, content: &[u8]) -> Self {
        Self { number, checksum: xxh64(content, number.into()) as u32 }
    }

    pub(crate) const fn from_bytes(bytes: [u8; 8]) -> Self {
        let word = u64::from_le_bytes(bytes);
        Self { number: word as u32, checksum: (word >> 32) as u32 }
    }

    pub(crate) fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.checksum) << 32 | u64::from(self.number)).to_le_bytes()
    }
}

#[derive(Debug)]
pub(crate) struct Table {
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
    pub(crate) fn new(file: File) -> Self {
        Self { file, cache: (0..CACHED_BLOCKS).map(|_| Mutex::default()).collect() }
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), directory::create)?;
        directory::with_descriptors(|| {
            directory::private().read(true).write(true).create(true).truncate(false).open(path)
        })
        .map(Self::new)
    }

    /// The bytes before the first entry.
    pub(crate) fn header(&self) -> io::Result<[u8; HEADER_BYTES as usize]> {
        let mut bytes = [0; _];
        read_at(&self.file, &mut bytes, 0).map(|()| bytes)
    }

    pub(crate) fn set_header(&self, bytes: &[u8]) -> io::Result<()> {
        write_at(&self.file, bytes, 0)
    }

    pub(crate) fn get(&self, number: u32) -> Option<Page> {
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
    pub(crate) fn set(&self, pages: &[Page]) -> io::Result<()> {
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

    pub(crate) fn pages(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len().saturating_sub(HEADER_BYTES) / ENTRY_BYTES)
    }

    pub(crate) fn truncate(&self, pages: u32) -> io::Result<()> {
        let truncated = self.file.set_len(end_of(pages));
        for block in 0..CACHED_BLOCKS {
            self.cached(block).take_if(|cached| cached.number >= pages / BLOCK_ENTRIES);
        }
        truncated
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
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
