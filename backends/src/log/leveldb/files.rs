//! The database's directory. Its files sync on every flush, and all operations fail after the first error.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use paxos::{StorageError, internal::directory};
use rusty_leveldb::env::RandomAccess;

use crate::log::files::read_exact_at;

const TEMPORARY: &str = "000000.dbtmp";

#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) path: PathBuf,
    /// The first error. A failed sync may have lost data that a later sync would report as durable.
    failure: OnceLock<StorageError>,
    calls: AtomicU64,
    fail_at: u64,
}

impl Files {
    /// Operation number `fail_at` fails, for tests.
    pub(crate) fn new(path: PathBuf, fail_at: u64) -> Arc<Self> {
        Arc::new(Self { path, failure: OnceLock::new(), calls: AtomicU64::new(0), fail_at })
    }

    pub(crate) fn health(&self) -> Result<(), StorageError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns the first error.
    pub(crate) fn fail(&self, error: StorageError) -> StorageError {
        self.failure.get_or_init(|| error).clone()
    }

    pub(crate) fn run<T>(
        &self,
        doing: &str,
        path: &Path,
        operation: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, StorageError> {
        self.health()?;
        let is_fault = self.calls.fetch_add(1, Ordering::Relaxed) == self.fail_at;
        let result = if is_fault { Err(io::Error::other("injected fault")) } else { operation() };
        result.map_err(|error| self.fail(StorageError::io(format!("{doing} {}", path.display()), error)))
    }

    pub(crate) fn create_directory(&self) -> Result<(), StorageError> {
        self.run("creating", &self.path, || match directory::make_private(&self.path) {
            Err(error) if !self.path.is_dir() => Err(error),
            _ => self.path.parent().map_or(Ok(()), directory::sync),
        })
    }

    /// Takes LevelDB's own lock, because a tool that opens the database deletes its log.
    pub(crate) fn lock(&self) -> Result<Lock, StorageError> {
        let path = self.path.join("LOCK");
        let file = self.run("opening", &path, || {
            directory::with_descriptors(|| {
                directory::private().write(true).create(true).truncate(false).open(&path)
            })
        })?;
        Lock::acquire(file).ok_or_else(|| StorageError::Locked { directory: self.path.display().to_string() })
    }

    pub(crate) fn list(&self) -> Result<Vec<String>, StorageError> {
        self.run("listing", &self.path, || {
            directory::with_descriptors(|| fs::read_dir(&self.path))?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect()
        })
    }

    pub(crate) fn size(&self, name: &str) -> Result<u64, StorageError> {
        let path = self.path.join(name);
        self.run("measuring", &path, || Ok(fs::metadata(&path)?.len()))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>, StorageError> {
        let path = self.path.join(name);
        self.run("reading", &path, || directory::with_descriptors(|| fs::read(&path)))
    }

    pub(crate) fn open(self: &Arc<Self>, name: &str) -> Result<Reader, StorageError> {
        let path = self.path.join(name);
        Ok(Reader {
            file: self.run("opening", &path, || directory::with_descriptors(|| File::open(&path)))?,
            path,
            files: self.clone(),
        })
    }

    pub(crate) fn create(self: &Arc<Self>, name: &str) -> Result<Writer, StorageError> {
        let path = self.path.join(name);
        let file = self.run("creating", &path, || {
            let file = directory::with_descriptors(|| {
                directory::private().write(true).create_new(true).open(&path)
            })?;
            directory::sync(&self.path).map(|()| file)
        })?;
        Ok(Writer { file, path, is_dirty: false, files: self.clone() })
    }

    /// Atomic, and durable on return.
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        let temporary = self.path.join(TEMPORARY);
        let path = self.path.join(name);
        self.run("writing", &temporary, || {
            let mut file = directory::with_descriptors(|| {
                directory::private().write(true).create(true).truncate(true).open(&temporary)
            })?;
            file.write_all(bytes).and_then(|()| file.sync_data())
        })?;
        self.run("replacing", &path, || {
            fs::rename(&temporary, &path).and_then(|()| directory::sync(&self.path))
        })
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path.join(name);
        self.run("deleting", &path, || fs::remove_file(&path))
    }
}

/// LevelDB locks with `fcntl`, and rusty-leveldb with `flock`. On Linux, neither excludes the other.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    fn acquire(file: File) -> Option<Self> {
        file.try_lock().ok()?;
        #[cfg(unix)]
        {
            // On BSD, macOS and NFS, the two kinds conflict even within a process, and one suffices.
            file.unlock().ok()?;
            rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).ok()?;
            let _ = file.try_lock();
        }
        Some(Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough while a forked child shares it.
        let _ = self.0.unlock();
    }
}

/// Also syncs on drop. LevelDB flushes its log when a write must be durable, but not when it starts the next log.
pub(crate) struct Writer {
    file: File,
    path: PathBuf,
    is_dirty: bool,
    files: Arc<Files>,
}

impl Write for Writer {
    /// Writes all of `bytes`, because LevelDB ignores short writes.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_dirty = true;
        self.files.run("writing", &self.path, || self.file.write_all(bytes)).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_dirty) {
            self.files.run("syncing", &self.path, || self.file.sync_data()).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // `files` records any error, and every caller checks it.
        drop(self.flush());
    }
}

pub(crate) struct Reader {
    file: File,
    pub(crate) path: PathBuf,
    files: Arc<Files>,
}

impl Reader {
    /// Returns nothing if the file ends within `range`, or the disk has lost that part.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.files.run("reading", &self.path, || match read_exact_at(&self.file, &mut bytes, range.start) {
            Err(error)
                if error.kind() == io::ErrorKind::UnexpectedEof || directory::is_media_error(&error) =>
            {
                Ok(Vec::new())
            }
            read => read.map(|()| bytes),
        })
    }
}

impl RandomAccess for Reader {
    fn read_at(&self, offset: usize, buffer: &mut [u8]) -> rusty_leveldb::Result<usize> {
        let range = offset as u64..offset.saturating_add(buffer.len()) as u64;
        Ok(self.read(range).map_err(io::Error::other)?.as_slice().read(buffer)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_and_rusty_leveldb_exclude_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into(), u64::MAX);
        let open_tool = || rusty_leveldb::DB::open(directory.path(), rusty_leveldb::Options::default());
        let lock = files.lock().unwrap();
        assert_eq!(open_tool().err().unwrap().code, rusty_leveldb::StatusCode::LockError);
        drop(lock);
        let _tool = open_tool().unwrap();
        assert!(matches!(files.lock(), Err(StorageError::Locked { .. })));
    }
}
