//! Presents simulated snapshot files to the node's recovery code.

use std::{
    boxed::Box,
    io::{Cursor, Read},
    sync::{Mutex, MutexGuard, PoisonError},
    vec::Vec,
};

use super::Files;
use crate::{
    snapshot::{CheckpointStore, Chunk, Found, Received, SnapshotError, SnapshotHeader, SnapshotStore},
    state_machine::SnapshotSource,
    types::{GroupId, Slot},
};

/// The part of a [`SnapshotStore`] that is used when a group starts. The other methods return an error.
pub(in super::super) struct FilesAtStart(Mutex<Files>);

impl FilesAtStart {
    pub(in super::super) const fn new(files: Files) -> Self {
        Self(Mutex::new(files))
    }

    pub(in super::super) fn into_inner(self) -> Files {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unsupported<T>() -> Result<T, SnapshotError> {
    Err(SnapshotError::Off("the simulator does not support this call while a group starts".into()))
}

impl SnapshotStore for FilesAtStart {
    fn newest(&self, _: GroupId) -> Result<Found, SnapshotError> {
        Ok(Found { newest: self.files().open_newest().map(|(header, _)| header), damaged: Vec::new() })
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>, SnapshotError> {
        let bytes = self.files().open(upto).ok_or(SnapshotError::Missing { group, upto })?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        Some(self)
    }

    fn save(&self, _: &SnapshotHeader, _: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        unsupported()
    }

    fn read_chunk(&self, _: GroupId, _: Slot, _: u64, _: usize) -> Result<Chunk, SnapshotError> {
        unsupported()
    }

    fn store_chunk(&self, _: GroupId, _: Slot, _: u64, _: Chunk) -> Result<Received, SnapshotError> {
        unsupported()
    }

    fn remove_group(&self, _: GroupId) -> Result<(), SnapshotError> {
        unsupported()
    }
}

impl CheckpointStore for FilesAtStart {
    fn open_checkpoint(
        &self,
        _: GroupId,
    ) -> Result<Option<(SnapshotHeader, Box<dyn Read + Send>)>, SnapshotError> {
        let Some((header, bytes)) = self.files().checkpoint.clone() else { return Ok(None) };
        Ok(Some((header, Box::new(Cursor::new(bytes)))))
    }

    fn remove_snapshots(&self, _: GroupId, upto: Slot) -> Result<(), SnapshotError> {
        self.files().remove_snapshots(upto);
        Ok(())
    }

    fn save_checkpoint(&self, _: &SnapshotHeader, _: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        unsupported()
    }
}
