//! The log and the memtable: an instance of `rusty-leveldb` that does not know the older tables, and is replaced
//! before it has enough of its own to compact them.

use std::{
    cell::RefCell,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use paxos::StorageError;
use rusty_leveldb::{DB, Options, Status, WriteBatch, infolog::Logger};

use super::{
    encoding::{KEY_BYTES, encode_key},
    env::{Buffer, HeadEnv},
    files::Files,
    manifest::{Counters, Manifest},
};
use crate::log::durable::Key;

pub(super) struct Head {
    db: DB,
    files: Arc<Files>,
    manifest: Buffer,
    /// The size of all changes in the log.
    pub(super) bytes: u64,
}

impl Head {
    /// Writes the changes in `logs` to new tables, and starts a new log.
    pub(super) fn open(
        files: &Arc<Files>,
        counters: Counters,
        logs: Vec<String>,
    ) -> Result<Self, StorageError> {
        let manifest = Buffer::default();
        *manifest.lock() = Manifest { counters, tables: Vec::new() }.encode();
        let options = Options {
            env: Rc::new(Box::new(HeadEnv { files: files.clone(), logs, manifest: manifest.clone() })),
            log: Some(Rc::new(RefCell::new(Logger(Box::new(io::sink()))))),
            // An old log may end in a torn record, and anything appended after it would be unreadable.
            reuse_logs: false,
            reuse_manifest: false,
            // No compression, so that a record can be read without the rest of its block.
            compressor: 0,
            write_buffer_size: usize::MAX,
            ..Options::default()
        };
        let db = call(files, "opening", || DB::open(&files.path, options))?;
        Ok(Self { db, files: files.clone(), manifest, bytes: 0 })
    }

    pub(super) fn write<'a>(
        &mut self,
        changes: impl Iterator<Item = (Key, Option<&'a [u8]>)>,
    ) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        for (key, record) in changes {
            self.bytes += KEY_BYTES + record.map_or(0, |record| record.len() as u64);
            match record {
                Some(record) => batch.put(&encode_key(key), record),
                None => batch.delete(&encode_key(key)),
            }
        }
        call(&self.files, "writing to", || self.db.write(batch, false))
    }

    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        call(&self.files, "syncing", || self.db.flush())
    }

    pub(super) fn get(&mut self, key: Key) -> Result<Option<Bytes>, StorageError> {
        call(&self.files, "reading", || Ok(self.db.get(&encode_key(key))))
    }

    pub(super) fn manifest(&self) -> Result<Manifest, StorageError> {
        let malformed = || StorageError::Corrupt("LevelDB has written a malformed manifest".into());
        Manifest::decode(&self.manifest.lock()).ok_or_else(malformed)
    }

    /// Writes the memtable to a table. Returns the tables that this head has written, at level 0.
    pub(super) fn finish(mut self) -> Result<Manifest, StorageError> {
        // No key is in this range, so nothing is compacted.
        call(&self.files, "writing a table in", || self.db.compact_range(&[0], &[0]))?;
        let mut manifest = self.manifest()?;
        manifest.tables.iter_mut().for_each(|table| table.level = 0);
        Ok(manifest)
    }
}

/// LevelDB ignores some errors of its files, and damage can make it panic. After either it must not write again,
/// even when it is dropped.
pub(super) fn call<T>(
    files: &Files,
    doing: &str,
    call: impl FnOnce() -> Result<T, Status>,
) -> Result<T, StorageError> {
    let why = match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => return files.health().map(|()| value),
        Ok(Err(status)) => status.to_string(),
        Err(_) => "LevelDB panicked".into(),
    };
    Err(files.fail(StorageError::Corrupt(format!("{doing} {}: {why}", files.path.display()))))
}
