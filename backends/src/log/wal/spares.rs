//! Spare files for future segments, either zero-filled in the background or recycled from released segments.
//!
//! Overwriting blocks that were written before changes no filesystem metadata, so a sync is a single disk
//! flush. This is why files are zero-filled in advance and reused. A commit does not wait for the zeros: it
//! takes the file as it is, with the rest of its blocks allocated but unwritten.
//!
//! Spares are only an optimization. When space is scarce, files are smaller and unneeded ones are deleted.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use paxos::{internal::directory, storage::StorageError};

use super::{
    blocks::{BlockFile, Blocks, whole_blocks},
    disk::{Disk, failed},
};
use crate::log::durable::require;

pub(super) const PREFIX: &str = "spare-";
/// The maximum number of spare files kept. With the default settings, a snapshot releases four segments at
/// once, and the log needs all of them again before the next snapshot.
const MAX_READY: usize = 6;
/// Limits both the size of a new file and the total size of all spares to `1 / MAX_DISK_FRACTION` of the free
/// space. One file of the minimum size is always allowed.
const MAX_DISK_FRACTION: u64 = 4;
/// Files are filled in chunks of this size, with pauses in between, so that concurrent commits are not
/// delayed for long.
const STEP_BYTES: usize = 128 << 10;
/// Keeps the page cache from buffering a whole file and writing it in one burst.
const MAX_UNSYNCED_BYTES: u64 = 4 << 20;

/// A file that is not in use as a segment.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

/// A file that a thread is filling with zeros.
#[derive(Debug)]
struct Preparing {
    thread: JoinHandle<Result<Spare, StorageError>>,
    /// Asks the thread to finish as soon as the file is usable.
    is_urgent: Arc<AtomicBool>,
    bytes: u64,
}

/// The pool of spare files: at most [`MAX_READY`], plus one that is being prepared.
#[derive(Debug)]
pub(super) struct Spares {
    directory: PathBuf,
    ready: Vec<Spare>,
    preparing: Option<Preparing>,
    /// The next file's number.
    next: u64,
}

