//! Reads LevelDB's tables through caches, on any thread.
//!
//! A block's checksum does not show whether it is in the right place. So each handle that [we write](super::builder) is followed by
//! a *stamp*, which other readers ignore: the block's checksum, combined with the number of its table. The filter's handle also has
//! the stamp of the index. A table of release 0.2.5 has none, and is recognized by the sequence number of its first key.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::SyncSender,
    },
};

use quick_cache::{Weighter, sync::Cache};
use rusty_leveldb::{BloomPolicy, FilterPolicy as _};

use super::block::{Block, Entry};
use crate::log::{
    files::read_exact_at,
    leveldb::{
        manifest::TableFile,
        scan::{FOOTER_BYTES, into_contents, take_handle},
    },
};

/// A larger entry has a block of its own.
pub(super) const BLOCK_BYTES: usize = 8 << 10;
pub(super) const FILTER_NAME: &[u8] = b"filter.leveldb.BuiltinBloomFilter2";
pub(super) const FILTER_BITS_PER_KEY: u32 = 10;

/// For the data blocks, and again for the indexes with their filters. The kernel caches the rest.
const CACHE_BYTES: u64 = 16 << 20;
/// A large state has thousands of tables.
const MAX_OPEN_FILES: usize = 40;
/// Skipping an entry costs about as much as copying this many more bytes.
const ENTRY_COST: u64 = 100;
/// No table is rewritten for less.
const MIN_WASTE: u64 = 256 << 10;

pub(super) type Stamp = [u8; 4];

/// `stored` is a block with its trailer.
pub(super) fn stamp(table: u64, stored: &[u8]) -> Stamp {
    let checksum = stored.last_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum));
    (checksum ^ (table as u32).wrapping_mul(0x9e37_79b1)).to_le_bytes()
}

/// What the tables of one database share.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    files: Cache<u64, Arc<File>>,
    indexes: Cache<u64, Arc<Index>, ByMemory>,
    /// By table and position in its index.
    blocks: Cache<(u64, usize), Arc<Block>, ByMemory>,
    damage: OnceLock<String>,
    compactor: SyncSender<()>,
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<u64, Arc<Index>> for ByMemory {
    fn weight(&self, _: &u64, index: &Arc<Index>) -> u64 {
        (size_of::<Index>() + index.blocks.memory() + index.filters.capacity()) as u64
    }
}

impl Weighter<(u64, usize), Arc<Block>> for ByMemory {
    fn weight(&self, _: &(u64, usize), block: &Arc<Block>) -> u64 {
        (size_of::<Block>() + block.memory()) as u64
    }
}

impl Directory {
    pub(super) fn new(path: PathBuf, compactor: SyncSender<()>) -> Self {
        Self {
            path,
            files: Cache::new(MAX_OPEN_FILES),
            // A low estimate of the items means few shards, so that even a large index fits into one.
            indexes: Cache::with_weighter(64, CACHE_BYTES, ByMemory),
            blocks: Cache::with_weighter(CACHE_BYTES as usize / BLOCK_BYTES, CACHE_BYTES, ByMemory),
            damage: OnceLock::new(),
            compactor,
        }
    }

    /// Fails once any thread has found damage.
    pub(super) fn check(&self) -> io::Result<()> {
        self.damage.get().map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::InvalidData, why.clone())))
    }

    pub(super) fn damaged(&self, name: &str) -> io::Error {
        let why =
            self.damage.get_or_init(|| format!("{} is damaged or missing", self.path.join(name).display()));
        io::Error::new(io::ErrorKind::InvalidData, why.clone())
    }

    pub(super) fn wake_compactor(&self) {
        // A full channel has woken it already.
        let _ = self.compactor.try_send(());
    }
}

/// An immutable file. Without snapshots, it has one version of each key.
pub(super) struct Table {
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// The first and the last internal key.
    pub(super) bounds: [Vec<u8>; 2],
    /// The bytes that deletions have made obsolete here, and that scans have read in vain. A restart forgets it.
    waste: AtomicU64,
    /// Whether the manifest on disk may list it. Otherwise its file is deleted once no view reads it.
    is_listed: AtomicBool,
    directory: Arc<Directory>,
}

