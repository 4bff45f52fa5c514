//! The log's file operations, kept in one place so that errors name what failed and tests can inject faults.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::storage::StorageError;

use super::blocks::{BLOCK_BYTES, BlockFile};
use crate::log::durable::is_lost_data;

/// A file and its path, for error messages.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    file: BlockFile,
}

impl OpenFile {
    /// Call once the file will not be written again.
    pub(super) fn finish(&mut self) {
        self.file.finish();
    }
}

/// Performs file operations. In tests, it can fail every operation after the first `calls_until_fault`.
#[derive(Debug)]
pub(super) struct Disk {
    /// The number of operations that succeed before the injected fault.
    calls_until_fault: u64,
}

impl Disk {
    pub(super) fn failing_at(call: u64) -> Self {
        Self { calls_until_fault: call }
    }

    pub(super) fn create_directory(&mut self, path: &Path) -> Result<(), StorageError> {
        self.run("creating", path, || match paxos::internal::directory::make_private(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created,
        })?;
        self.sync_directory(path.parent().unwrap_or(path))
    }

    pub(super) fn sync_directory(&mut self, path: &Path) -> Result<(), StorageError> {
        self.run("syncing the directory", path, || paxos::internal::directory::sync(path))
    }

    /// The names and lengths of the files in a directory.
    pub(super) fn list(&mut self, path: &Path) -> Result<Vec<(String, u64)>, StorageError> {
        self.run("listing", path, || {
            let mut found = Vec::new();
            for entry in paxos::internal::directory::with_descriptors(|| fs::read_dir(path))? {
                let entry = entry?;
                if let Ok(name) = entry.file_name().into_string() {
                    found.push((name, entry.metadata()?.len()));
                }
            }
            Ok(found)
        })
    }

    pub(super) fn open(&mut self, path: PathBuf) -> Result<OpenFile, StorageError> {
        let file = self.run("opening", &path, || BlockFile::open(&path))?;
        Ok(OpenFile { path, file })
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> Result<(), StorageError> {
        self.run("renaming", from, || fs::rename(from, to))
    }

    pub(super) fn remove(&mut self, path: &Path) -> Result<(), StorageError> {
        self.run("deleting", path, || fs::remove_file(path))
    }

    /// Needs no sync, because callers cut off only what a replay would skip.
    pub(super) fn truncate(&mut self, path: &Path, bytes: u64) -> Result<(), StorageError> {
        self.run("truncating", path, || {
            paxos::internal::directory::with_descriptors(|| fs::File::options().write(true).open(path))?
                .set_len(bytes)
        })
    }

    pub(super) fn read_all(&mut self, file: &OpenFile) -> Result<Bytes, StorageError> {
        self.run("reading", &file.path, || {
            paxos::internal::directory::with_descriptors(|| fs::read(&file.path))
        })
        .map(Bytes::from)
    }

    pub(super) fn read(&mut self, file: &OpenFile, at: u64, bytes: usize) -> Result<Bytes, StorageError> {
        let mut buffer = vec![0; bytes];
        self.run("reading", &file.path, || file.file.read_exact_at(&mut buffer, at))?;
        Ok(buffer.into())
    }

    /// Reads a file block by block, with zeros for those that the disk has lost.
    pub(super) fn read_blocks(&mut self, file: &OpenFile, bytes: u64) -> Result<Bytes, StorageError> {
        let mut contents = Vec::new();
        for at in (0..bytes).step_by(BLOCK_BYTES) {
            match self.read(file, at, BLOCK_BYTES) {
                Err(error) if is_lost_data(&error) => contents.extend([0; BLOCK_BYTES]),
                block => contents.extend_from_slice(&block?),
            }
        }
        Ok(contents.into())
    }

    pub(super) fn write(&mut self, file: &mut OpenFile, bytes: &[u8], at: u64) -> Result<(), StorageError> {
        if self.calls_until_fault == 0 {
            // Simulate a torn write.
            let torn = file.file.write_all_at(&bytes[..bytes.len() / 2], at);
            torn.map_err(|error| failed("writing", &file.path, error))?;
        }
        self.run("writing", &file.path, || file.file.write_all_at(bytes, at))
    }

    pub(super) fn sync(&mut self, file: &OpenFile) -> Result<(), StorageError> {
        self.run("syncing", &file.path, || file.file.sync_data())
    }

    fn run<T>(
        &mut self,
        doing: &str,
        path: &Path,
        operation: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, StorageError> {
        let result = match self.calls_until_fault.checked_sub(1) {
            Some(left) => {
                self.calls_until_fault = left;
                operation()
            }
            None => Err(io::Error::other("injected fault")),
        };
        result.map_err(|error| failed(doing, path, error))
    }
}

pub(super) fn failed(doing: &str, path: &Path, error: io::Error) -> StorageError {
    StorageError::io(format!("{doing} {}", path.display()), error)
}
