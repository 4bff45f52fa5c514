//! Presents simulated snapshot files to the host's jobs and to the recovery code, with injected faults.

use std::{
    boxed::Box,
    io::{self, Cursor, Read},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    vec::Vec,
};

use bytes::Bytes;

use super::contents::{Files, Stored};
use crate::{
    snapshot::{
        CheckpointStore, Chunk, Found, Metadata, MetadataStore, Received, SnapshotError, SnapshotHeader,
        SnapshotStore,
    },
    state_machine::SnapshotSource,
    support::unwind::lock,
    testing::sim::{erased::write_source, oracle::Violation},
    types::{GroupId, NodeId, Slot},
};

/// The files of one group on one node. A clone is a copy of the files.
#[derive(Debug, Default)]
pub(crate) struct Directory(Arc<Mutex<Files>>);

impl Clone for Directory {
    fn clone(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }
}

impl Directory {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Files> {
        lock(&self.0)
    }

    /// See [`Files::covered`].
    pub(crate) fn covered(&self) -> Slot {
        self.lock().covered()
    }

    /// A store on these files that keeps `keep` snapshots.
    pub(crate) fn open(&self, node: NodeId, keep: usize, mishap: Option<Mishap>) -> FileStore {
        let (failure, damaged) = Default::default();
        FileStore { directory: Self(self.0.clone()), node, keep, mishap, failure, damaged }
    }
}

/// A fault in the calls of one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mishap {
    /// A write fails after the machine has produced its bytes.
    Unwritten,
    /// Like `Unwritten`, and the store rejects all changes until the node restarts.
    Poisoned,
    /// A bit of a chunk flips, at this offset modulo its length.
    Flipped(usize),
}

pub(crate) struct FileStore {
    directory: Directory,
    node: NodeId,
    keep: usize,
    mishap: Option<Mishap>,
    /// Set if the machine failed to write its state.
    pub(crate) failure: OnceLock<Violation>,
    /// Set if a received snapshot failed its checksum.
    pub(crate) damaged: OnceLock<()>,
}

impl FileStore {
    fn writable(&self) -> Result<MutexGuard<'_, Files>, SnapshotError> {
        let mut files = self.directory.lock();
        files.is_poisoned |= self.mishap == Some(Mishap::Poisoned);
        if files.is_poisoned {
            return Err(SnapshotError::Poisoned("a simulated directory sync failed".into()));
        }
        if self.mishap == Some(Mishap::Unwritten) {
            return Err(SnapshotError::io("writing a simulated file", io::ErrorKind::StorageFull.into()));
        }
        Ok(files)
    }

    fn serialize(&self, source: Box<dyn SnapshotSource>) -> Result<Vec<u8>, SnapshotError> {
        let written = write_source(self.node, source);
        written
            .map_err(|violation| SnapshotError::Source(self.failure.get_or_init(|| violation).detail.clone()))
    }
}

impl SnapshotStore for FileStore {
    fn newest(&self, _: GroupId) -> Result<Found, SnapshotError> {
        let newest = self.directory.lock().open_newest().map(|(header, _)| header);
        Ok(Found { newest, damaged: Vec::new() })
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        let bytes = self.serialize(source)?;
        self.writable()?.save(header, &bytes, self.keep);
        Ok(())
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>, SnapshotError> {
        let bytes = self.directory.lock().open(upto).ok_or(SnapshotError::Missing { group, upto })?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        let (total, mut data) = self.directory.lock().read(upto, offset, max_bytes);
        if total == 0 {
            return Err(SnapshotError::Missing { group, upto });
        }
        if let Some(Mishap::Flipped(place)) = self.mishap.filter(|_| !data.is_empty()) {
            let mut bytes = data.to_vec();
            bytes[place % data.len()] ^= 0x10;
            data = Bytes::from(bytes);
        }
        Ok(Chunk { total, data })
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        let stored =
            self.writable().map(|mut files| files.store(upto, chunk.total, offset, &chunk.data, self.keep));
        match stored.inspect_err(|_| self.directory.lock().abort_transfer())? {
            Stored::Upto(bytes) => Ok(Received::UpTo(bytes)),
            Stored::Whole(header) => Ok(Received::Whole(Box::new(header))),
            Stored::Damaged => {
                self.damaged.get_or_init(|| ());
                Err(SnapshotError::Damaged { group, upto, detail: "wrong checksum".into() })
            }
        }
    }

    fn remove_group(&self, _: GroupId) -> Result<(), SnapshotError> {
        *self.writable()? = Files::default();
        Ok(())
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        Some(self)
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        Some(self)
    }
}

impl CheckpointStore for FileStore {
    fn save_checkpoint(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        let bytes = self.serialize(source)?;
        self.writable()?.save_checkpoint(header.clone(), bytes.into());
        Ok(())
    }

    fn open_checkpoint(
        &self,
        _: GroupId,
    ) -> Result<Option<(SnapshotHeader, Box<dyn Read + Send>)>, SnapshotError> {
        let Some((header, bytes)) = self.directory.lock().checkpoint.clone() else { return Ok(None) };
        Ok(Some((header, Box::new(Cursor::new(bytes)))))
    }

    fn remove_snapshots(&self, _: GroupId, upto: Slot) -> Result<(), SnapshotError> {
        self.writable()?.remove_snapshots(upto);
        Ok(())
    }
}

impl MetadataStore for FileStore {
    fn read_metadata(&self, _: GroupId, kind: Metadata) -> Result<Option<Vec<u8>>, SnapshotError> {
        Ok(self.directory.lock().metadata.get(&kind).cloned())
    }

    fn write_metadata(&self, _: GroupId, kind: Metadata, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.directory.lock().metadata.insert(kind, bytes.to_vec());
        Ok(())
    }
}