impl Spares {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, ready: Vec::new(), preparing: None, next: 1 }
    }

    /// Adopts a spare file left by an earlier incarnation.
    pub(super) fn found(
        &mut self,
        disk: &mut Disk,
        number: u64,
        bytes: u64,
        wanted: u64,
    ) -> Result<(), StorageError> {
        self.next = self.next.max(number.saturating_add(1));
        let path = self.path(number);
        self.keep(disk, Spare { path, bytes }, wanted)
    }

    /// Adopts the file of a released segment.
    pub(super) fn recycle(
        &mut self,
        disk: &mut Disk,
        path: &Path,
        bytes: u64,
        wanted: u64,
    ) -> Result<(), StorageError> {
        let spare = Spare { path: self.next_path(), bytes };
        // Rename even if the file will be deleted: a segment must disappear atomically, and deleting a large
        // file takes several steps.
        disk.rename(path, &spare.path)?;
        self.keep(disk, spare, wanted)
    }

    /// Ensures that there is a spare file for a frame of `frame` bytes. The file normally has `wanted` bytes
    /// and holds many frames, but when space is scarce it may hold only this frame.
    pub(super) fn provide(&mut self, disk: &mut Disk, frame: u64, wanted: u64) -> Result<(), StorageError> {
        // A segment's first frame repeats all group records, so leave space for further frames after it.
        let enough = 2 * frame;
        if self.find(enough).is_none() {
            self.join_preparing();
        }
        if self.find(enough).is_some() {
            return Ok(());
        }
        match self.make(wanted.max(enough), enough) {
            Err(StorageError::Full { .. }) if self.find(frame).is_some() => return Ok(()),
            Err(StorageError::Full { .. }) => {}
            made => return made,
        }
        // The existing spares are too small, and deleting them is the only way to free space.
        for spare in std::mem::take(&mut self.ready) {
            disk.remove(&spare.path)?;
        }
        self.make(enough, frame)
    }

    /// Takes a file for a frame of `frame` bytes, preferring one with space for further frames.
    pub(super) fn take(&mut self, disk: &mut Disk, frame: u64, wanted: u64) -> Result<Spare, StorageError> {
        self.provide(disk, frame, wanted)?;
        let found = self.find(2 * frame).or_else(|| self.find(frame));
        let taken = self.ready.swap_remove(found.expect("ensured by `provide`"));
        // A file that the log has outgrown would keep the next one from being prepared, and then restart the growth.
        for outgrown in self.ready.extract_if(.., |spare| spare.bytes < taken.bytes.min(wanted)) {
            disk.remove(&outgrown.path)?;
        }
        Ok(taken)
    }

    /// The total size of the files.
    pub(super) fn bytes(&self) -> u64 {
        let preparing = self.preparing.iter().map(|preparing| preparing.bytes);
        self.ready.iter().map(|spare| spare.bytes).chain(preparing).sum()
    }

    /// Deletes one file, or truncates the only one to at most `bytes`.
    pub(super) fn shrink(&mut self, disk: &mut Disk, bytes: u64) -> Result<(), StorageError> {
        self.join_preparing();
        if let [only] = &mut self.ready[..] {
            only.bytes = only.bytes.min(bytes);
            return disk.truncate(&only.path, only.bytes);
        }
        self.ready.pop().map_or(Ok(()), |spare| disk.remove(&spare.path))
    }

    fn find(&self, bytes: u64) -> Option<usize> {
        self.ready.iter().position(|spare| spare.bytes >= bytes)
    }

    fn join_preparing(&mut self) {
        let Some(Preparing { thread, is_urgent, .. }) = self.preparing.take() else {
            return;
        };
        is_urgent.store(true, Ordering::Relaxed);
        thread.thread().unpark();
        match thread.join() {
            Ok(Ok(spare)) => self.ready.push(spare),
            // Retried when the file is needed.
            Ok(Err(error)) => tracing::debug!(%error, "no segment could be preallocated"),
            Err(_) => tracing::error!("the preallocation thread panicked"),
        }
    }

    /// Creates a file of `most` bytes synchronously. If the disk is too full, halves the size repeatedly,
    /// down to `least`.
    fn make(&mut self, most: u64, least: u64) -> Result<(), StorageError> {
        let is_urgent = AtomicBool::new(true);
        let mut bytes = most;
        let made = loop {
            let path = self.next_path();
            // Check first: a file that cannot be completed would temporarily take space that others need.
            let made = require(&self.directory, bytes).and_then(|()| prepare(path, bytes, &is_urgent));
            if bytes == least || !matches!(made, Err(StorageError::Full { .. })) {
                break made;
            }
            bytes = whole_blocks(bytes / 2).max(least);
        };
        self.ready.push(made?);
        Ok(())
    }

    /// The size for the next file: `wanted`, limited to a fraction of the free space, but at least `least`.
    pub(super) fn affordable(&self, wanted: u64, least: u64) -> u64 {
        let most = self.largest_part();
        let mut bytes = wanted;
        while bytes > least && bytes > most {
            bytes = whole_blocks(bytes / 2).max(least);
        }
        bytes
    }

    fn largest_part(&self) -> u64 {
        directory::disk_space(&self.directory).map_or(u64::MAX, |space| space.free / MAX_DISK_FRACTION)
    }

    /// Starts preparing a file of `bytes` in the background, unless a spare is ready or being prepared.
    pub(super) fn prepare(&mut self, bytes: u64) {
        if self.preparing.is_some() || !self.ready.is_empty() {
            return;
        }
        let path = self.next_path();
        let is_urgent = Arc::<AtomicBool>::default();
        let signal = Arc::clone(&is_urgent);
        match thread::Builder::new().name("wal-prepare".into()).spawn(move || prepare(path, bytes, &signal)) {
            Ok(thread) => self.preparing = Some(Preparing { thread, is_urgent, bytes }),
            Err(error) => {
                tracing::warn!(%error, "cannot start the preallocation thread; creating segments on demand");
            }
        }
    }

    fn keep(&mut self, disk: &mut Disk, spare: Spare, wanted: u64) -> Result<(), StorageError> {
        // The first spare is kept however little space is free, so that the log can continue on a full disk.
        let kept: u64 = self.ready.iter().map(|ready| ready.bytes).sum();
        let is_over_budget = || kept > 0 && kept + spare.bytes > self.largest_part();
        if spare.bytes < wanted || self.ready.len() >= MAX_READY || is_over_budget() {
            return disk.remove(&spare.path);
        }
        self.ready.push(spare);
        Ok(())
    }

    fn next_path(&mut self) -> PathBuf {
        let path = self.path(self.next);
        self.next += 1;
        path
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{number:016x}"))
    }
}

