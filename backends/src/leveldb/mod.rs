//! Storage in LevelDB (the `rusty-leveldb` crate).
//!
//! On its own, that crate never syncs, and it keeps running after errors. [`env`] makes it durable by
//! providing files that sync on flush and reject all operations after the first error. Missing, stale and
//! damaged records are detected by the `durable` module, which all engines share.
//!
//! The key of a group record is `group u32, 'h'`, that of a slot record is `group u32, 'a', slot u64`, and
//! that of the store record is `0xFFFFFFFF, "store"`. Integers are big-endian, so that a group's slots sort
//! in order.

mod env;

use std::{
    any::Any,
    cell::RefCell,
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
};

use bytes::{BufMut, Bytes};
use paxos::{
    GroupId, Slot,
    directory::{self, DiskSpace},
    storage::{Finding, Owner, StorageError},
};
use rusty_leveldb::{DB, DBIterator, LdbIterator, Options, Status, infolog::Logger};

use self::env::{DurableEnv, Health, Messages};
use crate::durable::{
    Changes, Engine, Extent, Key, Ledger, Opening, Store, Visit, disk_full, storage_by_store,
};

/// The amount of data that LevelDB buffers before writing it to a table.
const MEMTABLE_BYTES: u64 = 8 << 20;
/// On a small disk, the memtable is shrunk so that this many memtables fit on the disk.
const MEMTABLES_ON_DISK: u64 = 32;
const MIN_MEMTABLE_BYTES: u64 = 256 << 10;
/// The most that one compaction writes before it deletes its inputs.
const MAX_COMPACTION_BYTES: u64 = 64 << 20;
const MAX_OPEN_TABLES: usize = 200;
/// The number of levels needed to hold `MAX_COMPACTION_BYTES`.
const MERGED_LEVELS: usize = 3;
/// The space allowed for LevelDB's small auxiliary files.
const SMALL_FILES_BYTES: u64 = 256 << 10;

/// An upper bound on LevelDB's overhead per key, excluding the record.
const KEY_BYTES: u64 = 32;
const DIRECTORY: &str = "leveldb";
const GROUP: u8 = b'h';
const SLOT: u8 = b'a';
const STORE_KEY: &[u8] = b"\xff\xff\xff\xffstore";

/// Durable storage in LevelDB, with one synced log append per write.
///
/// Survives `kill -9` and power failures. LevelDB occasionally compacts inside
/// [`write`](paxos::Storage::write), which delays that call by tens to hundreds of milliseconds.
#[derive(Debug)]
pub struct LevelDb(Store<LevelDbEngine>);

storage_by_store!(LevelDb);

impl LevelDb {
    /// Claims `directory` for `owner`, creating it if necessary. The files are opened later, by
    /// [`recover`](paxos::Storage::recover).
    pub fn open(directory: impl AsRef<Path>, owner: Owner) -> Result<Self, StorageError> {
        Self::open_with_fault(directory, owner, u64::MAX)
    }

    /// For tests: like [`open`](Self::open), but LevelDB's file operation number `call`, counted from 0,
    /// fails with an I/O error.
    #[doc(hidden)]
    pub fn open_with_fault(
        directory: impl AsRef<Path>,
        owner: Owner,
        call: u64,
    ) -> Result<Self, StorageError> {
        let directory = directory.as_ref();
        let engine =
            LevelDbEngine { path: directory.join(DIRECTORY), health: Health::failing_at(call), db: None };
        Store::open(directory, "leveldb", owner, engine).map(Self)
    }
}

pub(crate) struct LevelDbEngine {
    path: PathBuf,
    health: Arc<Health>,
    db: Option<DB>,
}

