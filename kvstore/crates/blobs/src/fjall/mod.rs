//! Blobs in fjall. With key-value separation, its LSM tree holds only ids and offsets, and the blobs are in
//! append-only files that are rewritten once enough of them is garbage.

mod error;
mod journal;
mod version;

use std::{
    ffi::OsStr,
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use fjall::{
    AbstractTree as _, CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions,
    PersistMode,
    config::{BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy},
};
use paxos::internal::directory::{check_file, has_data, with_descriptors};

use self::error::to_io;
use crate::{BlobId, BlobStore, files, store::MAX_OPEN_FILES};

/// Up to five memtables are in memory: the active one, two that wait for the disk, and two that are written
/// but not yet released.
const MEMTABLE_BYTES: u64 = 8 << 20;
/// fjall starts the next blob file once one has this size.
const FILE_BYTES: u64 = 32 << 20;
/// The size of fjall's block cache, which is meant for its index. The caller has its own cache of blobs.
const CACHE_BYTES: u64 = 16 << 20;
/// The share of garbage at which a blob file is rewritten. Trades space against write amplification.
const STALENESS: f32 = 0.4;
/// Less garbage than this is not worth a compaction.
const MIN_GARBAGE_BYTES: u64 = 8 << 20;
/// The open files reserved for journals, flushes and compactions.
const OTHER_FILES: usize = 32;
/// About as many as a flush and a compaction open.
const WORKER_FILES: usize = 8;
/// The disk format of this version of fjall.
const FORMAT: u8 = 3;
/// Shorter than any id, so it names no blob.
const UNUSED_KEY: &[u8] = &[0];

/// A [`BlobStore`] in a fjall database. Blobs are compressed with LZ4.
pub struct FjallBlobs {
    directory: PathBuf,
    blobs: Keyspace,
    database: Database,
    /// The size of the blobs deleted since the last full compaction.
    garbage: AtomicU64,
    /// The bytes put since `put` last sealed the memtable.
    unsealed: Mutex<u64>,
}

impl FjallBlobs {
    /// Opens the store in `directory`, or creates it.
    pub fn open(directory: &Path) -> io::Result<Self> {
        check_format(directory)?;
        protect_blobs(directory)?;
        version::verify_all(directory)?;
        let open = || {
            Database::builder(directory)
                .cache_size(CACHE_BYTES)
                .max_cached_files(Some(MAX_OPEN_FILES as usize - OTHER_FILES))
                .max_journaling_size(64 << 20)
                .journal_compression(CompressionType::None)
                .manual_journal_persist(true)
                // One thread flushes while the other compacts.
                .worker_threads(2)
                .open()
        };
        let mut database = open();
        if matches!(database, Err(fjall::Error::JournalRecovery(_))) {
            journal::truncate(directory)?;
            database = open();
        }
        let failed = |error| match to_io(error) {
            // The store's creation was interrupted.
            error if error.kind() == io::ErrorKind::AlreadyExists => {
                io::Error::new(io::ErrorKind::InvalidData, error)
            }
            error => error,
        };
        let database = database.map_err(failed)?;
        let blobs = database.keyspace("blobs", keyspace_options).map_err(failed)?;
        sync_directories(directory)?;
        // The count of garbage is not stored, so assume that the last process left some.
        let garbage = AtomicU64::new(blobs.disk_space());
        Ok(Self { directory: directory.to_owned(), blobs, database, garbage, unsealed: Mutex::new(0) })
    }

    /// Starts a flush. A worker that cannot open a file fails until the store is reopened, so this first waits for descriptors.
    fn seal(&self) -> fjall::Result<()> {
        let open = |_| fs::read_dir(&self.directory);
        drop(with_descriptors(|| (0..WORKER_FILES).map(open).collect::<io::Result<Vec<_>>>())?);
        self.blobs.rotate_memtable().map(drop)
    }

    /// Seals a full memtable, after waiting for the disk if it is behind. fjall leaves sealing to its
    /// workers, so the memtable would grow without bound while they are busy.
    fn throttle(&self, added: u64) -> fjall::Result<()> {
        let mut unsealed = self.unsealed.lock().unwrap_or_else(PoisonError::into_inner);
        *unsealed += added;
        if *unsealed < MEMTABLE_BYTES {
            return Ok(());
        }
        while self.blobs.sealed_memtable_count() >= 2 {
            // Fails once a worker has failed.
            self.database.persist(PersistMode::Buffer)?;
            thread::sleep(Duration::from_millis(1));
        }
        *unsealed = 0;
        self.seal()
    }

    /// Writes the memtable to disk. fjall also takes this opportunity to delete the files that compactions
    /// have replaced.
    fn flush(&self) -> fjall::Result<()> {
        // fjall does not flush an empty memtable, so write a tombstone first.
        self.blobs.remove(UNUSED_KEY)?;
        self.seal()?;
        // Bounded, because concurrent writes may seal further memtables.
        for _ in 0..500 {
            if self.blobs.sealed_memtable_count() == 0 {
                break;
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// The first pass finds the garbage. Each later pass rewrites half of the stale files, which limits the
    /// temporary space.
    fn compact(&self) -> fjall::Result<()> {
        self.flush()?;
        for pass in 0..8 {
            let before = self.blobs.disk_space();
            self.blobs.major_compact()?;
            self.flush()?;
            if pass > 0 && self.blobs.disk_space() + MIN_GARBAGE_BYTES > before {
                break;
            }
        }
        Ok(())
    }
}

/// Rejects a newer format, for which fjall returns the same error as for a corrupt marker.
fn check_format(directory: &Path) -> io::Result<()> {
    match fs::read(directory.join("version")).as_deref() {
        Ok([b'F', b'J', b'L', format, ..]) if *format > FORMAT => {
            Err(files::unsupported_format(format!("found fjall format {format}, expected {FORMAT}")))
        }
        _ => Ok(()),
    }
}

/// fjall takes a keyspace whose metadata is missing for an unfinished or a deleted one, and removes its files.
fn protect_blobs(directory: &Path) -> io::Result<()> {
    let parent = directory.join("keyspaces");
    let entries = fs::read_dir(&parent).into_iter().flatten().flatten().map(|entry| entry.path());
    let keyspaces: Vec<_> = entries.filter(|path| path.file_name().is_some_and(is_own_keyspace)).collect();
    let has_files =
        |keyspace: &PathBuf| ["tables", "blobs"].iter().any(|name| has_data(&keyspace.join(name)));
    if !keyspaces.iter().any(has_files) && journal::is_empty(directory) {
        return Ok(());
    }
    let keyspace =
        keyspaces.into_iter().max_by_key(|path| has_files(path)).unwrap_or_else(|| parent.join("1"));
    check_metadata(directory, &keyspace).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(io::ErrorKind::InvalidData, error),
        _ => error,
    })
}

/// Keyspace 0 is fjall's list of the others.
fn is_own_keyspace(name: &OsStr) -> bool {
    name.to_str().and_then(|name| name.parse::<u64>().ok()).is_some_and(|number| number > 0)
}

/// Checks the files through which fjall finds `keyspace`.
fn check_metadata(directory: &Path, keyspace: &Path) -> io::Result<()> {
    let catalog = directory.join("keyspaces/0");
    for path in [directory.join("version"), catalog.join("current"), keyspace.join("current")] {
        check_file(&path, 1)?;
    }
    if !has_data(&catalog.join("tables")) {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{} has no tables", catalog.display())));
    }
    journal::newest(directory).map(drop)
}

/// fjall does not sync the directories of a new keyspace.
fn sync_directories(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if path.is_dir() {
            sync_directories(&path)?;
        }
    }
    paxos::internal::directory::sync(directory)
}

fn keyspace_options() -> KeyspaceCreateOptions {
    let separation = KvSeparationOptions::default()
        .separation_threshold(128)
        .file_target_size(FILE_BYTES)
        .staleness_threshold(STALENESS)
        .age_cutoff(0.5);
    KeyspaceCreateOptions::default()
        .with_kv_separation(Some(separation))
        .max_memtable_size(2 * MEMTABLE_BYTES)
        .manual_journal_persist(true)
        .expect_point_read_hits(true)
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0))))
        .filter_block_pinning_policy(PinningPolicy::all(true))
}

