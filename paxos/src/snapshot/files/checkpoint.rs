//! A group's checkpoint: one file in the format of a snapshot, replaced by rename.

use alloc::boxed::Box;
use std::{
    fs::File,
    io::{self, BufReader, Read, Seek},
    path::Path,
};

use super::{FileSnapshots, GroupFiles, failed, names::Kind};
use crate::{
    snapshot::{CheckpointStore, SnapshotError, SnapshotHeader, format},
    state_machine::SnapshotSource,
    types::{GroupId, Slot},
};

/// Not a [`Name`](super::names::Name), so no release mistakes it for a snapshot.
const CHECKPOINT: &str = "checkpoint";

impl FileSnapshots {
    /// Verifies the new checkpoint by reading it back before it replaces the old one, since no other is kept.
    pub(super) fn replace_file(
        &self,
        files: &GroupFiles,
        path: &Path,
        name: &str,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.write_file(files, path, header, source)?;
        files.verify(path, header.upto)?;
        self.disk.rename(path, &files.directory.join(name)).map_err(failed("renaming", path))?;
        self.sync_or_poison(&files.directory)
    }

    #[allow(clippy::type_complexity)]
    pub(super) fn open_file(
        &self,
        group: GroupId,
        name: &str,
    ) -> Result<Option<(SnapshotHeader, Box<dyn Read + Send>)>, SnapshotError> {
        let files = self.files(group);
        let path = files.directory.join(name);
        let mut file = match crate::support::directory::with_descriptors(|| File::open(&path)) {
            Ok(file) => BufReader::new(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("opening", &path)(error)),
        };
        let upto = format::slot_of(&mut file).map_err(|error| files.unreadable(&path, Slot::ZERO, error))?;
        let open = || {
            file.rewind()?;
            format::verify(&mut file, group, upto)?;
            file.rewind()?;
            format::Decoder::open(file, group, upto)
        };
        let (state, header) = open().map_err(|error| files.unreadable(&path, upto, error))?;
        Ok(Some((header, Box::new(state))))
    }
}

impl CheckpointStore for FileSnapshots {
    fn save_checkpoint(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.save_by(header, |files, path| self.replace_file(files, path, CHECKPOINT, header, source))
    }

    fn open_checkpoint(
        &self,
        group: GroupId,
    ) -> Result<Option<(SnapshotHeader, Box<dyn Read + Send>)>, SnapshotError> {
        self.open_file(group, CHECKPOINT)
    }

    fn remove_snapshots(&self, group: GroupId, upto: Slot) -> Result<(), SnapshotError> {
        self.check_poison()?;
        let files = self.files(group);
        for name in files.names()? {
            if matches!(name.kind, Kind::Whole | Kind::Damaged) && name.upto <= upto {
                let path = files.path(name);
                let sync_parent = || self.sync_or_poison(&files.directory).map_err(io::Error::other);
                match self.disk.remove_gradually(&path, sync_parent) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(failed("removing", &path)(error));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
