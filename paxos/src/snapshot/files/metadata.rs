//! A group's metadata: one small file for each kind.

use alloc::{sync::Arc, vec::Vec};
use std::{
    fs::{self, File},
    io,
    sync::Mutex,
};

use super::{FileSnapshots, failed, lock};
use crate::{
    snapshot::{Metadata, MetadataStore, SnapshotError},
    support::{SmallMap, directory},
    types::GroupId,
};

/// Leaves most of the usual limit of 1,024 descriptors to the program.
const MAX_OPEN_FILES: usize = 128;

/// The evidence files of recently active groups. Each is written up to 20 times per second, and opening it costs
/// several times as much as that write.
#[derive(Debug, Default)]
pub(super) struct OpenFiles(Mutex<SmallMap<GroupId, Arc<File>>>);

impl OpenFiles {
    fn get(&self, group: GroupId) -> Option<Arc<File>> {
        lock(&self.0).get(&group).cloned()
    }

    fn insert(&self, group: GroupId, file: File) {
        let mut files = lock(&self.0);
        // Active groups write in turn, so the least recently used file would be the next one needed.
        if files.len() >= MAX_OPEN_FILES {
            let any = files.keys().nth(fastrand::usize(..files.len())).copied();
            files.retain(|group, _| Some(*group) != any);
        }
        files.insert(group, Arc::new(file));
    }

    pub(super) fn close(&self, group: GroupId) {
        lock(&self.0).remove(&group);
    }
}

/// Overwriting in place needs no free space, and one write is atomic if the process dies.
#[cfg(unix)]
fn overwrite(file: &File, bytes: &[u8]) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, 0)
}

#[cfg(not(unix))]
fn overwrite(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    io::Seek::rewind(&mut file)?;
    io::Write::write_all(&mut file, bytes)
}

const fn name_of(kind: Metadata) -> &'static str {
    match kind {
        Metadata::Progress => "progress",
        Metadata::Skips => "skips",
        Metadata::Evidence => "evidence",
        Metadata::Repair => "repair",
        Metadata::Digest => "digest",
    }
}

impl MetadataStore for FileSnapshots {
    fn read_metadata(&self, group: GroupId, kind: Metadata) -> Result<Option<Vec<u8>>, SnapshotError> {
        let path = self.files(group).directory.join(name_of(kind));
        match directory::with_descriptors(|| fs::read(&path)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("reading", &path)(error)),
        }
    }

    fn write_metadata(&self, group: GroupId, kind: Metadata, bytes: &[u8]) -> Result<(), SnapshotError> {
        let is_kept_open = kind == Metadata::Evidence;
        if is_kept_open && self.evidence.get(group).is_some_and(|file| overwrite(&file, bytes).is_ok()) {
            return Ok(());
        }
        let files = self.files(group);
        self.make(&files)?;
        let path = files.directory.join(name_of(kind));
        if !kind.is_durable() {
            // Does not wait for a descriptor: the caller may be the event loop, and tolerates a failure.
            let file = directory::private().write(true).create(true).truncate(false).open(&path);
            let file = file
                .and_then(|file| overwrite(&file, bytes).map(|()| file))
                .map_err(failed("writing", &path))?;
            if is_kept_open {
                self.evidence.insert(group, file);
            }
            return Ok(());
        }
        self.check_poison()?;
        let temporary = path.with_extension("new");
        let write = || {
            let mut file = self.disk.create(&temporary)?;
            self.disk.write(&mut file, bytes)?;
            self.disk.sync(&file)?;
            self.disk.rename(&temporary, &path)
        };
        write().map_err(failed("writing", &path))?;
        self.sync_or_poison(&files.directory)
    }
}
