//! Block-aligned files, written with direct I/O where possible.
//!
//! A log is written once and rarely read, and copying it into newly allocated pages of the page cache takes
//! more CPU time than the rest of a commit. Whole blocks are therefore written from aligned memory straight
//! to the disk (`O_DIRECT`). Unaligned writes, and filesystems without direct I/O, use the page cache. The
//! kernel keeps the two paths coherent. On either path, a write is durable only after a sync.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

use crate::log::files;

/// Frames and direct writes start at multiples of this size, so a torn frame cannot damage another frame.
pub(super) const BLOCK_BYTES: usize = 4_096;

/// Rounds down to a block boundary, because a truncated file may end inside a block.
pub(super) fn whole_blocks(bytes: u64) -> u64 {
    bytes - bytes % BLOCK_BYTES as u64
}

/// A file with a second descriptor for direct I/O.
#[derive(Debug)]
pub(super) struct BlockFile {
    file: File,
    /// `None` if the filesystem has rejected direct I/O, or after `finish`.
    direct: Option<File>,
}

impl BlockFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = paxos::internal::directory::with_descriptors(|| {
            OpenOptions::new().read(true).write(true).open(path)
        })?;
        let direct = paxos::internal::directory::with_descriptors(|| open_direct(path)).ok();
        Ok(Self { file, direct })
    }

    /// Closes the direct I/O descriptor of a file that will not be written again.
    pub(super) fn finish(&mut self) {
        self.direct = None;
    }

    /// Whether aligned writes bypass the page cache.
    pub(super) const fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    pub(super) fn read_exact_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        files::read_exact_at(&self.file, buffer, at)
    }

    /// Writes all of `bytes`, usually in one system call.
    pub(super) fn write_all_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        if let Some(direct) = self.direct.as_ref().filter(|_| is_aligned(bytes, at)) {
            match files::write_all_at(direct, bytes, at) {
                // Some filesystems accept `O_DIRECT` on open but reject the write.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.direct = None,
                written => return written,
            }
        }
        files::write_all_at(&self.file, bytes, at)
    }

    /// Syncs the data and the metadata needed to read it.
    pub(super) fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Like [`sync_data`](Self::sync_data), but syncs all metadata.
    pub(super) fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

fn is_aligned(bytes: &[u8], at: u64) -> bool {
    bytes.as_ptr().addr().is_multiple_of(BLOCK_BYTES)
        && bytes.len().is_multiple_of(BLOCK_BYTES)
        && at.is_multiple_of(BLOCK_BYTES as u64)
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;

    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    OpenOptions::new().write(true).custom_flags(flags).open(path)
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A reusable, block-aligned buffer.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// Replaced instead of grown, because reallocation could break the alignment.
    memory: Vec<u8>,
    begin: usize,
    bytes: usize,
}

impl Blocks {
    /// Resizes the buffer to `bytes` and fills it with zeros.
    pub(super) fn zeroed(&mut self, bytes: usize) -> &mut [u8] {
        let sized = self.sized(bytes);
        sized.fill(0);
        sized
    }

    /// Resizes the buffer to `bytes`. The contents are unspecified.
    pub(super) fn sized(&mut self, bytes: usize) -> &mut [u8] {
        if self.memory.len() < self.begin + bytes {
            self.memory = vec![0; (bytes + BLOCK_BYTES).next_power_of_two()];
            // If the memory cannot be aligned, writes fall back to the page cache.
            let begin = self.memory.as_ptr().align_offset(BLOCK_BYTES);
            self.begin = if begin < BLOCK_BYTES { begin } else { 0 };
        }
        self.bytes = bytes;
        &mut self.memory[self.begin..self.begin + bytes]
    }

    pub(super) fn truncate(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.memory[self.begin..self.begin + self.bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_any_size_are_aligned_and_zero() {
        let mut blocks = Blocks::default();
        for count in [1, 3, 2, 700, 1, 513] {
            let bytes = count * BLOCK_BYTES;
            blocks.zeroed(bytes).fill(7);
            assert!(is_aligned(blocks.as_slice(), 0));
            assert!(blocks.zeroed(bytes).iter().all(|byte| *byte == 0));
            blocks.truncate(bytes - 1);
            assert_eq!(blocks.as_slice().len(), bytes - 1);
            assert!(!is_aligned(blocks.as_slice(), 0));
        }
    }

    #[test]
    fn direct_and_buffered_writes_are_both_readable() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("file");
        let mut file = File::create(&path).and_then(|_| BlockFile::open(&path)).expect("a new file");
        let mut blocks = Blocks::default();
        blocks.zeroed(3 * BLOCK_BYTES).fill(1);
        file.write_all_at(blocks.as_slice(), 0).expect("aligned");
        let mut file = BlockFile::open(&path).expect("the file");
        file.write_all_at(&[2; 10], BLOCK_BYTES as u64).expect("not aligned");
        blocks.zeroed(BLOCK_BYTES).fill(3);
        file.write_all_at(blocks.as_slice(), 2 * BLOCK_BYTES as u64).expect("aligned");
        file.sync_data().expect("a healthy disk");
        let mut read = vec![0; 3 * BLOCK_BYTES];
        file.read_exact_at(&mut read, 0).expect("three blocks");
        let expected = [vec![1; BLOCK_BYTES], vec![2; 10], vec![1; BLOCK_BYTES - 10], vec![3; BLOCK_BYTES]];
        assert_eq!(read, expected.concat());
    }
}
