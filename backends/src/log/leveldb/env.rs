//! The directory as `rusty-leveldb` sees it. Logs and tables are real files. The manifest is a private one in
//! memory, and nothing is ever deleted.

use std::{
    io::{self, Cursor, Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rusty_leveldb::{
    Result,
    env::{Env, FileLock, Logger, RandomAccess},
};

use super::files::Files;

/// A file in memory.
#[derive(Clone, Default)]
pub(super) struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Buffer {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct HeadEnv {
    pub(super) files: Arc<Files>,
    /// The logs to recover.
    pub(super) logs: Vec<String>,
    pub(super) manifest: Buffer,
}

pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub(super) fn unsupported<T>() -> Result<T> {
    Err(io::Error::from(io::ErrorKind::Unsupported).into())
}

impl Env for HeadEnv {
    fn open_sequential_file(&self, path: &Path) -> Result<Box<dyn Read>> {
        Ok(Box::new(Cursor::new(match name_of(path) {
            "CURRENT" => b"MANIFEST\n".to_vec(),
            "MANIFEST" => std::mem::take(&mut *self.manifest.lock()),
            log => self.files.read(log).map_err(io::Error::other)?,
        })))
    }

    fn open_random_access_file(&self, path: &Path) -> Result<Box<dyn RandomAccess>> {
        Ok(Box::new(self.files.open(name_of(path)).map_err(io::Error::other)?))
    }

    fn open_writable_file(&self, path: &Path) -> Result<Box<dyn Write>> {
        Ok(match name_of(path).split_once('.') {
            None => Box::new(self.manifest.clone()),
            // The next `CURRENT`.
            Some((_, "dbtmp")) => Box::new(io::sink()),
            Some(_) => Box::new(self.files.create(name_of(path)).map_err(io::Error::other)?),
        })
    }

    fn open_appendable_file(&self, _: &Path) -> Result<Box<dyn Write>> {
        unsupported()
    }

    fn exists(&self, _: &Path) -> Result<bool> {
        unsupported()
    }

    fn children(&self, _: &Path) -> Result<Vec<PathBuf>> {
        Ok(self.logs.iter().map(PathBuf::from).collect())
    }

    fn size_of(&self, path: &Path) -> Result<usize> {
        let bytes = self.files.size(name_of(path)).map_err(io::Error::other)?;
        Ok(usize::try_from(bytes).map_err(io::Error::other)?)
    }

    fn delete(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    fn mkdir(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    fn rmdir(&self, _: &Path) -> Result<()> {
        unsupported()
    }

    fn rename(&self, _: &Path, _: &Path) -> Result<()> {
        Ok(())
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
