//! The file layer under LevelDB. It syncs on every flush and rejects all operations after the first error.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use paxos::{
    StorageError,
    directory::{make_private, private},
};
use rusty_leveldb::{
    Result, Status, StatusCode,
    env::{Env, FileLock, Logger, RandomAccess},
};

/// Longer LevelDB log messages are truncated.
const MAX_MESSAGE_BYTES: usize = 4_096;

/// Records the first I/O error and rejects all later operations. A failed sync may have lost data that a
/// later sync would report as durable, and a failed compaction must not delete its inputs.
#[derive(Debug)]
pub(super) struct Health {
    failure: Mutex<Option<StorageError>>,
    calls: AtomicU64,
    fail_at: u64,
}

impl Health {
    /// Injects a failure into operation number `call`, for tests.
    pub(super) fn failing_at(call: u64) -> Arc<Self> {
        Arc::new(Self { failure: Mutex::new(None), calls: AtomicU64::new(0), fail_at: call })
    }

    /// The first error.
    pub(super) fn failure(&self) -> Option<StorageError> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn fail(&self, error: StorageError) {
        let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.get_or_insert(error);
    }

    /// Runs `operation` unless an earlier one has failed.
    fn run<T>(&self, doing: &str, path: &Path, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.failure().is_some() {
            return Err(io::Error::other("refused after an earlier failure"));
        }
        let result = if self.calls.fetch_add(1, Ordering::Relaxed) == self.fail_at {
            Err(io::Error::other("injected fault"))
        } else {
            operation()
        };
        result.inspect_err(|error| {
            let copy = match error.raw_os_error() {
                Some(code) => io::Error::from_raw_os_error(code),
                None => io::Error::new(error.kind(), error.to_string()),
            };
            self.fail(StorageError::io(format!("{doing} {}", path.display()), copy));
        })
    }
}

pub(super) struct DurableEnv {
    health: Arc<Health>,
}

impl DurableEnv {
    pub(super) fn new(health: Arc<Health>) -> Self {
        Self { health }
    }

    fn run<T>(&self, doing: &str, path: &Path, operation: impl FnOnce() -> io::Result<T>) -> Result<T> {
        Ok(self.health.run(doing, path, operation)?)
    }

    fn create(&self, path: &Path, options: &OpenOptions) -> Result<Box<dyn Write>> {
        let file = self.run("creating", path, || {
            let file = options.open(path)?;
            sync_parent(path)?;
            Ok(file)
        })?;
        Ok(Box::new(SyncedFile {
            file,
            path: path.to_owned(),
            is_dirty: true,
            health: Arc::clone(&self.health),
        }))
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), paxos::directory::sync)
}

impl Env for DurableEnv {
    fn open_sequential_file(&self, path: &Path) -> Result<Box<dyn Read>> {
        let file = match File::open(path) {
            // Not a failure: this is how LevelDB detects a new database.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error.into()),
            opened => self.run("opening", path, || opened)?,
        };
        Ok(Box::new(CheckedReader {
            file: BufReader::new(file),
            path: path.to_owned(),
            health: Arc::clone(&self.health),
        }))
    }

    fn open_random_access_file(&self, path: &Path) -> Result<Box<dyn RandomAccess>> {
        let file = self.run("opening", path, || File::open(path))?;
        Ok(Box::new(CheckedReader { file, path: path.to_owned(), health: Arc::clone(&self.health) }))
    }

    fn open_writable_file(&self, path: &Path) -> Result<Box<dyn Write>> {
        self.create(path, private().write(true).create(true).truncate(true))
    }

    fn open_appendable_file(&self, path: &Path) -> Result<Box<dyn Write>> {
        self.create(path, private().append(true).create(true))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        self.run("looking for", path, || path.try_exists())
    }

    fn children(&self, path: &Path) -> Result<Vec<PathBuf>> {
        self.run("listing", path, || {
            fs::read_dir(path)?.map(|entry| entry.map(|entry| PathBuf::from(entry.file_name()))).collect()
        })
    }

    fn size_of(&self, path: &Path) -> Result<usize> {
        let bytes = self.run("measuring", path, || fs::metadata(path))?.len();
        usize::try_from(bytes).map_err(|_| Status::new(StatusCode::InvalidData, "file too large"))
    }

