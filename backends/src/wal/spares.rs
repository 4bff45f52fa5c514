//! Files for the segments to come: filled with zeros in the background, or taken over from segments that are done with.
//!
//! A write into blocks that the filesystem has written before changes none of its own records, so a sync is one flush
//! of the disk. That is why files are filled with zeros in advance and used again.
//!
//! All this is for speed. Where room is scarce files are small, and those that nobody waits for are given back.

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

use paxos::{directory, storage::StorageError};

use super::{
    blocks::{BlockFile, Blocks, whole_blocks},
    disk::{Disk, failed},
};
use crate::durable::require;

pub(super) const PREFIX: &str = "spare-";
/// How many files that are done with are kept: with the default settings a snapshot lets go of four at once, and the log
/// needs them all again before the next one.
const MAX_READY: usize = 6;
/// Neither a new file nor all that are kept take more than this part of what is free, but for one of the smallest.
const MAX_PART: u64 = 4;
/// Files are filled in steps of this many bytes, with pauses between them, so that commits beside it are not held up for
/// long.
const STEP_BYTES: usize = 128 << 10;

/// A file without a segment.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

/// What the thread that prepares files is told.
#[derive(Debug, Default)]
struct Orders {
    /// Somebody waits for the file.
    hurry: AtomicBool,
    /// The store is closed.
    stop: AtomicBool,
}

/// The files without a segment: at most [`MAX_READY`], and one that is being prepared.
#[derive(Debug)]
pub(super) struct Spares {
    directory: PathBuf,
    ready: Vec<Spare>,
    preparing: Option<JoinHandle<Result<Spare, StorageError>>>,
    orders: Arc<Orders>,
    /// The next file's number.
    next: u64,
}

