//! What survives the end of a process.
//!
//! The log, the snapshots and the blobs are in memory. The manifest and the directories of the value store are
//! real, so that the node's own code moves and deletes them; each directory has a file that names its blobs.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use kvstore_blobs::MemoryBlobs;
use paxos::{Incarnation, MemorySnapshots, internal::directory::DiskSpace};
use paxos_backends::MemoryDisk;
use tempfile::TempDir;

use crate::{simulation::lock::lock, values::ValueDirectory};

const TOTAL_BYTES: u64 = 1 << 30;
const BLOBS_FILE: &str = "simulated";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::simulation) enum Space {
    #[default]
    Ample,
    /// Below the node's reserve, but writes succeed.
    Low,
    Full,
}

#[derive(Debug)]
pub(in crate::simulation) struct Disk {
    directory: TempDir,
    pub(super) log: MemoryDisk,
    pub(super) snapshots: MemorySnapshots,
    /// Every value store that was ever created.
    blobs: Mutex<Vec<MemoryBlobs>>,
    pub(super) incarnation: Mutex<Incarnation>,
    space: Mutex<Space>,
}

impl Disk {
    pub(in crate::simulation) fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            log: MemoryDisk::default(),
            snapshots: MemorySnapshots::new(),
            blobs: Mutex::default(),
            incarnation: Mutex::default(),
            space: Mutex::default(),
        }
    }

    /// An empty disk for the same node. Incarnations keep rising, as they do unless the clock is behind that of
    /// an earlier start: the node would then halt.
    pub(in crate::simulation) fn replacement(&self) -> Self {
        Self { incarnation: Mutex::new(*lock(&self.incarnation)), ..Self::new() }
    }

    pub(in crate::simulation) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(in crate::simulation) fn set_space(&self, space: Space) {
        *lock(&self.space) = space;
    }

    pub(super) fn is_full(&self) -> bool {
        *lock(&self.space) == Space::Full
    }

    pub(super) fn space(&self) -> DiskSpace {
        let free = match *lock(&self.space) {
            Space::Ample => TOTAL_BYTES / 2,
            Space::Low => 1 << 20,
            Space::Full => 0,
        };
        DiskSpace { free, total: TOTAL_BYTES }
    }

    /// Loses some of the writes that were not synced.
    pub(in crate::simulation) fn lose_power(&self) {
        self.log.crash(fastrand::usize(..=self.log.unsynced_batches()));
        lock(&self.blobs).iter().for_each(MemoryBlobs::crash);
    }

    /// The blobs of the store in `directory`, which is created if necessary.
    pub(super) fn open_blobs(&self, directory: &Path) -> io::Result<MemoryBlobs> {
        let mut all = lock(&self.blobs);
        let file = directory.join(BLOBS_FILE);
        if !file.exists() {
            fs::create_dir_all(directory)?;
            fs::write(&file, all.len().to_string())?;
            all.push(MemoryBlobs::new());
        }
        Ok(all[fs::read_to_string(file)?.parse::<usize>().map_err(io::Error::other)?].clone())
    }

    /// The directory of the value store that is in use, if there is one.
    pub(in crate::simulation) fn value_store(&self) -> Option<PathBuf> {
        let directory = ValueDirectory::new(self.path());
        directory
            .engine(paxos::plugins::Plugins::default())
            .expect("the engine is built in")
            .map(|engine| directory.store(engine))
    }

    pub(in crate::simulation) fn blobs(&self) -> Option<MemoryBlobs> {
        self.open_blobs(&self.value_store()?).ok()
    }
}