    fn delete(&self, path: &Path) -> Result<()> {
        self.run("deleting", path, || fs::remove_file(path))
    }

    fn mkdir(&self, path: &Path) -> Result<()> {
        self.run("creating", path, || match make_private(path) {
            Err(error) if !path.is_dir() => Err(error),
            _ => sync_parent(path),
        })
    }

    fn rmdir(&self, path: &Path) -> Result<()> {
        self.run("deleting", path, || fs::remove_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.run("renaming to", to, || {
            fs::rename(from, to)?;
            sync_parent(to)
        })
    }

    /// Does nothing, because the store's directory is already locked.
    fn lock(&self, path: &Path) -> Result<FileLock> {
        let id = path.display().to_string();
        Ok(FileLock { id })
    }

    fn unlock(&self, _: FileLock) -> Result<()> {
        Ok(())
    }

    fn new_logger(&self, _: &Path) -> Result<Logger> {
        Ok(Logger::new(Box::new(io::sink())))
    }

    fn micros(&self) -> u64 {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }

    fn sleep_for(&self, micros: u32) {
        std::thread::sleep(Duration::from_micros(micros.into()));
    }
}

/// A writable file that syncs on flush and on drop. LevelDB flushes its log when a write must be durable, but
/// drops other files without flushing them.
struct SyncedFile {
    file: File,
    path: PathBuf,
    is_dirty: bool,
    health: Arc<Health>,
}

impl Write for SyncedFile {
    /// Writes all of `bytes`, because LevelDB ignores short writes.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_dirty = true;
        let Self { file, path, health, .. } = self;
        health.run("writing", path, || file.write_all(bytes))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.is_dirty {
            self.health.run("syncing", &self.path, || self.file.sync_data())?;
            self.is_dirty = false;
        }
        Ok(())
    }
}

impl Drop for SyncedFile {
    fn drop(&mut self) {
        // `health` records any error, and every caller checks it.
        drop(self.flush());
    }
}

/// A readable file that reports its errors to `health`.
struct CheckedReader<F> {
    file: F,
    path: PathBuf,
    health: Arc<Health>,
}

impl<F: Read> Read for CheckedReader<F> {
    /// Fills `buffer` as far as possible, because LevelDB treats a short read as the end of the file.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { file, path, health } = self;
        health.run("reading", path, || {
            let mut filled = 0;
            while filled < buffer.len() {
                match file.read(&mut buffer[filled..]) {
                    Ok(0) => break,
                    Ok(bytes) => filled += bytes,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(filled)
        })
    }
}

impl RandomAccess for CheckedReader<File> {
    fn read_at(&self, offset: usize, buffer: &mut [u8]) -> Result<usize> {
        let read = self.health.run("reading", &self.path, || {
            let mut filled = 0;
            while filled < buffer.len() {
                let rest = &mut buffer[filled..];
                match RandomAccess::read_at(&self.file, offset.saturating_add(filled), rest) {
                    Ok(0) => break,
                    Ok(bytes) => filled += bytes,
                    Err(status) => return Err(io::Error::other(status.to_string())),
                }
            }
            Ok(filled)
        });
        Ok(read?)
    }
}

/// Receives LevelDB's log messages. When a compaction fails for an internal reason, LevelDB only logs the
/// failure and then deletes the compaction's inputs. That message is therefore recorded as a fatal error,
/// which blocks the deletion.
pub(super) struct Messages {
    line: Vec<u8>,
    health: Arc<Health>,
}

impl Messages {
    pub(super) fn new(health: Arc<Health>) -> Self {
        Self { line: Vec::new(), health }
    }
}

impl Write for Messages {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for byte in bytes {
            if *byte != b'\n' {
                if self.line.len() < MAX_MESSAGE_BYTES {
                    self.line.push(*byte);
                }
                continue;
            }
            let line = String::from_utf8_lossy(&self.line);
            tracing::debug!("leveldb: {line}");
            if line.contains("Compaction work failed") {
                self.health.fail(StorageError::Corrupt(format!("LevelDB: {line}")));
            }
            self.line.clear();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
