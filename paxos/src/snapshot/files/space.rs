//! Snapshot retention, which leaves disk space for the log and for the next snapshot.

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;
use std::{fs, io};

use super::{
    FileSnapshots, GroupFiles, lock,
    names::{Kind, Name},
};
use crate::{
    support::directory::{self, DiskSpace},
    types::Slot,
};

/// The disk space that snapshots leave free, so that the log can continue when they cannot.
const MAX_RESERVE_BYTES: u64 = 64 << 20;
/// On a small disk, the reserve is `1 / RESERVE_FRACTION` of its size instead.
const RESERVE_FRACTION: u64 = 16;

fn reserved_for_log(space: DiskSpace) -> u64 {
    MAX_RESERVE_BYTES.min(space.total / RESERVE_FRACTION)
}

impl FileSnapshots {
    /// Ensures that `bytes` can be written without using the log's reserve, deleting all but the newest
    /// snapshot if necessary.
    pub(super) fn ensure_space(&self, files: &GroupFiles, bytes: u64) -> io::Result<()> {
        let lacks_space = || {
            directory::disk_space(&self.directory)
                .filter(|space| space.free < bytes.saturating_add(reserved_for_log(*space)))
        };
        if lacks_space().is_none() {
            return Ok(());
        }
        let read = lock(&files.read).clone();
        self.drop_all_but(1, files, &read);
        match lacks_space() {
            None => Ok(()),
            Some(space) => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                std::format!(
                    "{} bytes are free, of which {} are reserved for the log",
                    space.free,
                    reserved_for_log(space)
                ),
            )),
        }
    }

    /// Whether there is space for another snapshot as large as the newest one.
    fn has_space_for_next(&self, files: &GroupFiles, newest: Option<Slot>) -> bool {
        let newest = newest.and_then(|upto| fs::metadata(files.path(Name::whole(upto))).ok());
        let bytes = newest.map_or(0, |found| found.len());
        directory::disk_space(&self.directory)
            .is_none_or(|space| space.free >= bytes + reserved_for_log(space))
    }

    /// Deletes all but the newest `keep` snapshots, or all but one if the next would not fit. Snapshots read
    /// since the last call are kept, since a peer may be fetching them. Failed deletions are retried on the
    /// next call.
    pub(super) fn drop_old(&self, files: &GroupFiles) {
        let Ok(names) = files.names() else { return };
        let newest = names.iter().filter(|name| name.kind == Kind::Whole).map(|name| name.upto).max();
        let keep = if self.has_space_for_next(files, newest) { self.keep } else { 1 };
        let read = mem::take(&mut *lock(&files.read));
        self.drop_all_but(keep, files, &read);
        // A damaged snapshot of a later slot may be the only record of it, and may become readable again.
        for name in names.into_iter().filter(|name| name.kind == Kind::Damaged && Some(name.upto) <= newest) {
            let _ = self.disk.remove(&files.path(name));
        }
    }

    fn drop_all_but(&self, newest: usize, files: &GroupFiles, read: &BTreeSet<Slot>) {
        let Ok(names) = files.names() else { return };
        let mut whole: Vec<Slot> =
            names.iter().filter(|name| name.kind == Kind::Whole).map(|name| name.upto).collect();
        whole.sort_unstable();
        whole.truncate(whole.len().saturating_sub(newest));
        for upto in whole.into_iter().filter(|upto| !read.contains(upto)) {
            let _ = self.disk.remove(&files.path(Name::whole(upto)));
        }
    }

    /// Deletes partial transfers at or below the slot `saved`. If that fails, the next transfer or the next
    /// start removes them.
    pub(super) fn drop_overtaken(&self, files: &GroupFiles, saved: Slot) {
        // Hold the lock, so that no transfer is being written or completed.
        let mut partial = lock(&files.partial);
        // Close the file, or deleting it would not free its space.
        partial.take_if(|partial| partial.progress.upto <= saved);
        let Ok(names) = files.names() else { return };
        for name in names {
            if matches!(name.kind, Kind::Partial { .. }) && name.upto <= saved {
                let _ = self.disk.remove(&files.path(name));
            }
        }
    }
}
