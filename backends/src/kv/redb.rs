//! The engine redb.

use std::{io, path::Path};

use paxos::directory::{self, InUse};
use redb::{Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use super::engine::{Engine, EnginePlugin, EngineView, Scan, Visit};

/// A copy-on-write B-tree in one file. It reuses free space, but the file rarely shrinks.
pub static REDB: EnginePlugin =
    EnginePlugin { batch_bytes: BATCH_BYTES, ..EnginePlugin::new("redb", open).without_checksums() };

const STATE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
/// For the upper levels of the tree. The kernel caches the rest.
const CACHE_BYTES: usize = 32 << 20;
/// Each change rewrites scattered pages, and the log's syncs wait while the disk writes them.
const BATCH_BYTES: usize = 512 << 10;

struct Redb(Database, InUse);
struct View(ReadOnlyTable<&'static [u8], &'static [u8]>);

fn open(path: &Path) -> io::Result<Box<dyn Engine>> {
    let file = path.join("state.redb");
    let database = converted(|| Ok(Database::builder().set_cache_size(CACHE_BYTES).create(&file)?))?;
    directory::sync(path)?;
    Ok(Box::new(Redb(database, InUse::new(file)?)))
}

impl Engine for Redb {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(View(converted(|| Ok(self.0.begin_read()?.open_table(STATE)?))?)))
    }

    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        converted(|| {
            let mut transaction = self.0.begin_write()?;
            // Without this, opening the file after a crash reads all of it.
            transaction.set_quick_repair(true);
            let mut table = transaction.open_table(STATE)?;
            for &(key, value) in batch {
                match value {
                    Some(value) => table.insert(key, value)?,
                    None => table.remove(key)?,
                };
            }
            drop(table);
            Ok(transaction.commit()?)
        })
    }

    fn check_files(&self) -> io::Result<()> {
        self.1.check(1)
    }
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
        // redb has no error of its own for a format that is newer than it knows.
        redb::Error::Corrupted(why) if why.starts_with("Expected file format version") => {
            io::Error::other(why)
        }
        redb::Error::Corrupted(_) | redb::Error::TableDoesNotExist(_) => {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        }
        error => io::Error::other(error.to_string()),
    })
}
