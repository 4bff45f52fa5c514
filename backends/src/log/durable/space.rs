//! Disk space: how much a commit may need, and how much is reserved for a full disk.

use std::{
    fs,
    path::{Path, PathBuf},
};

use paxos::{
    internal::directory::{self, DiskSpace},
    storage::StorageError,
};

/// The names of the files that reserve space.
pub(super) const RESERVE: &str = "reserve";
pub(super) const HEADROOM: &str = "headroom";
/// The directory that reserves inodes, and their number.
pub(super) const INODES: &str = "inodes";
const RESERVED_INODES: u64 = 8;
/// The reserve takes at most `1 / MAX_DISK_FRACTION` of the disk.
const MAX_DISK_FRACTION: u64 = 16;
/// The reserve is created only if the free space is at least this many times its size.
const MIN_RESERVES_FREE: u64 = 4;
/// The number of commits between attempts to create a missing reserve.
const RETRY_COMMITS: u64 = 1_024;

/// Space is scarce when less than `1 / SCARCE_FRACTION` of the disk is free.
const SCARCE_FRACTION: u64 = 2;
/// When space is scarce, the space of trimmed and removed entries is reclaimed as soon as it reaches
/// `1 / RECLAIM_FRACTION` of the disk.
const RECLAIM_FRACTION: u64 = 32;
/// Smaller amounts are never worth reclaiming immediately.
const MIN_RECLAIM_BYTES: u64 = 256 << 10;

/// What a commit may need in addition to its records where overwriting takes new space, and the least reserve there.
pub(super) const OVERWRITE_BYTES: u64 = 2 << 20;
pub(super) const MIN_OVERWRITE_RESERVE: u64 = 16 << 20;

/// Whether the disk is full enough that `dropped` bytes should be reclaimed immediately.
pub(super) fn should_reclaim(store: &Path, dropped: u64) -> bool {
    dropped >= MIN_RECLAIM_BYTES
        && directory::disk_space(store).is_some_and(|space| {
            space.free < space.total / SCARCE_FRACTION && dropped >= space.total / RECLAIM_FRACTION
        })
}

/// An upper bound on the size of a commit, excluding engine overhead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The number of changed keys.
    pub(crate) changes: u64,
    /// The total size of their records.
    pub(crate) bytes: u64,
}

/// Fails if fewer than `bytes` are free. Succeeds if the operating system does not report free space.
pub(crate) fn require(path: &Path, bytes: u64) -> Result<(), StorageError> {
    match directory::disk_space(path) {
        Some(DiskSpace { free, .. }) if free < bytes => Err(disk_full(path, bytes, free)),
        _ => Ok(()),
    }
}

/// The disk-full error for an operation that needs `bytes`.
fn disk_full(path: &Path, bytes: u64, free: u64) -> StorageError {
    let doing = format!("reserving {bytes} bytes for {}", path.display());
    let cause = format!("{free} bytes are free");
    StorageError::io(doing, std::io::Error::new(std::io::ErrorKind::StorageFull, cause))
}

/// Keeps enough inodes for the files that a start creates, if there are plenty.
pub(super) fn reserve_inodes(store: &Path) {
    let reserve = store.join(INODES);
    if directory::free_inodes(store).is_some_and(|free| free >= MIN_RESERVES_FREE * RESERVED_INODES)
        && directory::make_private(&reserve).is_ok()
    {
        for number in 1..RESERVED_INODES {
            let _ = directory::private().write(true).create_new(true).open(reserve.join(number.to_string()));
        }
    }
}

pub(super) fn release_inodes_if_needed(store: &Path) {
    let reserve = store.join(INODES);
    if directory::free_inodes(store).is_some_and(|free| free < RESERVED_INODES) {
        (1..RESERVED_INODES).for_each(|number| drop(fs::remove_file(reserve.join(number.to_string()))));
        if fs::remove_dir(&reserve).is_ok() {
            tracing::warn!(directory = %store.display(), "the disk has no free inodes: released the reserved ones");
        }
    }
}

/// A file that holds disk space in reserve.
#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    bytes: u64,
    exists: bool,
    /// The commit number at which to next try creating the file.
    next_try: u64,
}

impl Reserve {
    pub(super) fn open(store: &Path, name: &str, needed: u64) -> Self {
        let bytes =
            directory::disk_space(store).map_or(0, |space| needed.min(space.total / MAX_DISK_FRACTION));
        let path = store.join(name);
        Self { exists: path.exists(), path, bytes, next_try: 0 }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether it has freed space.
    pub(super) fn release(&mut self) -> bool {
        let is_released = std::mem::take(&mut self.exists) && fs::remove_file(&self.path).is_ok();
        if is_released {
            // A copy-on-write file system frees the space only then.
            let _ = directory::sync_file_system(&self.path.with_file_name(""));

            tracing::warn!(file = %self.path.display(), "disk full: released the reserved space");
        }
        is_released
    }

    /// Creates the reserve if it is missing and there is ample free space.
    pub(super) fn renew(&mut self, commit: u64) {
        if self.exists || self.bytes == 0 || commit < self.next_try {
            return;
        }
        self.next_try = commit + RETRY_COMMITS;
        let free = directory::disk_space(&self.path.with_file_name("")).map_or(0, |space| space.free);
        if free / MIN_RESERVES_FREE >= self.bytes {
            match directory::occupy(&self.path, self.bytes).or_else(|_| self.write()) {
                Ok(()) => self.exists = true,
                Err(_) => drop(fs::remove_file(&self.path)),
            }
        }
    }

    /// Random bytes, because a file system without preallocation may compress.
    fn write(&self) -> std::io::Result<()> {
        let mut contents = vec![0; self.bytes as usize];
        fastrand::Rng::new().fill(&mut contents);
        std::io::Write::write_all(
            &mut directory::private().write(true).create_new(true).open(&self.path)?,
            &contents,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_created_if_space_allows_and_survives_reopening() {
        let store = tempfile::tempdir().expect("a temporary directory");
        let path = store.path().join(RESERVE);
        let mut reserve = Reserve::open(store.path(), RESERVE, 1 << 20);
        assert!(!path.exists());
        reserve.renew(1);
        assert_eq!(path.exists(), reserve.exists);
        let again = Reserve::open(store.path(), RESERVE, 1 << 20);
        assert_eq!(path.exists(), again.exists);
    }

    #[test]
    fn requiring_more_than_the_free_space_fails() {
        let store = tempfile::tempdir().expect("a temporary directory");
        require(store.path(), 0).expect("zero bytes are always available");
        if directory::disk_space(store.path()).is_some() {
            let refused = require(store.path(), u64::MAX);
            assert!(matches!(refused, Err(StorageError::Full { .. })), "{refused:?}");
        }
    }
}
