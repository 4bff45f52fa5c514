//! Reports how much of a snapshot has been loaded at startup.

use std::{
    io::{self, Read},
    sync::Arc,
};

use paxos::{
    FileSnapshots, GroupId, Slot, SnapshotError, SnapshotHeader, SnapshotSource, SnapshotStore,
    snapshot::{CheckpointStore, Chunk, Found, MetadataStore, Received},
};

use super::startup::Startup;

/// A snapshot store, or a reader of one, that reports to [`Startup`].
pub(super) struct Tracked<T>(pub(super) T, pub(super) Arc<Startup>);

impl<R: Read> Read for Tracked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1.advance(*bytes as u64))
    }
}

impl SnapshotStore for Tracked<FileSnapshots> {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        self.1.begin(format!("verifying the snapshot of group {group}"), 0);
        self.0.newest(group)
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>, SnapshotError> {
        let reader = self.0.open(group, upto)?;
        let bytes = self.0.file_bytes(group, upto).unwrap_or_default();
        self.1.begin(format!("loading the snapshot of group {group}"), bytes);
        Ok(Box::new(Tracked(reader, Arc::clone(&self.1))))
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        self.0.save(header, source)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        self.0.read_chunk(group, upto, offset, max_bytes)
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        self.0.store_chunk(group, upto, offset, chunk)
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.0.remove_group(group)
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        self.0.checkpoints()
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        self.0.metadata()
    }
}
