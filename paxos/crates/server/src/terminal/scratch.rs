//! Temporary files that must not outlive an interrupted process.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use paxos::internal::SmallSet;
use tempfile::TempDir;

static PATHS: Mutex<SmallSet<PathBuf>> = Mutex::new(SmallSet::new());

fn paths() -> MutexGuard<'static, SmallSet<PathBuf>> {
    PATHS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// While it exists, [`remove_all`] removes a path that `tempfile` has created.
#[derive(Debug)]
pub(super) struct Registration(PathBuf);

impl Registration {
    pub(super) fn of(path: &Path) -> Self {
        paths().insert(path.into());
        Self(path.into())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        paths().remove(&self.0);
    }
}

/// For a process that exits without running destructors.
pub(super) fn remove_all() {
    for path in paths().iter() {
        let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
    }
}

/// A temporary directory.
pub(crate) struct Scratch {
    directory: TempDir,
    _registration: Registration,
}

impl Scratch {
    pub(crate) fn create(parent: &Path) -> io::Result<Self> {
        let directory = tempfile::tempdir_in(parent)?;
        Ok(Self { _registration: Registration::of(directory.path()), directory })
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}