impl Drop for Spares {
    /// Joins the background thread, so that it cannot touch the files after another store has opened them.
    fn drop(&mut self) {
        self.join_preparing();
    }
}

/// Creates a file that reads as zeros and, if possible, owns its disk space, and syncs it. An incomplete file is deleted.
fn prepare(path: PathBuf, bytes: u64, is_urgent: &AtomicBool) -> Result<Spare, StorageError> {
    match fill(&path, bytes, is_urgent) {
        Ok(()) => Ok(Spare { path, bytes }),
        Err(error) => {
            drop(fs::remove_file(&path));
            Err(failed("preparing", &path, error))
        }
    }
}

fn fill(path: &Path, bytes: u64, is_urgent: &AtomicBool) -> io::Result<()> {
    match directory::occupy(path, bytes) {
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            return Err(error);
        }
        // On such a file system, the store checks the free space before each commit.
        Err(_) => {
            directory::with_descriptors(|| directory::private().write(true).create_new(true).open(path))?
                .set_len(bytes)?;
        }
        Ok(()) => {}
    }
    let mut file = BlockFile::open(path)?;
    let mut zeros = Blocks::default();
    zeros.zeroed(STEP_BYTES);
    let mut filled = 0;
    while filled < bytes && !is_urgent.load(Ordering::Relaxed) {
        zeros.truncate(usize::try_from(bytes - filled).unwrap_or(STEP_BYTES));
        let began = Instant::now();
        file.write_all_at(zeros.as_slice(), filled)?;
        filled += zeros.as_slice().len() as u64;
        if !file.is_direct() && filled.is_multiple_of(MAX_UNSYNCED_BYTES) {
            file.sync_all()?;
        }
        thread::park_timeout(began.elapsed());
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_does_not_wait_for_a_new_file_while_an_old_one_is_ready() {
        let mut spares = Spares::new(PathBuf::new());
        let spare = |name: &str| Spare { path: name.into(), bytes: 1 << 20 };
        spares.ready.push(spare("old"));
        let thread = thread::spawn(move || Ok(spare("new")));
        spares.preparing = Some(Preparing { thread, is_urgent: Arc::default(), bytes: 1 << 20 });
        let mut disk = Disk::failing_at(0);
        assert_eq!(spares.take(&mut disk, 4_096, 1 << 20).expect("a file").path, Path::new("old"));
        assert!(spares.preparing.is_some());
        assert_eq!(spares.take(&mut disk, 4_096, 1 << 20).expect("a file").path, Path::new("new"));
    }

    #[test]
    fn a_file_that_was_too_small_for_a_commit_is_not_used_later() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut spares = Spares::new(directory.path().to_owned());
        let mut disk = Disk::failing_at(u64::MAX);
        spares.prepare(64 << 10);
        assert_eq!(spares.take(&mut disk, 128 << 10, 64 << 10).expect("a file").bytes, 256 << 10);
        spares.prepare(512 << 10);
        assert_eq!(spares.take(&mut disk, 128 << 10, 512 << 10).expect("a file").bytes, 512 << 10);
        assert_eq!(spares.take(&mut disk, 4_096, 1 << 20).expect("a file").bytes, 1 << 20);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_for_a_waiting_commit_is_allocated_but_not_written() {
        use std::os::unix::fs::MetadataExt as _;

        let written = || {
            let counters = fs::read_to_string("/proc/thread-self/io").expect("I/O accounting");
            counters.lines().find(|line| line.starts_with("wchar")).expect("a byte count").to_owned()
        };
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut spares = Spares::new(directory.path().to_owned());
        let before = written();
        let spare = spares.take(&mut Disk::failing_at(u64::MAX), 4_096, 1 << 20).expect("a file");
        assert_eq!(written(), before);
        assert!(fs::metadata(&spare.path).expect("the file").blocks() * 512 >= 1 << 20);
        assert!(fs::read(&spare.path).expect("the file") == vec![0; 1 << 20]);
    }
}