/// Big-endian, so that keys sort like ids.
fn to_key(id: BlobId) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&id.group.to_be_bytes());
    key[4..].copy_from_slice(&id.number.to_be_bytes());
    key
}

fn to_id(key: &[u8]) -> io::Result<BlobId> {
    let parse = || {
        let (group, number) = key.split_first_chunk()?;
        Some(BlobId::new(u32::from_be_bytes(*group), u64::from_be_bytes(number.try_into().ok()?)))
    };
    parse().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("malformed blob id {key:02x?}")))
}

impl fmt::Debug for FjallBlobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FjallBlobs").field(&self.directory).finish()
    }
}

impl BlobStore for FjallBlobs {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        let mut batch = self.database.batch();
        for &(id, blob) in blobs {
            batch.insert(&self.blobs, to_key(id), blob);
        }
        let bytes = blobs.iter().map(|(_, blob)| blob.len() as u64).sum();
        batch.commit().map_err(to_io)?;
        self.throttle(bytes).map_err(to_io)
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        Ok(self.blobs.get(to_key(id)).map_err(to_io)?.map(Bytes::from_owner))
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        let mut batch = self.database.batch();
        let mut garbage = 0;
        for key in ids.iter().copied().map(to_key) {
            // A corrupt index must not prevent the deletion.
            garbage += u64::from(self.blobs.size_of(key).ok().flatten().unwrap_or(0));
            batch.remove(&self.blobs, key);
        }
        batch.commit().map_err(to_io)?;
        self.garbage.fetch_add(garbage, Relaxed);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.database.persist(PersistMode::SyncAll).map_err(to_io)
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        with_descriptors(|| {
            let group = self.blobs.range(to_key(from)..=to_key(BlobId::new(from.group, u64::MAX)));
            group.take(limit).map(|entry| to_id(&entry.key().map_err(to_io)?)).collect()
        })
    }

    fn disk_usage(&self) -> io::Result<u64> {
        files::disk_usage(&self.directory)
    }

    fn check_files(&self) -> io::Result<()> {
        check_metadata(&self.directory, self.blobs.path())?;
        check_file(&self.directory.join("lock"), 0)?;
        // The version of keyspace 0 does not change while the store is open.
        if let Some((path, _)) = version::current(&self.directory.join("keyspaces/0"))? {
            check_file(&path, 1)?;
        }
        // A version keeps its tables and blob files from being deleted, but not the file that lists them.
        let version = self.blobs.tree.current_version();
        version.iter_tables().try_for_each(|table| check_file(&table.path, 1).map(drop))?;
        version.blob_files.iter().try_for_each(|file| check_file(file.path(), 1).map(drop))?;
        let list = check_file(&self.blobs.path().join(format!("v{}", version.id())), 1);
        if self.blobs.tree.current_version().id() == version.id() { list.map(drop) } else { Ok(()) }
    }

    /// fjall compacts only when writes fill its memtable, so it would keep deleted blobs on an idle node.
    fn reclaim(&self) -> io::Result<()> {
        if let Err(failed) = self.database.persist(PersistMode::Buffer) {
            // fjall does not say why a worker failed. If it was a corrupt file, a compaction finds that
            // again.
            return Err(to_io(self.blobs.major_compact().err().unwrap_or(failed)));
        }
        if self.garbage.load(Relaxed) < (self.blobs.disk_space() / 4).max(MIN_GARBAGE_BYTES) {
            return Ok(());
        }
        self.garbage.store(0, Relaxed);
        self.compact().map_err(to_io)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::contents;

    #[test]
    fn an_idle_store_reclaims_deleted_blobs() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallBlobs::open(directory.path()).unwrap();
        let ids: Vec<_> = (0..12).map(|number| BlobId::new(0, number)).collect();
        for &id in &ids {
            store.put(&[(id, &contents(id, 1 << 20))]).unwrap();
        }
        store.flush().unwrap();
        let files = || files::disk_usage(store.blobs.path()).unwrap();
        assert!(files() > 12 << 20);
        store.delete(&ids).unwrap();
        store.reclaim().unwrap();
        assert!(files() < 1 << 20, "{} bytes remain", files());
    }

    #[test]
    fn an_older_journal_is_read_and_the_empty_blob_files_of_release_0_3_0_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let id = BlobId::new(0, 1);
        let store = FjallBlobs::open(directory.path()).unwrap();
        store.put(&[(id, &[7; 1000])]).unwrap();
        store.sync().unwrap();
        let blobs = store.blobs.path().join("blobs");
        drop(store);
        // As after a crash between the start of the next journal and the flush.
        fs::write(directory.path().join("1.jnl"), []).unwrap();
        (0..8).for_each(|number| fs::write(blobs.join(number.to_string()), []).unwrap());
        let store = FjallBlobs::open(directory.path()).unwrap();
        store.flush().unwrap();
        assert_eq!(store.get(id).unwrap().unwrap(), [7; 1000][..]);
        assert_eq!((store.blobs.blob_file_count(), blobs.join("7").exists()), (1, false));
    }
}
