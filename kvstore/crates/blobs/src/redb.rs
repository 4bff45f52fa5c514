//! Blobs in redb, a copy-on-write B-tree in one file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use redb::{Database, Durability, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition};

use crate::{BlobId, BlobStore, files};

type Key = (u32, u64);

const BLOBS: TableDefinition<'_, Key, &[u8]> = TableDefinition::new("blobs");
/// A second copy of the keys of `BLOBS`, because iterating over that table would read every blob.
const IDS: TableDefinition<'_, Key, ()> = TableDefinition::new("ids");
/// The size of redb's cache, which is meant for its index and for unwritten pages. The caller has its own
/// cache of blobs.
const CACHE_BYTES: usize = 32 << 20;

/// A [`BlobStore`] in a redb database. It reuses the space of deleted blobs, but its file rarely shrinks.
#[derive(Debug)]
pub struct RedbBlobs {
    file: PathBuf,
    database: Database,
}

impl RedbBlobs {
    /// Opens the store in `directory`, or creates it.
    pub fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let file = directory.join("blobs.redb");
        let database = io(|| Ok(Database::builder().set_cache_size(CACHE_BYTES).create(&file)?))?;
        let store = Self { file, database };
        // Creates the tables.
        store.write(|_, _| Ok(()))?;
        #[cfg(unix)]
        fs::File::open(directory)?.sync_all()?;
        Ok(store)
    }

    /// Commits a change without syncing it.
    fn write(
        &self,
        change: impl FnOnce(&mut Table<'_, Key, &'static [u8]>, &mut Table<'_, Key, ()>) -> redb::Result,
    ) -> io::Result<()> {
        io(|| {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(Durability::None)?;
            change(&mut transaction.open_table(BLOBS)?, &mut transaction.open_table(IDS)?)?;
            Ok(transaction.commit()?)
        })
    }
}

const fn to_key(id: BlobId) -> Key {
    (id.group, id.number)
}

/// Runs `operation` and converts its error.
fn io<T>(operation: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    operation().map_err(|error| match error {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(_) => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        redb::Error::DatabaseAlreadyOpen => {
            io::Error::new(io::ErrorKind::ResourceBusy, "another process has the store open")
        }
        error => io::Error::other(error.to_string()),
    })
}

impl BlobStore for RedbBlobs {
    fn put(&self, new: &[(BlobId, &[u8])]) -> io::Result<()> {
        self.write(|blobs, ids| {
            for &(id, blob) in new {
                blobs.insert(to_key(id), blob)?;
                ids.insert(to_key(id), ())?;
            }
            Ok(())
        })
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        io(|| {
            let blobs = self.database.begin_read()?.open_table(BLOBS)?;
            Ok(blobs.get(to_key(id))?.map(|blob| Bytes::copy_from_slice(blob.value())))
        })
    }

    fn delete(&self, old: &[BlobId]) -> io::Result<()> {
        self.write(|blobs, ids| {
            for &id in old {
                blobs.remove(to_key(id))?;
                ids.remove(to_key(id))?;
            }
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        io(|| {
            let mut transaction = self.database.begin_write()?;
            // Without this, opening the file after a crash reads all of it.
            transaction.set_quick_repair(true);
            Ok(transaction.commit()?)
        })
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        io(|| {
            let ids = self.database.begin_read()?.open_table(IDS)?;
            let group = ids.range(to_key(from)..=(from.group, u64::MAX))?;
            group.take(limit).map(|entry| Ok(BlobId::new(from.group, entry?.0.value().1))).collect()
        })
    }

    fn disk_usage(&self) -> io::Result<u64> {
        files::disk_usage(&self.file)
    }
}