/// Has an entry for each data block, with a key from its last one up to the next block's first.
pub(super) struct Index {
    pub(super) blocks: Block,
    filters: Vec<u8>,
    is_stamped: bool,
}

impl Table {
    pub(super) fn listed(directory: &Arc<Directory>, file: TableFile) -> Self {
        let TableFile { number, bytes, bounds, .. } = file;
        Self {
            number,
            bytes,
            bounds,
            waste: 0.into(),
            is_listed: true.into(),
            directory: Arc::clone(directory),
        }
    }

    pub(super) fn unlisted(directory: &Arc<Directory>, number: u64) -> Self {
        let table =
            Self::listed(directory, TableFile { level: 0, number, bytes: 0, bounds: Default::default() });
        table.set_listed(false);
        table
    }

    pub(super) fn set_listed(&self, is_listed: bool) {
        self.is_listed.store(is_listed, Relaxed);
    }

    pub(super) fn name(&self) -> String {
        format!("{:06}.ldb", self.number)
    }

    pub(super) fn path(&self) -> PathBuf {
        self.directory.path.join(self.name())
    }

    pub(super) fn first_key(&self) -> &[u8] {
        user_key(&self.bounds[0])
    }

    pub(super) fn last_key(&self) -> &[u8] {
        user_key(&self.bounds[1])
    }

    pub(super) fn waste(&self) -> u64 {
        self.waste.load(Relaxed)
    }

    /// Whether rewriting it costs at most twice its waste.
    pub(super) fn is_wasteful(&self) -> bool {
        self.waste() >= MIN_WASTE.max(self.bytes / 2)
    }

    pub(super) fn note_waste(&self, entry: Entry<'_>) {
        self.add_waste(ENTRY_COST + (entry.key.len() + entry.stored.len()) as u64);
    }

    pub(super) fn add_waste(&self, bytes: u64) {
        let was_wasteful = self.is_wasteful();
        self.waste.fetch_add(bytes, Relaxed);
        if !was_wasteful && self.is_wasteful() {
            self.directory.wake_compactor();
        }
    }

