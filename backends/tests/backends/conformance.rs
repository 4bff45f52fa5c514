//! Runs the `Storage` conformance suite against every backend.

use std::{ops::Range, path::Path};

use async_trait::async_trait;
use paxos::{
    Accepted, GroupId, Slot, Storage,
    storage::{Finding, Owner, Recovered, StorageError, WriteBatch},
    testing::storage::{Place, flip_in_files},
};
use paxos_backends::{
    LevelDb, Memory, MemoryDisk, Sqlite, Wal,
    internal::{WalOptions, open_leveldb_with_fault, open_wal, open_wal_with_fault},
};
use tempfile::TempDir;

paxos::storage_conformance!(memory, InMemory::default);

paxos::storage_conformance!(memory_with_torn_tails, TornTails::default);

paxos::storage_conformance!(leveldb, LevelDbPlace::default);

paxos::storage_conformance!(sqlite, || Directory::new(|path, owner| Ok(Box::new(Sqlite::open(
    path, owner
)?))));

paxos::storage_conformance!(wal, || Directory::new(|path, owner| Ok(Box::new(Wal::open(path, owner)?))));

paxos::storage_conformance!(wal_of_small_segments, SmallSegments::default);

/// Corrupts `payload` on disk. All these stores keep payloads verbatim but may split long ones, so only a
/// prefix is searched for.
fn flip(directory: &Path, payload: &[u8]) -> bool {
    let is_hit = flip_in_files(directory, &payload[..64]).expect("the files are writable");
    assert!(is_hit, "the payload was not found in {}", directory.display());
    is_hit
}

/// A memory disk that outlives its store.
#[derive(Default)]
struct InMemory(MemoryDisk);

impl Place for InMemory {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(Memory::open(&self.0, owner)?))
    }

    fn damage(&mut self, group: GroupId, slot: Slot, _: &[u8]) -> bool {
        self.0.damage(group, slot)
    }
}

/// A memory disk that discards its unsynced batches whenever it is opened, and reports that.
#[derive(Default)]
struct TornTails(MemoryDisk);

impl Place for TornTails {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        let finding =
            (self.0.unsynced_batches() > 0).then(|| Finding::TornTail { detail: "unsynced".into() });
        self.0.crash(0);
        Ok(Box::new(WithFinding(Memory::open(&self.0, owner)?, finding)))
    }

    fn damage(&mut self, group: GroupId, slot: Slot, _: &[u8]) -> bool {
        self.0.damage(group, slot)
    }
}

struct WithFinding(Memory, Option<Finding>);

#[async_trait]
impl Storage for WithFinding {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        let mut recovered = self.0.recover().await?;
        recovered.findings.extend(self.1.take());
        Ok(recovered)
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.0.write(batch).await
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.0.read(group, slots, max_bytes).await
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.0.close().await
    }
}

type Open = fn(&Path, Owner) -> Result<Box<dyn Storage>, StorageError>;

/// A temporary directory and the function that opens a store in it.
struct Directory {
    directory: TempDir,
    open: Open,
}

impl Directory {
    fn new(open: Open) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self { directory, open }
    }
}

impl Place for Directory {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        (self.open)(self.directory.path(), owner)
    }

    fn damage(&mut self, _: GroupId, _: Slot, payload: &[u8]) -> bool {
        flip(self.directory.path(), payload)
    }
}

/// A log that changes segments constantly and supports fault injection at any file operation.
struct SmallSegments(TempDir);

impl Default for SmallSegments {
    fn default() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }
}

impl Place for SmallSegments {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        let options = WalOptions::default().segment_bytes(16 << 10);
        Ok(Box::new(open_wal(self.0.path(), owner, options)?))
    }

    fn open_failing(&mut self, owner: Owner, call: u64) -> Option<Result<Box<dyn Storage>, StorageError>> {
        let options = WalOptions::default().segment_bytes(16 << 10);
        let opened = open_wal_with_fault(self.0.path(), owner, options, call);
        Some(opened.map(|storage| -> Box<dyn Storage> { Box::new(storage) }))
    }

    fn damage(&mut self, _: GroupId, _: Slot, payload: &[u8]) -> bool {
        flip(self.0.path(), payload)
    }
}

/// A LevelDB store that supports fault injection at any file operation.
struct LevelDbPlace(TempDir);

impl Default for LevelDbPlace {
    fn default() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }
}

impl Place for LevelDbPlace {
    fn open(&mut self, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(LevelDb::open(self.0.path(), owner)?))
    }

    fn open_failing(&mut self, owner: Owner, call: u64) -> Option<Result<Box<dyn Storage>, StorageError>> {
        let opened = open_leveldb_with_fault(self.0.path(), owner, call);
        Some(opened.map(|storage| -> Box<dyn Storage> { Box::new(storage) }))
    }

    fn damage(&mut self, _: GroupId, _: Slot, payload: &[u8]) -> bool {
        flip(self.0.path(), payload)
    }
}
