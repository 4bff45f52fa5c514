//! The directory of a state as `rusty-leveldb` sees it. Everything is synced, and nothing changes after the first error.

use std::{
    fs,
    io::{self, Cursor, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use paxos::{StorageError, directory};
use rusty_leveldb::{
    Result,
    env::{Env, FileLock, Logger, RandomAccess},
};

use super::table;
use crate::log::leveldb::{
    env::{name_of, unsupported},
    files::Files,
};

pub(super) struct StateEnv(pub(super) Arc<Files>);

impl Env for StateEnv {
    fn open_sequential_file(&self, path: &Path) -> Result<Box<dyn Read>> {
        if !self.exists(path)? {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        Ok(Box::new(Cursor::new(self.0.read(name_of(path)).map_err(io::Error::other)?)))
    }

    /// A compaction would skip a damaged block, and then delete its table.
    fn open_random_access_file(&self, path: &Path) -> Result<Box<dyn RandomAccess>> {
        let verified = table::verify(path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => self.0.fail(StorageError::Corrupt(error.to_string())),
            _ => self.0.fail(StorageError::io(format!("reading {}", path.display()), error)),
        });
        Ok(Box::new(verified.and_then(|()| self.0.open(name_of(path))).map_err(io::Error::other)?))
    }

    fn open_writable_file(&self, path: &Path) -> Result<Box<dyn Write>> {
        // A crash may have left a file whose number the manifest has not reached.
        if self.exists(path)? {
            self.0.delete(name_of(path)).map_err(io::Error::other)?;
        }
        Ok(Box::new(self.0.create(name_of(path)).map_err(io::Error::other)?))
    }

    fn open_appendable_file(&self, _: &Path) -> Result<Box<dyn Write>> {
        unsupported()
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        Ok(self.0.run("finding", path, || path.try_exists()).map_err(io::Error::other)?)
    }

    fn children(&self, _: &Path) -> Result<Vec<PathBuf>> {
        Ok(self.0.list().map_err(io::Error::other)?.into_iter().map(PathBuf::from).collect())
    }

    /// A compaction would skip an empty table without opening it.
    fn size_of(&self, path: &Path) -> Result<usize> {
        let bytes = self.0.size(name_of(path)).map_err(io::Error::other)?;
        if bytes == 0 {
            self.open_random_access_file(path)?;
        }
        Ok(bytes as usize)
    }

    /// Tables are deleted once no view reads them.
    fn delete(&self, path: &Path) -> Result<()> {
        if path.extension().is_some_and(|it| it == "ldb") {
            return Ok(());
        }
        Ok(self.0.delete(name_of(path)).map_err(io::Error::other)?)
    }

    fn mkdir(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    fn rmdir(&self, _: &Path) -> Result<()> {
        unsupported()
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let rename = || fs::rename(from, to).and_then(|()| directory::sync(&self.0.path));
        Ok(self.0.run("replacing", to, rename).map_err(io::Error::other)?)
    }

    /// Does nothing, because the engine holds the lock.
    fn lock(&self, _: &Path) -> Result<FileLock> {
        Ok(FileLock { id: String::new() })
    }

    fn unlock(&self, _: FileLock) -> Result<()> {
        Ok(())
    }

    fn new_logger(&self, _: &Path) -> Result<Logger> {
        unsupported()
    }

    fn micros(&self) -> u64 {
        0
    }

    fn sleep_for(&self, _: u32) {}
}
