//! Follows the committed frames in SQLite's [WAL](https://sqlite.org/fileformat2.html#walformat).

use std::{collections::HashSet, fs::File, io, sync::Arc, time::SystemTime};

use crate::page_checksums::{Page, positioned::read_at};

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// How many frames each region of the `-shm` file indexes. Its header displaces some in the first region.
const FRAMES_PER_REGION: usize = 4096;
const DISPLACED_FRAMES: usize = 34;

#[derive(Debug)]
pub(in crate::sql) struct Frames {
    pub(super) file: Arc<File>,
    pub(super) page_bytes: usize,
    /// Changes whenever SQLite resets the WAL. Zero without a valid header.
    pub(super) salt: u64,
    /// The modification time of a WAL without a salt. It changes if another program writes and then empties the WAL.
    pub(super) emptied: Option<SystemTime>,
    /// The size of the database at the last commit.
    pub(super) database_pages: u32,
    /// SQLite's checksum of everything up to the last commit.
    chain: Chain,
    pages: Vec<Page>,
    index: HashSet<Page>,
}

impl Frames {
    pub(in crate::sql) fn read(file: Arc<File>, page_bytes: usize) -> io::Result<Self> {
        let modified = file.metadata()?.modified()?;
        let (salt, chain) = header(&file)?;
        let emptied = (salt == 0).then_some(modified);
        let (pages, index) = Default::default();
        let mut frames = Self { file, page_bytes, salt, emptied, database_pages: 0, chain, pages, index };
        frames.read_commits().map(|()| frames)
    }

    /// Reads the new commits. If the salt changes, some may have been missed.
    pub(super) fn catch_up(&mut self) -> io::Result<()> {
        self.read_commits()?;
        if self.salt != 0 && header(&self.file)?.0 == self.salt { Ok(()) } else { self.start_over() }
    }

    pub(super) fn start_over(&mut self) -> io::Result<()> {
        Self::read(Arc::clone(&self.file), self.page_bytes).map(|frames| *self = frames)
    }

    fn read_commits(&mut self) -> io::Result<()> {
        let mut chain = self.chain;
        let mut uncommitted = Vec::new();
        let mut frame = vec![0; FRAME_HEADER_BYTES + self.page_bytes];
        let mut offset = self.end();
        while self.salt != 0 && fill(&self.file, &mut frame, offset)? && long(&frame, 8) == self.salt {
            let content = &frame[FRAME_HEADER_BYTES..];
            chain = chain.extend(&frame[..8]).extend(content);
            if !chain.matches(long(&frame, 16)) {
                break;
            }
            let (number, database_pages) = halves(long(&frame, 0));
            uncommitted.push(Page::new(number, content));
            if database_pages > 0 {
                self.index.extend(&uncommitted);
                self.pages.append(&mut uncommitted);
                (self.chain, self.database_pages) = (chain, database_pages);
            }
            offset += frame.len() as u64;
        }
        Ok(())
    }

    /// The offset after the last commit.
    pub(super) const fn end(&self) -> u64 {
        if self.salt == 0 { 0 } else { self.end_of(self.count()) }
    }

    /// The offset after the frames that this many regions of the `-shm` file can index. `regions > 0`.
    pub(super) const fn end_of_index(&self, regions: usize) -> u64 {
        self.end_of(regions * FRAMES_PER_REGION - DISPLACED_FRAMES)
    }

    const fn end_of(&self, frames: usize) -> u64 {
        HEADER_BYTES as u64 + frames as u64 * (FRAME_HEADER_BYTES + self.page_bytes) as u64
    }

    /// Oldest first.
    pub(super) fn pages(&self) -> &[Page] {
        &self.pages
    }

    pub(in crate::sql) const fn count(&self) -> usize {
        self.pages.len()
    }

    pub(super) fn contains(&self, page: Page) -> bool {
        self.index.contains(&page)
    }

    /// The page of the committed frame that includes this byte of the WAL.
    pub(super) fn at(&self, offset: u64) -> Option<Page> {
        let frame = offset.checked_sub(HEADER_BYTES as u64)? / (FRAME_HEADER_BYTES + self.page_bytes) as u64;
        self.pages.get(usize::try_from(frame).ok()?).copied()
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Chain {
    is_big_endian: bool,
    sums: (u32, u32),
}

impl Chain {
    fn extend(self, bytes: &[u8]) -> Self {
        let (mut first, mut second) = self.sums;
        for pair in bytes.as_chunks().0 {
            let (left, right) = halves(if self.is_big_endian {
                u64::from_be_bytes(*pair)
            } else {
                u64::from_le_bytes(*pair).rotate_left(32)
            });
            first = first.wrapping_add(left).wrapping_add(second);
            second = second.wrapping_add(right).wrapping_add(first);
        }
        Self { sums: (first, second), ..self }
    }

    fn matches(self, stored: u64) -> bool {
        self.sums == halves(stored)
    }
}

fn header(file: &File) -> io::Result<(u64, Chain)> {
    let mut bytes = [0; HEADER_BYTES];
    let is_whole = fill(file, &mut bytes, 0)?;
    let chain = Chain { is_big_endian: bytes[3] & 1 == 1, sums: (0, 0) }.extend(&bytes[..24]);
    Ok((if is_whole && chain.matches(long(&bytes, 24)) { long(&bytes, 16) } else { 0 }, chain))
}

/// Returns `false` if the file ends first.
fn fill(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match read_at(file, buffer, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

fn long(header: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(*header[at..].first_chunk().expect("the field is inside the header"))
}

const fn halves(long: u64) -> (u32, u32) {
    ((long >> 32) as u32, long as u32)
}
