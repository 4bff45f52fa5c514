//! File system operations with fault injection, so that tests can fail any step.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Seek, Write},
    path::Path,
    thread,
    time::Instant,
};

use crate::support::directory;

/// A file is synced each time it grows by this much. Log syncs wait for other flushes on the same disk, so a
/// single sync at the end would stall them for the whole snapshot.
pub(super) const SYNC_BYTES: u64 = 2 << 20;
/// Likewise, a large file is freed in steps of this size.
pub(super) const FREE_BYTES: u64 = 8 << 20;

/// An operation that changes the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    CreateDirectory,
    Create,
    Write,
    Sync,
    Rename,
    SyncDirectory,
    Remove,
}

type Faults = dyn Fn(Step) -> io::Result<()> + Send + Sync;

#[derive(Default)]
pub(super) struct Disk {
    /// Called before each step; `None` in production.
    pub(super) faults: Option<std::boxed::Box<Faults>>,
}

/// Opens a file for reading, and keeps [`Disk::remove_gradually`] from truncating it.
pub(super) fn open_shared(path: &Path) -> io::Result<File> {
    let file = directory::with_descriptors(|| File::open(path))?;
    // If a removal has come first, the file is already unlinked.
    let _ = file.try_lock_shared();
    if is_unlinked(&file.metadata()?) { Err(io::ErrorKind::NotFound.into()) } else { Ok(file) }
}

#[cfg(unix)]
fn is_unlinked(metadata: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) == 0
}

#[cfg(not(unix))]
const fn is_unlinked(_: &fs::Metadata) -> bool {
    false
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    fn before(&self, step: Step) -> io::Result<()> {
        self.faults.as_ref().map_or(Ok(()), |fails| fails(step))
    }

    /// Durably creates the directory and any missing parents.
    pub(super) fn create_directory(&self, path: &Path) -> io::Result<()> {
        let make = |path: &Path| self.make_directory(path);
        directory::create_by(path, &make, &|path| self.sync_directory(path))
    }

    /// Creates the directory unless it exists, without syncing.
    pub(super) fn make_directory(&self, path: &Path) -> io::Result<()> {
        self.before(Step::CreateDirectory)?;
        match directory::make_private(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Creates or truncates a file.
    pub(super) fn create(&self, path: &Path) -> io::Result<File> {
        self.before(Step::Create)?;
        directory::with_descriptors(|| {
            directory::private().write(true).create(true).truncate(true).open(path)
        })
    }

    pub(super) fn write(&self, file: &mut File, bytes: &[u8]) -> io::Result<()> {
        if let Err(error) = self.before(Step::Write) {
            // Simulate the partial write that a full disk or a crash leaves.
            file.write_all(bytes.get(..bytes.len() / 2).unwrap_or_default())?;
            return Err(error);
        }
        let unsynced = file.stream_position()? % SYNC_BYTES + bytes.len() as u64;
        file.write_all(bytes)?;
        if unsynced >= SYNC_BYTES { self.sync(file) } else { Ok(()) }
    }

    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        self.before(Step::Sync)?;
        file.sync_all()
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.before(Step::Rename)?;
        fs::rename(from, to)
    }

    pub(super) fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.before(Step::SyncDirectory)?;
        directory::sync(path)
    }

    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        self.before(Step::Remove)?;
        fs::remove_file(path)
    }

    /// Like `remove`, but leaves the disk to others for half of the time that freeing the blocks takes. A file
    /// that has another link or a [reader](open_shared) stays whole.
    pub(super) fn remove_gradually(
        &self,
        path: &Path,
        sync_parent: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let file = File::options().write(true).open(path);
        self.remove(path)?;
        let Some(file) = file.ok().filter(|file| file.try_lock().is_ok()) else { return Ok(()) };
        let metadata = file.metadata()?;
        if !is_unlinked(&metadata) || metadata.len() <= FREE_BYTES {
            return Ok(());
        }
        // A crash must not bring back a truncated file.
        sync_parent()?;
        for steps in (0..metadata.len() / FREE_BYTES).rev() {
            let began = Instant::now();
            file.set_len(steps * FREE_BYTES)?;
            self.sync(&file)?;
            thread::sleep(began.elapsed());
        }
        Ok(())
    }

    /// Removes the directory and its contents, if it exists.
    pub(super) fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.before(Step::Remove)?;
        directory::remove(path)
    }
}
