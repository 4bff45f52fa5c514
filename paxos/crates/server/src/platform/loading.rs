//! Reports how much of a snapshot has been loaded at startup.

use std::{io, io::Read};

use paxos::{
    GroupId, Slot, SnapshotError, SnapshotHeader, SnapshotSource, SnapshotStore,
    snapshot::{CheckpointStore, Chunk, Found, MetadataStore, Received},
};

use super::startup::Startup;

/// The size of a snapshot, or 0 if the store does not know it.
type Size<S> = fn(&S, GroupId, Slot) -> Result<u64, SnapshotError>;

/// A snapshot store that reports to [`Startup`].
pub(super) struct Tracked<S> {
    store: S,
    startup: Startup,
    size: Size<S>,
}

impl<S> Tracked<S> {
    pub(super) const fn new(store: S, startup: Startup, size: Size<S>) -> Self {
        Self { store, startup, size }
    }
}

struct Reader(Box<dyn Read + Send>, Startup);

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1.advance(*bytes as u64))
    }
}

impl<S: SnapshotStore> SnapshotStore for Tracked<S> {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        self.startup.begin(format!("verifying the snapshot of group {group}"), 0);
        self.store.newest(group)
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn Read + Send>, SnapshotError> {
        let reader = self.store.open(group, upto)?;
        let bytes = (self.size)(&self.store, group, upto).unwrap_or_default();
        self.startup.begin(format!("loading the snapshot of group {group}"), bytes);
        Ok(Box::new(Reader(reader, self.startup.clone())))
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        self.store.save(header, source)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        self.store.read_chunk(group, upto, offset, max_bytes)
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        self.store.store_chunk(group, upto, offset, chunk)
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.store.remove_group(group)
    }

    fn set_aside(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.store.set_aside(header, source)
    }

    fn set_aside_again(
        &self,
        header: &SnapshotHeader,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), SnapshotError> {
        self.store.set_aside_again(header, source)
    }

    fn open_aside(&self, group: GroupId) -> Result<Option<(Slot, Box<dyn Read + Send>)>, SnapshotError> {
        self.store.open_aside(group)
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        self.store.checkpoints()
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        self.store.metadata()
    }
}