impl LevelDbEngine {
    /// Runs one operation and catches panics, which damaged tables can cause. An error recorded by the file
    /// layer takes precedence over the error that LevelDB reports.
    fn run<T>(
        &mut self,
        doing: &str,
        operation: impl FnOnce(&mut DB) -> Result<T, Status>,
    ) -> Result<T, StorageError> {
        let Some(db) = &mut self.db else {
            return Err(StorageError::Misuse(format!("{doing} a closed database")));
        };
        let result = catch_unwind(AssertUnwindSafe(|| operation(db)));
        self.outcome(doing, result)
    }

    fn outcome<T>(
        &self,
        doing: &str,
        result: std::thread::Result<Result<T, Status>>,
    ) -> Result<T, StorageError> {
        let at = self.path.display();
        let error = match (self.health.failure(), result) {
            (Some(failure), _) => return Err(failure),
            (None, Ok(Ok(value))) => return Ok(value),
            (None, Ok(Err(status))) => StorageError::Corrupt(format!("{doing} {at}: {status}")),
            (None, Err(panic)) => {
                StorageError::Corrupt(format!("{doing} {at}: LevelDB panicked: {}", message(&*panic)))
            }
        };
        // The database is in an unknown state, so it must not write again, even when dropped.
        self.health.fail(error.clone());
        Err(error)
    }
}

impl Drop for LevelDbEngine {
    fn drop(&mut self) {
        // A database that has panicked may panic again when dropped.
        let db = self.db.take();
        drop(catch_unwind(AssertUnwindSafe(|| drop(db))));
    }
}

/// The free space that the store needs to make progress: enough for the largest compaction.
pub(crate) fn working_bytes(store: &Path) -> u64 {
    compaction_bytes(&store.join(DIRECTORY)).unwrap_or_default() + 2 * SMALL_FILES_BYTES
}

/// The most that a compaction of the tables in `path` may write before it deletes anything.
fn compaction_bytes(path: &Path) -> io::Result<u64> {
    Ok(bytes_in(path)?.min(MAX_COMPACTION_BYTES))
}

/// The total size of the files in a directory.
fn bytes_in(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        match entry?.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => bytes += found?.len(),
        }
    }
    Ok(bytes)
}

impl Engine for LevelDbEngine {
    /// Opening converts the log into a table.
    const OPENING_BYTES: u64 = 2 * MEMTABLE_BYTES;

    async fn load(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        let path = self.path.clone();
        if !opening.is_new() && !path.join("CURRENT").exists() {
            let error = format!("{}: the database, or its file CURRENT, is missing", path.display());
            return Err(StorageError::Corrupt(error));
        }
        let total = self.path.parent().and_then(directory::disk_space).map_or(u64::MAX, |space| space.total);
        let options = options(&self.health, total);
        let opened = catch_unwind(AssertUnwindSafe(|| DB::open(&path, options)));
        self.db = Some(self.outcome("opening", opened)?);
        self.run("scanning", |db| {
            let mut records = db.new_iter()?;
            records.seek_to_first();
            while let Some((key, record)) = records.current() {
                if let Some(key) = decode_key(&key) {
                    visit(key, Some(record));
                }
                records.advance();
            }
            Ok(Vec::new())
        })
    }

    /// A batch is written twice: to the log and later to a table. In addition, any write may start a
    /// compaction, which deletes its inputs only after writing all its output and cannot be rolled back if it
    /// fails.
    fn ensure_space(&mut self, extent: Extent, _: &Ledger) -> Result<(), StorageError> {
        let Some(DiskSpace { free, .. }) = directory::disk_space(&self.path) else {
            return Ok(());
        };
        let batch = 2 * (extent.bytes + extent.changes * KEY_BYTES) + SMALL_FILES_BYTES;
        if free >= batch + MAX_COMPACTION_BYTES {
            return Ok(());
        }
        let compaction = compaction_bytes(&self.path)
            .map_err(|error| StorageError::io(format!("listing {}", self.path.display()), error))?;
        let needed = batch + compaction;
        if free < needed { Err(disk_full(&self.path, needed, free)) } else { Ok(()) }
    }

