//! Recovery from a torn journal.
//!
//! A power failure can leave holes in the unsynced part of the journal. fjall accepts a journal that ends
//! early, but refuses to open one in which a complete batch has a wrong checksum.
//!
//! Such a hole is indistinguishable from corruption of synced data. The caller detects that loss, because it
//! finds an older checkpoint than its log requires, or a checkpoint that refers to missing blobs.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use fjall::Database;
use paxos::internal::directory::with_descriptors;

use super::error::to_io;

/// A copy of the last journal that was truncated.
const REJECTED: &str = "rejected-journal";

/// Truncates the newest journal to its longest prefix that fjall accepts. The format is private, so this
/// bisects with a scratch database.
pub(super) fn truncate(directory: &Path) -> io::Result<()> {
    let journal = newest(directory)?;
    let scratch = directory.join("scratch");
    let accepts = |len| -> io::Result<bool> {
        let _ = fs::remove_dir_all(&scratch);
        drop(Database::builder(&scratch).open().map_err(to_io)?);
        io::copy(&mut File::open(&journal)?.take(len), &mut File::create(newest(&scratch)?)?)?;
        match Database::builder(&scratch).open() {
            Ok(_) => Ok(true),
            Err(fjall::Error::JournalRecovery(_)) => Ok(false),
            Err(error) => Err(to_io(error)),
        }
    };
    let mut accepted = 0;
    let mut rejected = journal.metadata()?.len() + 1;
    while rejected - accepted > 1 {
        let middle = accepted.midpoint(rejected);
        if accepts(middle)? { accepted = middle } else { rejected = middle }
    }
    let _ = fs::remove_dir_all(&scratch);
    let copy = directory.join(REJECTED);
    fs::copy(&journal, &copy)?;
    File::open(&copy)?.sync_all()?;
    tracing::warn!(
        journal = %journal.display(), offset = accepted, copy = %copy.display(),
        "truncating the value store's journal at a wrong checksum; unless the power failed, check the disk"
    );
    File::options().write(true).open(journal)?.set_len(accepted)
}

/// Whether the newest journal is missing or has no record. It is preallocated with zeros.
pub(super) fn is_empty(directory: &Path) -> bool {
    let mut first = [0];
    newest(directory).and_then(File::open).and_then(|mut file| file.read_exact(&mut first)).is_err()
        || first == [0]
}

/// Journals are named `NUMBER.jnl`. All but the newest were synced when they were closed.
pub(super) fn newest(directory: &Path) -> io::Result<PathBuf> {
    let number = |path: &PathBuf| path.file_name()?.to_str()?.strip_suffix(".jnl")?.parse::<u64>().ok();
    let entries = with_descriptors(|| fs::read_dir(directory))?;
    let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let newest = paths.into_iter().filter(|path| number(path).is_some()).max_by_key(number);
    newest.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} has no journal", directory.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlobId, BlobStore as _, FjallBlobs};

    #[test]
    fn a_hole_in_an_unsynced_batch_loses_only_that_batch() {
        let directory = tempfile::tempdir().unwrap();
        let synced = BlobId::new(0, 1);
        let torn = BlobId::new(0, 2);
        let store = FjallBlobs::open(directory.path()).unwrap();
        store.put(&[(synced, b"synced")]).unwrap();
        store.sync().unwrap();
        store.put(&[(torn, &vec![1; 20_000])]).unwrap();
        drop(store);
        let journal = newest(directory.path()).unwrap();
        let mut bytes = Vec::new();
        File::open(&journal).unwrap().take(32_768).read_to_end(&mut bytes).unwrap();
        bytes[4_096..8_192].fill(0);
        fs::write(journal, &bytes).unwrap();
        fs::write(directory.path().join(REJECTED), "an earlier copy").unwrap();

        let store = FjallBlobs::open(directory.path()).unwrap();
        assert_eq!(store.get(synced).unwrap().unwrap(), "synced");
        assert_eq!(store.get(torn).unwrap(), None);
        assert!(fs::read(directory.path().join(REJECTED)).unwrap() == bytes);
    }
}
