//! The engine redb.

use std::{io, ops::Bound, path::Path, sync::Mutex};

use paxos::internal::directory::{self, InUse};
use redb::{
    Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition,
    backends::FileBackend,
};

use super::{
    engine::{Engine, EnginePlugin, EngineView, SCRUB_BYTES, Scan, Visit},
    lock::lock,
};
use crate::verified_redb::VerifiedFile;

/// A copy-on-write B-tree in one file. It reuses free space, but the file rarely shrinks.
pub static REDB: EnginePlugin = EnginePlugin::new("redb", open);

const STATE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
/// For the upper levels of the tree. The kernel caches the rest.
const CACHE_BYTES: usize = 32 << 20;

type Change<'a> = (&'a [u8], Option<&'a [u8]>);

struct Redb {
    database: Database,
    file: VerifiedFile,
    in_use: InUse,
    /// Keeps a commit and a step of the scrub apart.
    committing: Mutex<()>,
}

struct View(ReadOnlyTable<&'static [u8], &'static [u8]>);

fn open(directory: &Path) -> io::Result<Box<dyn Engine>> {
    let path = directory.join("state.redb");
    let disk = directory::with_descriptors(|| {
        directory::private().read(true).write(true).create(true).truncate(false).open(&path)
    })?;
    let file = VerifiedFile::new(FileBackend::new(disk), &path)?;
    let database = converted(|| {
        Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file.clone())?)
    });
    let database = file.check().and(database)?;
    directory::sync(directory)?;
    Ok(Box::new(Redb { database, file, in_use: InUse::new(path)?, committing: Mutex::default() }))
}

impl Engine for Redb {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(View(converted(|| Ok(self.database.begin_read()?.open_table(STATE)?))?)))
    }

    fn commit(&self, batch: &[Change<'_>]) -> io::Result<()> {
        let _committing = lock(&self.committing);
        let committed = converted(|| {
            let mut transaction = self.database.begin_write()?;
            // Without this, opening the file after a crash reads all of it.
            transaction.set_quick_repair(true);
            write(&mut transaction.open_table(STATE)?, batch)?;
            Ok(transaction.commit()?)
        });
        self.file.check().and(committed)
    }

    fn check_files(&self) -> io::Result<()> {
        self.in_use.check(1)
    }

    fn scrub(&self, position: &mut Vec<u8>) -> io::Result<Option<u64>> {
        let _committing = lock(&self.committing);
        Ok(self.file.scrub(position, SCRUB_BYTES)?)
    }
}

fn write(table: &mut Table<'_, &[u8], &[u8]>, mut batch: &[Change<'_>]) -> Result<(), redb::Error> {
    while let Some(&(key, value)) = batch.split_off_first() {
        let Some(value) = value else {
            table.remove(key)?;
            continue;
        };
        if table.insert(key, value)?.is_some() {
            continue;
        }
        // New keys often follow each other. A cursor fills whole pages with them.
        let mut cursor = table.lower_bound_mut(Bound::Excluded(key))?;
        let end = cursor.peek_next()?.map(|(key, _)| key.value().to_vec());
        while let [(key, Some(value)), rest @ ..] = batch
            && end.as_ref().is_none_or(|end| **key < **end)
        {
            cursor.insert_before(key, value)?;
            batch = rest;
        }
        cursor.close()?;
    }
    Ok(())
}

impl EngineView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        converted(|| Ok(self.0.get(key)?.map(|value| value.value().to_vec())))
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        converted(|| {
            let mut entries = scan.order(self.0.range(scan.start..scan.end)?);
            while entries.next().transpose()?.is_some_and(|(key, value)| visit(key.value(), value.value())) {}
            Ok(())
        })
    }
}

fn converted<T>(operation: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    operation().map_err(|error| match error {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(_) | redb::Error::TableDoesNotExist(_) => {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        }
        error => io::Error::other(error.to_string()),
    })
}
