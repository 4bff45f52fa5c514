//! A [`BlobStore`] in one table of a redb database.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use kvstore_blobs::{BlobId, BlobStore};
use redb::{
    Database, Durability, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition,
};

type Key = (u32, u64);

const BLOBS: TableDefinition<'_, Key, &[u8]> = TableDefinition::new("blobs");
const CACHE_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct RedbValues {
    database: Database,
    path: PathBuf,
}

impl RedbValues {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let path = directory.join("values.redb");
        let database = io(|| Ok(Database::builder().set_cache_size(CACHE_BYTES).create(&path)?))?;
        let store = Self { database, path };
        // Creates the table.
        store.sync()?;
        fs::File::open(directory)?.sync_all()?;
        Ok(store)
    }

    fn read<T>(&self, read: impl FnOnce(ReadOnlyTable<Key, &[u8]>) -> redb::Result<T>) -> io::Result<T> {
        io(|| Ok(read(self.database.begin_read()?.open_table(BLOBS)?)?))
    }

    fn write(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut Table<'_, Key, &'static [u8]>) -> redb::Result,
    ) -> io::Result<()> {
        io(|| {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(durability)?;
            change(&mut transaction.open_table(BLOBS)?)?;
            Ok(transaction.commit()?)
        })
    }
}

/// The kind of the error tells `kvstore` whether to rebuild the store from other nodes.
fn io<T>(operation: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    operation().map_err(|error| match error {
        redb::Error::Io(error) => error,
        redb::Error::Corrupted(why) => io::Error::new(io::ErrorKind::InvalidData, why),
        redb::Error::DatabaseAlreadyOpen => io::ErrorKind::ResourceBusy.into(),
        other => io::Error::other(other.to_string()),
    })
}

impl BlobStore for RedbValues {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        self.write(Durability::None, |table| {
            blobs.iter().try_for_each(|(id, blob)| table.insert((id.group, id.number), blob).map(drop))
        })
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        self.read(|table| {
            Ok(table.get((id.group, id.number))?.map(|blob| Bytes::copy_from_slice(blob.value())))
        })
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        self.write(Durability::None, |table| {
            ids.iter().try_for_each(|id| table.remove((id.group, id.number)).map(drop))
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.write(Durability::Immediate, |_| Ok(()))
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        self.read(|table| {
            let rows = table.range((from.group, from.number)..=(from.group, u64::MAX))?.take(limit);
            rows.map(|row| Ok(BlobId::new(from.group, row?.0.value().1))).collect()
        })
    }

    fn disk_usage(&self) -> io::Result<u64> {
        Ok(fs::metadata(&self.path)?.len())
    }

    fn check_files(&self) -> io::Result<()> {
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display()));
        fs::metadata(&self.path).map(drop).map_err(named)
    }
}
