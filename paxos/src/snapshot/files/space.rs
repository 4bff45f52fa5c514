//! What is dropped, and when: snapshots leave room on the disk for the log, and for the next snapshot.

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;
use std::{fs, io};

use super::{
    FileSnapshots, GroupFiles, lock,
    names::{Kind, Name},
};
use crate::{
    directory::{self, DiskSpace},
    types::Slot,
};

/// Snapshots leave so much of the disk to the log, in bytes: it goes on while they wait.
const MAX_LEFT_BYTES: u64 = 64 << 20;
/// On a small disk it is this part.
const LEFT_PART: u64 = 16;

/// What must stay free.
fn reserved_for_log(space: DiskSpace) -> u64 {
    MAX_LEFT_BYTES.min(space.total / LEFT_PART)
}

impl FileSnapshots {
    /// Sees to it that so many bytes can be written and the log still has room, if need be by dropping all but the newest
    /// snapshot.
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
                    "{} bytes are free, {} of them for the log",
                    space.free,
                    reserved_for_log(space)
                ),
            )),
        }
    }

    /// Whether a snapshot that is as large as the newest one could be written now.
    fn has_space_for_next(&self, files: &GroupFiles, newest: Option<Slot>) -> bool {
        let newest = newest.and_then(|upto| fs::metadata(files.path(Name::whole(upto))).ok());
        let bytes = newest.map_or(0, |found| found.len());
        directory::disk_space(&self.directory)
            .is_none_or(|space| space.free >= bytes + reserved_for_log(space))
    }

    /// Drops all but the newest few, or all but the newest if the next one would find no room beside them, unless they were
    /// read since the last time: a peer may be fetching them. What cannot be removed now is removed next time.
    pub(super) fn drop_old(&self, files: &GroupFiles) {
        let Ok(names) = files.names() else { return };
        let newest = names.iter().filter(|name| name.kind == Kind::Whole).map(|name| name.upto).max();
        let keep = if self.has_space_for_next(files, newest) { self.keep } else { 1 };
        let read = mem::take(&mut *lock(&files.read));
        self.drop_all_but(keep, files, &read);
        for name in names.into_iter().filter(|name| name.kind == Kind::Damaged) {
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

    /// Drops the pieces of a snapshot that is no newer than the one that has just been saved. What cannot be removed is
    /// replaced by the next one, or removed when the store is opened.
    pub(super) fn drop_overtaken(&self, files: &GroupFiles, saved: Slot) {
        // Not under somebody who stores a piece, or completes the whole.
        let mut partial = lock(&files.partial);
        // The space is free when the file is closed, too.
        partial.take_if(|partial| partial.progress.upto <= saved);
        let Ok(names) = files.names() else { return };
        for name in names {
            if matches!(name.kind, Kind::Partial { .. }) && name.upto <= saved {
                let _ = self.disk.remove(&files.path(name));
            }
        }
    }
}
