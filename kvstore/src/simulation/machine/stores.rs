//! A process's handles to the stores on its disk. They add latency, fail while the disk is full, and stop
//! working when the process ends, because its tasks are dropped only a moment later.

use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_blobs::{BlobId, BlobStore, MemoryBlobs};
use paxos::{
    Accepted, GroupId, Incarnation, Slot, SnapshotError, SnapshotHeader, SnapshotSource, SnapshotStore,
    Storage, StorageError, WriteOp,
    snapshot::{CheckpointStore, Chunk, Found, MetadataStore, Received},
    storage::{Recovered, WriteBatch},
};
use paxos_backends::Memory;

use super::process::Process;
use crate::simulation::lock::lock;

pub(super) struct Log(pub(super) Process, pub(super) Memory);

#[async_trait]
impl Storage for Log {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.disk_delay().await;
        let recovered = self.1.recover().await?;
        // The store has derived an incarnation from the real wall clock.
        let mut incarnation = lock(&self.0.disk.incarnation);
        *incarnation = Incarnation((incarnation.0 + 1).max(self.0.machine.unix_time().as_millis() as u64));
        Ok(Recovered { incarnation: *incarnation, ..recovered })
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.0.disk_delay().await;
        if let Err(error) = self.0.check_writable() {
            return Err(StorageError::io("writing the log", error).with_batch(batch));
        }
        for op in &batch.ops {
            if let WriteOp::Accept { entry, .. } = op {
                self.0.machine.trace("entry", &entry.payload);
            }
        }
        self.1.write(batch).await?;
        // A crash may come between a write and its acknowledgement.
        self.0.disk_delay().await;
        Ok(())
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.0.disk_delay().await;
        self.1.read(group, slots, max_bytes).await
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.0.disk_delay().await;
        self.1.close().await
    }
}

pub(super) struct Snapshots(pub(super) Process);

impl Snapshots {
    fn writable(&self) -> Result<&dyn SnapshotStore, SnapshotError> {
        self.0.check_writable().map_err(|error| SnapshotError::io("writing a snapshot", error))?;
        Ok(&self.0.disk.snapshots)
    }
}

impl SnapshotStore for Snapshots {
    fn newest(&self, group: GroupId) -> Result<Found, SnapshotError> {
        self.0.disk.snapshots.newest(group)
    }

    fn save(&self, header: &SnapshotHeader, source: Box<dyn SnapshotSource>) -> Result<(), SnapshotError> {
        self.writable()?.save(header, source)
    }

    fn open(&self, group: GroupId, upto: Slot) -> Result<Box<dyn io::Read + Send>, SnapshotError> {
        self.0.disk.snapshots.open(group, upto)
    }

    fn read_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Chunk, SnapshotError> {
        self.0.disk.snapshots.read_chunk(group, upto, offset, max_bytes)
    }

    fn store_chunk(
        &self,
        group: GroupId,
        upto: Slot,
        offset: u64,
        chunk: Chunk,
    ) -> Result<Received, SnapshotError> {
        self.0.machine.world.reach("a snapshot chunk is fetched");
        self.writable()?.store_chunk(group, upto, offset, chunk)
    }

    fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.writable()?.remove_group(group)
    }

    fn checkpoints(&self) -> Option<&dyn CheckpointStore> {
        self.0.disk.snapshots.checkpoints().filter(|_| !self.0.has_ended())
    }

    fn metadata(&self) -> Option<&dyn MetadataStore> {
        self.0.disk.snapshots.metadata().filter(|_| !self.0.has_ended())
    }
}

/// Like the real engines, it accepts no write after a failed one.
#[derive(Debug)]
pub(super) struct Blobs {
    process: Process,
    inner: MemoryBlobs,
    has_failed: AtomicBool,
}

impl Blobs {
    pub(super) fn new(process: Process, inner: MemoryBlobs) -> Arc<Self> {
        Arc::new(Self { process, inner, has_failed: AtomicBool::new(false) })
    }

    fn writable(&self) -> io::Result<&MemoryBlobs> {
        self.reclaim()?;
        self.process.check_writable().inspect_err(|_| self.has_failed.store(true, Relaxed))?;
        Ok(&self.inner)
    }
}

impl BlobStore for Blobs {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        self.writable()?.put(blobs)
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        self.process.machine.world.reach("a value is read from disk");
        self.inner.get(id)
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        self.writable()?.delete(ids)
    }

    fn sync(&self) -> io::Result<()> {
        self.writable()?.sync()
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        self.inner.list(from, limit)
    }

    fn disk_usage(&self) -> io::Result<u64> {
        self.inner.disk_usage()
    }

    fn reclaim(&self) -> io::Result<()> {
        if self.has_failed.load(Relaxed) {
            Err(io::Error::other("an earlier write has failed"))
        } else {
            Ok(())
        }
    }
}