    async fn commit(&mut self, changes: &mut Changes, _: &Ledger, sync: bool) -> Result<(), StorageError> {
        let mut batch = rusty_leveldb::WriteBatch::default();
        for (key, record) in changes.iter() {
            let key = encode_key(key);
            match record {
                Some(record) => batch.put(&key, record),
                None => batch.delete(&key),
            }
        }
        self.run("writing to", |db| db.write(batch, sync))
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        self.run("reading", |db| {
            let mut records = db.new_iter()?;
            let mut found = Vec::with_capacity(slots.len());
            for slot in slots {
                let wanted = encode_key(Key::Slot(group, *slot));
                let at = |records: &DBIterator| records.current().filter(|(key, _)| *key == wanted);
                // Slots are usually consecutive, so the iterator is often in position already.
                let mut record = at(&records);
                if record.is_none() {
                    records.seek(&wanted);
                    record = at(&records);
                }
                found.push(record.map(|(_, record)| record));
                records.advance();
            }
            Ok(found)
        })
    }

    /// Forces a compaction. Otherwise deleted records disappear only when later writes trigger one.
    async fn reclaim_space(&mut self) -> Result<(), StorageError> {
        let has_space = match (directory::disk_space(&self.path), bytes_in(&self.path)) {
            (Some(space), Ok(held)) => held <= MAX_COMPACTION_BYTES && space.free >= held + SMALL_FILES_BYTES,
            _ => false,
        };
        if !has_space {
            return Ok(());
        }
        self.run("compacting", |db| {
            // Each call compacts one level.
            (0..MERGED_LEVELS).try_for_each(|_| db.compact_range(&[], STORE_KEY))
        })
    }

    async fn close(&mut self, _: &Ledger) -> Result<(), StorageError> {
        self.run("closing", DB::close)?;
        let db = self.db.take();
        self.outcome("closing", catch_unwind(AssertUnwindSafe(|| drop(db))).map(Ok))
    }
}

/// The LevelDB options for a disk of `disk_bytes`.
fn options(health: &Arc<Health>, disk_bytes: u64) -> Options {
    let memtable_bytes = (disk_bytes / MEMTABLES_ON_DISK).clamp(MIN_MEMTABLE_BYTES, MEMTABLE_BYTES);
    Options {
        env: Rc::new(Box::new(DurableEnv::new(Arc::clone(health)))),
        log: Some(Rc::new(RefCell::new(Logger(Box::new(Messages::new(Arc::clone(health))))))),
        // An old log may end in a torn record, and anything appended after it would be unreadable.
        reuse_logs: false,
        reuse_manifest: false,
        max_open_files: MAX_OPEN_TABLES,
        write_buffer_size: memtable_bytes as usize,
        ..Options::default()
    }
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

fn encode_key(key: Key) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + 1 + 8);
    match key {
        Key::Store => bytes.put_slice(STORE_KEY),
        Key::Group(group) => {
            bytes.put_u32(group.0);
            bytes.put_u8(GROUP);
        }
        Key::Slot(group, slot) => {
            bytes.put_u32(group.0);
            bytes.put_u8(SLOT);
            bytes.put_u64(slot.0);
        }
    }
    bytes
}

/// Returns `None` for an unknown key, which the caller skips. If it was a valid key that got corrupted,
/// verification later reports its record as missing.
fn decode_key(key: &[u8]) -> Option<Key> {
    if key == STORE_KEY {
        return Some(Key::Store);
    }
    let (group, rest) = key.split_first_chunk::<4>()?;
    let group = GroupId(u32::from_be_bytes(*group));
    match *rest {
        [GROUP] => Some(Key::Group(group)),
        [SLOT, ref slot @ ..] => {
            let slot = u64::from_be_bytes(slot.try_into().ok()?);
            Some(Key::Slot(group, Slot(slot)))
        }
        _ => None,
    }
}
