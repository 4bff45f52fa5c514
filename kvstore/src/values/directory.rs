//! The entries of a data directory that belong to values on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use kvstore_blobs::Engine;
use paxos::directory;

/// A damaged store. It is kept until the repair is complete, because no other node may have the data.
pub(crate) const DAMAGED: &str = "values.damaged";
/// An empty file that makes the next start repair the store.
const REPAIR: &str = "values.repair";
/// A store that is temporary or half deleted. Every start removes it.
const SCRATCH: &str = "values.tmp";

/// Names and moves the stores in one data directory. The caller holds that directory's lock.
#[derive(Clone, Debug)]
pub(crate) struct ValueDirectory(PathBuf);

impl ValueDirectory {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.to_owned())
    }

    pub(crate) fn store(&self, engine: Engine) -> PathBuf {
        self.0.join(format!("values-{engine}"))
    }

    pub(crate) fn scratch(&self) -> PathBuf {
        self.0.join(SCRATCH)
    }

    /// The engine of the existing store. There is at most one.
    pub(crate) fn engine(&self) -> Option<Engine> {
        Engine::ALL.iter().copied().find(|engine| self.store(*engine).is_dir())
    }

    /// The store that an unfinished repair has set aside.
    pub(crate) fn damaged(&self) -> Option<PathBuf> {
        Some(self.0.join(DAMAGED)).filter(|path| path.exists())
    }

    pub(crate) fn request_repair(&self) -> io::Result<()> {
        directory::private().write(true).create(true).truncate(true).open(self.0.join(REPAIR))?;
        directory::sync(&self.0)
    }

    pub(crate) fn needs_repair(&self) -> bool {
        self.0.join(REPAIR).exists()
    }

    /// Moves a closed store away, so that the node starts with an empty one.
    pub(crate) fn set_aside(&self, engine: Engine) -> io::Result<()> {
        if self.damaged().is_some() {
            // The earlier repair is unfinished, so the older store is the more complete one.
            self.remove(&self.store(engine))?;
        } else {
            fs::rename(self.store(engine), self.0.join(DAMAGED))?;
            directory::sync(&self.0)?;
        }
        ignore_missing(fs::remove_file(self.0.join(REPAIR)))
    }

    /// Deletes a closed store. The rename comes first, so that a crash cannot leave part of it in place.
    pub(crate) fn remove(&self, store: &Path) -> io::Result<()> {
        self.remove_scratch()?;
        fs::rename(store, self.scratch())?;
        directory::sync(&self.0)?;
        self.remove_scratch()
    }

    pub(crate) fn remove_scratch(&self) -> io::Result<()> {
        ignore_missing(fs::remove_dir_all(self.scratch()))
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_repair_keeps_the_store_that_the_first_set_aside() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = ValueDirectory::new(data_dir.path());
        for contents in ["complete", "partial"] {
            fs::create_dir(directory.store(Engine::Redb)).unwrap();
            fs::write(directory.store(Engine::Redb).join("file"), contents).unwrap();
            directory.request_repair().unwrap();
            assert_eq!((directory.engine(), directory.needs_repair()), (Some(Engine::Redb), true));
            directory.set_aside(Engine::Redb).unwrap();
            assert_eq!((directory.engine(), directory.needs_repair()), (None, false));
        }
        assert_eq!(fs::read_to_string(directory.damaged().unwrap().join("file")).unwrap(), "complete");
        assert_eq!(fs::read_dir(data_dir.path()).unwrap().count(), 1);
    }
}
