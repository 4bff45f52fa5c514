//! A group's metadata: one small file for each kind.

use alloc::vec::Vec;
use std::{
    fs,
    io::{self, Write},
};

use super::{FileSnapshots, failed};
use crate::{
    directory,
    snapshot::{Metadata, MetadataStore, SnapshotError},
    types::GroupId,
};

const fn name_of(kind: Metadata) -> &'static str {
    match kind {
        Metadata::Progress => "progress",
        Metadata::Skips => "skips",
        Metadata::Evidence => "evidence",
    }
}

impl MetadataStore for FileSnapshots {
    fn read_metadata(&self, group: GroupId, kind: Metadata) -> Result<Option<Vec<u8>>, SnapshotError> {
        let path = self.files(group).directory.join(name_of(kind));
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("reading", &path)(error)),
        }
    }

    fn write_metadata(&self, group: GroupId, kind: Metadata, bytes: &[u8]) -> Result<(), SnapshotError> {
        let files = self.files(group);
        self.make(&files)?;
        let path = files.directory.join(name_of(kind));
        if !kind.is_durable() {
            // Overwriting in place needs no free space, and one `write` is atomic if the process dies.
            let file = directory::private().write(true).create(true).truncate(false).open(&path);
            return file.and_then(|mut file| file.write_all(bytes)).map_err(failed("writing", &path));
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