    /// Passes this table's version of `key` to `read`.
    pub(super) fn find<T>(&self, key: &[u8], read: impl FnOnce(Entry<'_>) -> T) -> io::Result<Option<T>> {
        let index = self.index()?;
        let candidates = index.blocks_of(key, key);
        for position in candidates.filter(|position| self.may_contain(&index, *position, key)) {
            let block = self.cached_block(&index, position)?;
            if let Some(entry) = block.get(block.seek(key)).filter(|entry| entry.key == key) {
                return Ok(Some(read(entry)));
            }
        }
        Ok(None)
    }

    /// Reads the whole file, whatever is cached.
    pub(super) fn verify(&self, mut visit: impl FnMut(Entry<'_>) -> io::Result<()>) -> io::Result<()> {
        let index = self.read_index()?;
        for position in 0..index.blocks.len() {
            let block = self.read_block(&index, position)?;
            (0..block.len()).filter_map(|at| block.get(at)).try_for_each(&mut visit)?;
        }
        Ok(())
    }

    pub(super) fn index(&self) -> io::Result<Arc<Index>> {
        self.directory.indexes.get_or_insert_with(&self.number, || self.read_index().map(Arc::new))
    }

    pub(super) fn cached_block(&self, index: &Index, position: usize) -> io::Result<Arc<Block>> {
        let read = || self.read_block(index, position).map(Arc::new);
        self.directory.blocks.get_or_insert_with(&(self.number, position), read)
    }

    pub(super) fn read_block(&self, index: &Index, position: usize) -> io::Result<Block> {
        let mut handle = index.blocks.get(position).ok_or_else(|| self.damaged())?.stored;
        let range = take_handle(&mut handle, self.bytes).ok_or_else(|| self.damaged())?;
        Block::decode(self.read(range, handle.first_chunk())?).ok_or_else(|| self.damaged())
    }

    /// ```text
    /// filters = filter*, offset u32 of each, offset u32 of those, shift u8      filter N covers the blocks at (offset >> shift) = N
    /// ```
    fn may_contain(&self, index: &Index, position: usize, key: &[u8]) -> bool {
        let filter = || {
            let offset = take_handle(&mut index.blocks.get(position)?.stored, self.bytes)?.start;
            let (shift, filters) = index.filters.split_last()?;
            let word = |at: usize| Some(u32::from_le_bytes(*filters.get(at..)?.first_chunk()?) as usize);
            let number = usize::try_from(offset.checked_shr((*shift).into())?).ok()?;
            let at = word(filters.len().checked_sub(4)?)?.checked_add(number.checked_mul(4)?)?;
            filters.get(word(at)?..word(at + 4)?).filter(|filter| filter.len() > 1)
        };
        filter().is_none_or(|filter| BloomPolicy::new(FILTER_BITS_PER_KEY).key_may_match(key, filter))
    }

    fn read_index(&self) -> io::Result<Index> {
        let footer = self.read_bytes(self.bytes.saturating_sub(FOOTER_BYTES)..self.bytes)?;
        let from = &mut &footer[..];
        let [meta, blocks] = [(); 2].map(|()| take_handle(from, self.bytes).ok_or_else(|| self.damaged()));
        let meta = Block::decode(self.read(meta?, None)?).ok_or_else(|| self.damaged())?;
        let filter = meta.get(0).filter(|entry| entry.internal_key() == FILTER_NAME);
        let mut handle = filter.map_or_default(|entry| entry.stored);
        let filters = take_handle(&mut handle, self.bytes);
        let (stamps, _) = handle.as_chunks();
        let index = Index {
            filters: filters.map(|range| self.read(range, stamps.first())).transpose()?.unwrap_or_default(),
            blocks: Block::decode(self.read(blocks?, stamps.get(1))?).ok_or_else(|| self.damaged())?,
            is_stamped: !stamps.is_empty(),
        };
        if !index.is_stamped
            && self.read_block(&index, 0)?.get(0).is_none_or(|it| it.internal_key() != self.bounds[0])
        {
            return Err(self.damaged());
        }
        Ok(index)
    }

    /// The contents of an intact block.
    fn read(&self, range: Range<u64>, expected: Option<&Stamp>) -> io::Result<Vec<u8>> {
        let stored = self.read_bytes(range)?;
        let is_in_place = expected.is_none_or(|expected| *expected == stamp(self.number, &stored));
        into_contents(stored).filter(|_| is_in_place).ok_or_else(|| self.damaged())
    }

    fn read_bytes(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let file = self.directory.files.get_or_insert_with(&self.number, || {
            paxos::internal::directory::with_descriptors(|| File::open(self.path())).map(Arc::new)
        });
        match file.and_then(|file| read_exact_at(&file, &mut bytes, range.start)) {
            Err(error) if is_loss(&error) => Err(self.damaged()),
            read => read.map(|()| bytes),
        }
    }

    fn damaged(&self) -> io::Error {
        self.directory.damaged(&self.name())
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if !self.is_listed.load(Relaxed) {
            self.directory.files.remove(&self.number);
            self.directory.indexes.remove(&self.number);
            // The next start tries again.
            let _ = fs::remove_file(self.path());
        }
    }
}

impl Index {
    /// The positions of the blocks that may have keys from `first` to `last`.
    pub(super) fn blocks_of(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.blocks.seek(first);
        let end = if first == last { start } else { self.blocks.seek(last) };
        let Some(entry) = self.blocks.get(end) else { return start..end };
        let has_one_entry = || {
            take_handle(&mut { entry.stored }, u64::MAX)
                .is_some_and(|it| it.end - it.start > 4 * BLOCK_BYTES as u64)
        };
        match (self.is_stamped, entry.key == last) {
            // A neighbor may have 64 MiB. Our index has the last key of each block.
            (true, false) if has_one_entry() => start..end,
            (false, true) => start..self.blocks.len().min(end + 2),
            _ => start..end + 1,
        }
    }
}

pub(super) fn is_loss(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || paxos::internal::directory::is_media_error(error)
}

fn user_key(key: &[u8]) -> &[u8] {
    key.split_last_chunk::<8>().map_or(&[], |(key, _)| key)
}
