//! Blobs in redb, a copy-on-write B-tree in one file.

mod file;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::internal::directory::InUse;
use paxos_backends::internal::VerifiedFile;
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition, WriteTransaction,
};

use self::file::File;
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
    path: PathBuf,
    database: Database,
    file: File,
    /// Between the database and `file`.
    verified: VerifiedFile,
    /// `None` in tests without a file.
    in_use: Option<InUse>,
}

impl RedbBlobs {
    /// Opens the store in `directory`, or creates it.
    pub fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let path = directory.join("blobs.redb");
        let store = Self::with_file(File::open(&path)?, path, CACHE_BYTES)?;
        #[cfg(unix)]
        fs::File::open(directory)?.sync_all()?;
        Ok(store)
    }

    fn with_file(file: File, path: PathBuf, cache_bytes: usize) -> io::Result<Self> {
        let verified = VerifiedFile::new(file.clone(), &path)?;
        let database = io(|| {
            Ok(Database::builder().set_cache_size(cache_bytes).create_with_backend(verified.clone())?)
        });
        let database = verified.check().and(database)?;
        let store = Self { in_use: InUse::new(path.clone()).ok(), path, database, file, verified };
        // Creates the tables.
        store.write(|_, _| Ok(()))?;
        Ok(store)
    }

    /// Commits a change without syncing it.
    fn write(
        &self,
        change: impl FnOnce(&mut Table<'_, Key, &'static [u8]>, &mut Table<'_, Key, ()>) -> redb::Result,
    ) -> io::Result<()> {
        self.commit(|transaction| {
            transaction.set_durability(Durability::None)?;
            Ok(change(&mut transaction.open_table(BLOBS)?, &mut transaction.open_table(IDS)?)?)
        })
    }

    fn commit(
        &self,
        prepare: impl FnOnce(&mut WriteTransaction) -> Result<(), redb::Error>,
    ) -> io::Result<()> {
        io(|| {
            let mut transaction = self.database.begin_write()?;
            self.file.check()?;
            prepare(&mut transaction)?;
            Ok(transaction.commit()?)
        })?;
        self.file.check()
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
        self.commit(|transaction| {
            // Without this, opening the file after a crash reads all of it.
            transaction.set_quick_repair(true);
            Ok(())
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
        files::disk_usage(&self.path)
    }

    fn check_files(&self) -> io::Result<()> {
        self.in_use.as_ref().map_or(Ok(()), |file| file.check(1))
    }

    /// Only reports a damaged page, or a failed write, after which the store must be reopened.
    fn reclaim(&self) -> io::Result<()> {
        self.verified.check().and_then(|()| self.file.check())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    };

    use redb::{BackendError, StorageBackend, backends::InMemoryBackend};

    use super::*;
    use crate::conformance::contents;

    /// A disk that is full after a number of writes.
    #[derive(Clone, Debug)]
    struct Disk(Arc<InMemoryBackend>, Arc<AtomicI64>);

    impl Disk {
        fn allocate(&self) -> io::Result<()> {
            if self.1.fetch_sub(1, Relaxed) > 0 { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
        }

        /// Opens the store without a cache, and lets the disk take `writes` more.
        fn open(&self, writes: i64) -> RedbBlobs {
            self.1.store(i64::MAX, Relaxed);
            let store = RedbBlobs::with_file(File::new(self.clone()), PathBuf::new(), 0).unwrap();
            self.1.store(writes, Relaxed);
            store
        }
    }

    impl StorageBackend for Disk {
        fn len(&self) -> Result<u64, BackendError> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.allocate()?;
            self.0.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(self.allocate()?)
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.allocate()?;
            self.0.write(offset, data)
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_page_in_the_wrong_place_or_with_a_flipped_bit_is_never_an_answer() {
        let ids: Vec<_> = (0..300).map(|number| BlobId::new(0, number)).collect();
        let directory = tempfile::tempdir().unwrap();
        let store = RedbBlobs::open(directory.path()).unwrap();
        for part in ids.chunks(100) {
            part.iter().for_each(|id| store.put(&[(*id, &contents(*id, 200))]).unwrap());
            store.sync().unwrap();
        }
        let path = store.path.clone();
        drop(store);
        let intact = fs::read(&path).unwrap();
        let pages: Vec<_> = (4096..intact.len()).step_by(4096).filter(|at| intact[*at] != 0).collect();
        let mut found = 0;
        for (&at, is_flip) in pages.iter().flat_map(|at| [(at, true), (at, false)]) {
            let mut bytes = intact.clone();
            if is_flip {
                bytes[at + 2] ^= 1;
            } else {
                bytes.copy_within(at - 4096..at, at);
            }
            fs::write(&path, bytes).unwrap();
            let verified = RedbBlobs::open(directory.path()).and_then(|store| {
                assert_eq!(store.list(ids[0], 1_000)?, ids);
                ids.iter().try_for_each(|id| {
                    store.get(*id).map(|blob| assert!(blob.unwrap() == contents(*id, 200)))
                })
            });
            assert!(verified.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData));
            found += usize::from(verified.is_err());
        }
        assert!(found > 30);
    }

    #[test]
    #[ignore = "slow"]
    fn a_full_disk_fails_writes_but_no_reads_and_loses_nothing_that_was_synced() {
        let id = |number| BlobId::new(0, number);
        let blob = |number| contents(id(number), 9_000);
        for writes in (0..120).step_by(7) {
            let disk = Disk(Arc::default(), Arc::default());
            let store = disk.open(writes);
            let mut stored = 0;
            let mut synced = 0;
            let error = loop {
                let Err(error) = store.put(&[(id(stored), &blob(stored))]).and_then(|()| {
                    stored += 1;
                    if stored % 3 == 0 { store.sync().map(|()| synced = stored) } else { Ok(()) }
                }) else {
                    continue;
                };
                break error;
            };
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            assert!(store.sync().is_err() && store.delete(&[id(0)]).is_err() && store.reclaim().is_err());
            let assert_has = |store: RedbBlobs, count| {
                (0..count)
                    .for_each(|number| assert!(store.get(id(number)).unwrap().unwrap() == blob(number)));
            };
            assert_has(store, stored);
            assert_has(disk.open(i64::MAX), synced);
        }
    }
}