impl Spares {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, ready: Vec::new(), preparing: None, orders: Arc::default(), next: 1 }
    }

    /// Takes over a file that an earlier life prepared.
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

    /// Takes over the file of a segment that is done with.
    pub(super) fn recycle(
        &mut self,
        disk: &mut Disk,
        path: &Path,
        bytes: u64,
        wanted: u64,
    ) -> Result<(), StorageError> {
        let spare = Spare { path: self.next_path(), bytes };
        // Renamed in any case: a segment disappears at once, a large file in steps.
        disk.rename(path, &spare.path)?;
        self.keep(disk, spare, wanted)
    }

    /// Sees to it that there is a file for a frame of so many bytes: as a rule one of `wanted` bytes, in which many find
    /// room; where that is scarce one that has just enough for this one.
    pub(super) fn provide(&mut self, disk: &mut Disk, frame: u64, wanted: u64) -> Result<(), StorageError> {
        // A segment should not be for the records of groups alone.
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
        // They are too small, and all that can be given back.
        for spare in std::mem::take(&mut self.ready) {
            disk.remove(&spare.path)?;
        }
        self.make(enough, frame)
    }

    /// Takes a file for a frame of so many bytes; one with room for more if there is one.
    pub(super) fn take(&mut self, disk: &mut Disk, frame: u64, wanted: u64) -> Result<Spare, StorageError> {
        self.provide(disk, frame, wanted)?;
        let found = self.find(2 * frame).or_else(|| self.find(frame));
        Ok(self.ready.swap_remove(found.expect("`provide` has seen to it")))
    }

    fn find(&self, bytes: u64) -> Option<usize> {
        self.ready.iter().position(|spare| spare.bytes >= bytes)
    }

    fn join_preparing(&mut self) {
        let Some(preparing) = self.preparing.take() else {
            return;
        };
        self.orders.hurry.store(true, Ordering::Relaxed);
        let prepared = preparing.join();
        self.orders.hurry.store(false, Ordering::Relaxed);
        match prepared {
            Ok(Ok(spare)) => self.ready.push(spare),
            // Tried again if it is needed.
            Ok(Err(error)) => tracing::debug!(%error, "no file could be prepared"),
            Err(_) => tracing::error!("the thread that prepares files panicked"),
        }
    }

    /// Makes a file now, of `most` bytes, or of half of them and so on down to `least` if the disk has no more.
    fn make(&mut self, most: u64, least: u64) -> Result<(), StorageError> {
        self.orders.hurry.store(true, Ordering::Relaxed);
        let mut bytes = most;
        let made = loop {
            let path = self.next_path();
            // Nothing is written that cannot be completed: others need the room meanwhile.
            let made = require(&self.directory, bytes).and_then(|()| prepare(path, bytes, &self.orders));
            if bytes == least || !matches!(made, Err(StorageError::Full { .. })) {
                break made;
            }
            bytes = whole_blocks(bytes / 2).max(least);
        };
        self.orders.hurry.store(false, Ordering::Relaxed);
        self.ready.push(made?);
        Ok(())
    }

    /// How large the next file should be: as wanted, but a small part of what is free; never smaller than `least`.
    pub(super) fn affordable(&self, wanted: u64, least: u64) -> u64 {
        let most = self.largest_part();
        let mut bytes = wanted;
        while bytes > least && bytes > most {
            bytes = whole_blocks(bytes / 2).max(least);
        }
        bytes
    }

    fn largest_part(&self) -> u64 {
        directory::room(&self.directory).map_or(u64::MAX, |room| room.free / MAX_PART)
    }

    /// Has a file of this size prepared in the background, unless there is one.
    pub(super) fn prepare(&mut self, bytes: u64) {
        if self.preparing.is_some() || !self.ready.is_empty() {
            return;
        }
        let path = self.next_path();
        let orders = Arc::clone(&self.orders);
        let spawned =
            thread::Builder::new().name("wal-prepare".into()).spawn(move || prepare(path, bytes, &orders));
        match spawned {
            Ok(preparing) => self.preparing = Some(preparing),
            Err(error) => tracing::warn!(%error, "no thread to prepare files; they are made when needed"),
        }
    }

    fn keep(&mut self, disk: &mut Disk, spare: Spare, wanted: u64) -> Result<(), StorageError> {
        // One is kept in any case: the log goes on in it when the disk is full.
        let kept: u64 = self.ready.iter().map(|ready| ready.bytes).sum();
        let is_dear = || kept > 0 && kept + spare.bytes > self.largest_part();
        if spare.bytes < wanted || self.ready.len() >= MAX_READY || is_dear() {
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
    /// Waits for the thread, which must not touch files that somebody else may open next.
    fn drop(&mut self) {
        self.orders.stop.store(true, Ordering::Relaxed);
        if let Some(preparing) = self.preparing.take() {
            drop(preparing.join());
        }
    }
}

/// Writes a file of zeros and syncs it. One that could not be completed is deleted: it would take the space that others
/// may need.
fn prepare(path: PathBuf, bytes: u64, orders: &Orders) -> Result<Spare, StorageError> {
    match fill(&path, bytes, orders) {
        Ok(()) => Ok(Spare { path, bytes }),
        Err(error) => {
            drop(fs::remove_file(&path));
            Err(failed("preparing", &path, error))
        }
    }
}

fn fill(path: &Path, bytes: u64, orders: &Orders) -> io::Result<()> {
    let mut file = BlockFile::create(path)?;
    let mut zeros = Blocks::default();
    zeros.zeroed(STEP_BYTES);
    let mut filled = 0;
    while filled < bytes {
        if orders.stop.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the store is closed"));
        }
        zeros.truncate(usize::try_from(bytes - filled).unwrap_or(STEP_BYTES));
        let began = Instant::now();
        file.write_all_at(zeros.as_slice(), filled)?;
        if !file.is_direct() {
            // Or the page cache would hold it all back, and then write it at once.
            file.sync_all()?;
        }
        filled += zeros.as_slice().len() as u64;
        if !orders.hurry.load(Ordering::Relaxed) {
            thread::sleep(began.elapsed());
        }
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
        spares.preparing = Some(thread::spawn(move || Ok(spare("new"))));
        let mut disk = Disk::failing_at(0);
        assert_eq!(spares.take(&mut disk, 4_096, 1 << 20).expect("a file").path, Path::new("old"));
        assert!(spares.preparing.is_some());
        assert_eq!(spares.take(&mut disk, 4_096, 1 << 20).expect("a file").path, Path::new("new"));
    }
}
