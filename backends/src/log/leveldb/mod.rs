//! Storage in LevelDB (the `rusty-leveldb` crate).
//!
//! The directory is an ordinary LevelDB database. The crate writes its log and its tables ([`head`]), but never
//! compacts it: its compactions run inside a write, have no size limit, and drop nothing once an iterator has
//! been used. A replicated log does not need them, because its entries expire in the order in which they were
//! written. So all new tables stay at level 0, an index in memory finds the records ([`tables`]), and the
//! [`engine`] deletes tables whole, oldest first, after moving the few records that are still current.
//!
//! On its own, the crate never syncs, and it keeps running after errors; [`files`] changes both. Missing, stale and
//! damaged records are detected by the `durable` module, which all engines share.

pub(crate) mod encoding;
mod engine;
mod env;
pub(crate) mod files;
mod head;
pub(crate) mod manifest;
pub(crate) mod scan;
mod tables;

use std::path::Path;

use paxos::storage::{Owner, StorageError};

use self::engine::LevelDbEngine;
pub(crate) use self::engine::working_bytes;
use crate::log::durable::{Remains, Store, storage_by_store};

/// Durable storage in LevelDB, with one synced log append per write.
///
/// Survives `kill -9` and power failures. After every 8 MiB, a [`write`](paxos::Storage::write) also writes a
/// table, which takes tens of milliseconds.
#[derive(Debug)]
pub struct LevelDb(Store<LevelDbEngine>);

storage_by_store!(LevelDb);

impl LevelDb {
    /// Claims `directory` for `owner`, creating it if necessary. The files are opened later, by
    /// [`recover`](paxos::Storage::recover).
    pub fn open(directory: impl AsRef<Path>, owner: Owner) -> Result<Self, StorageError> {
        open_leveldb_with_fault(directory, owner, u64::MAX)
    }
}

pub(crate) async fn remains(directory: &Path, owner: Owner) -> Result<Option<Remains>, StorageError> {
    let engine = |directory: &Path| LevelDbEngine::new(directory.join("leveldb"), u64::MAX);
    Remains::find(directory, "leveldb", owner, engine).await
}

/// Like [`LevelDb::open`], but LevelDB's file operation number `call`, counted from 0, fails with an I/O error.
pub fn open_leveldb_with_fault(
    directory: impl AsRef<Path>,
    owner: Owner,
    call: u64,
) -> Result<LevelDb, StorageError> {
    let directory = directory.as_ref();
    Store::open(directory, "leveldb", owner, LevelDbEngine::new(directory.join("leveldb"), call)).map(LevelDb)
}
