//! Code shared by the on-disk backends.
//!
//! An [`Engine`] only stores bytes under keys and commits sets of changes atomically. This module implements
//! the rest of [`Storage`] for all engines: identity, locking and rollback detection ([`directory`]), the
//! index and the checksums that detect missing and stale records ([`ledger`], [`verify`]), failing every call
//! after a fatal error (poisoning), and misuse checks.

mod changes;
mod directory;
mod group_map;
mod ledger;
mod remains;
mod slots;
mod space;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    fmt,
    io::ErrorKind,
    ops::Range,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    Accepted, GroupId, Identity, Slot,
    record::{Records, SlotRecord},
    storage::{Finding, Owner, Recovered, Storage, StorageError, WriteBatch, next_incarnation},
};

#[cfg(any(feature = "leveldb", feature = "sqlite"))]
pub(crate) use self::remains::ignore_damage;
pub(crate) use self::{
    changes::{Changes, Key},
    group_map::GroupMap,
    ledger::Ledger,
    remains::Remains,
    slots::SlotMap,
    space::{Extent, require},
};
use self::{
    directory::Directory,
    ledger::{MAX_SWEPT_SLOTS, MIN_SWEPT_SLOTS, damaged},
    space::{HEADROOM, RESERVE, Reserve},
    verify::Loaded,
};

/// The parameters with which an engine opens its files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opening {
    #[cfg_attr(not(feature = "wal"), allow(dead_code, reason = "records are checked by the caller"))]
    pub(crate) identity: Identity,
    /// The last commit known to have been durable, or 0 if there is none. An engine creates a new database
    /// only if this is 0.
    pub(crate) last_synced: u64,
}

impl Opening {
    /// Whether the store has never had a durable commit.
    pub(crate) fn is_new(&self) -> bool {
        self.last_synced == 0
    }
}

/// The callback that receives an engine's records during loading. The last call for a key wins, and `None`
/// deletes the key.
pub(crate) type Visit<'a> = dyn FnMut(Key, Option<Bytes>) + Send + 'a;

/// The outcome of [`Engine::shrink`].
#[cfg_attr(not(feature = "wal"), allow(dead_code, reason = "only the WAL keeps space for reuse"))]
pub(crate) enum Shrinking {
    /// Nothing more can be freed now.
    Done,
    /// Space was freed, and more may follow.
    Freed,
    /// The engine needs an empty commit, to delete trimmed slots or to move records.
    Commit,
}

/// A key-value engine with atomic, durable commits. It is never called again after a fatal error. A lack of
/// space in `ensure_space` and corruption found by `read` are not fatal.
pub(crate) trait Engine: Send + 'static {
    /// The disk space that opening the files may need.
    const OPENING_BYTES: u64;
    /// The size of the trimmed records that one commit may delete, if deleting has to read them.
    const MAX_SWEPT_BYTES: u64 = u64::MAX;

    /// Opens the engine's files and passes every record to `visit`. Returns findings about the files
    /// themselves; the caller detects damaged, missing and stale records. It may refuse the store, so the data
    /// must be left as it is.
    fn load(
        &mut self,
        opening: Opening,
        visit: &mut Visit<'_>,
    ) -> impl Future<Output = Result<Vec<Finding>, StorageError>> + Send;

    /// Like [`load`](Self::load), for files that may be from different moments. It passes all records that it can find,
    /// in any order, and may change the files. The engine is dropped afterwards.
    fn scavenge(
        &mut self,
        opening: Opening,
        visit: &mut Visit<'_>,
    ) -> impl Future<Output = Result<(), StorageError>> + Send {
        async move { self.load(opening, visit).await.map(drop) }
    }

    /// Prepares for commits, once the loaded records have been accepted.
    fn start(&mut self, _: &Ledger) -> impl Future<Output = Result<(), StorageError>> + Send {
        async { Ok(()) }
    }

    /// Ensures that there is disk space for the next commit, whose size is at most `extent`. Otherwise
    /// returns an error and leaves the stored data unchanged.
    fn ensure_space(&mut self, extent: Extent, ledger: &Ledger) -> Result<(), StorageError>;

    /// Applies `changes` atomically with respect to crashes. If `sync` is set, this commit and all earlier
    /// ones are durable on return. The ledger already reflects the changes, which always include the store
    /// record. The engine may append further changes.
    fn commit(
        &mut self,
        changes: &mut Changes,
        ledger: &Ledger,
        sync: bool,
    ) -> impl Future<Output = Result<(), StorageError>> + Send;

    /// Returns the records of `slots` in order, with `None` for each missing record.
    fn read(
        &mut self,
        group: GroupId,
        slots: &[Slot],
    ) -> impl Future<Output = Result<Vec<Option<Bytes>>, StorageError>> + Send;

    /// Where the records are, and which file seems to be at fault if they are damaged.
    fn describe_files(&self) -> String;

    /// See [`Storage::check_files`].
    fn check_files(&mut self) -> Result<(), StorageError>;

    /// Releases a bounded part of the space of deleted records to the filesystem. Returns whether to call it again.
    fn reclaim_space(&mut self) -> impl Future<Output = Result<bool, StorageError>> + Send {
        async { Ok(false) }
    }

    /// Takes one step to release the space that an idle engine no longer needs, even if space is not scarce.
    fn shrink(&mut self, _: &Ledger) -> Result<Shrinking, StorageError> {
        Ok(Shrinking::Done)
    }

    /// Makes all commits durable and closes the files.
    fn close(&mut self, ledger: &Ledger) -> impl Future<Output = Result<(), StorageError>> + Send;
}

/// Implements [`Storage`] on top of an engine.
pub(crate) struct Store<E> {
    engine: E,
    state: State,
    /// The changes of the last commit, kept to reuse their buffers.
    changes: Changes,
    /// Released to open the store on a full disk.
    reserve: Reserve,
    /// Released when the disk fills up, so that a service can still commit what reads and deletes need.
    headroom: Reserve,
    /// Otherwise every commit needs free space, even within a file that was preallocated.
    overwrites_in_place: bool,
    /// Declared after `engine`, so that the lock is released only after the engine is dropped.
    directory: Directory,
}

enum State {
    /// Before `recover`.
    Opened,
    /// Between `recover` and `close`.
    Running(Ledger),
    /// After the first error.
    Failed(StorageError),
    /// After `close`.
    Closed,
}

impl<E> fmt::Debug for Store<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl<E: Engine> Store<E> {
    /// Claims the directory for `owner` and `backend`. The engine's files are opened later, by `recover`.
    pub(crate) fn open(
        path: &Path,
        backend: &'static str,
        owner: Owner,
        engine: E,
    ) -> Result<Self, StorageError> {
        let directory = Directory::open(path, backend, owner)?;
        let overwrites_in_place = paxos::internal::directory::overwrites_in_place(path);
        let reserved =
            E::OPENING_BYTES.max(if overwrites_in_place { 0 } else { space::MIN_OVERWRITE_RESERVE });
        let [mut reserve, headroom] = [RESERVE, HEADROOM].map(|name| Reserve::open(path, name, reserved));
        if require(path, reserve.bytes()).is_err() {
            reserve.release();
        }
        space::release_inodes_if_needed(path);
        Ok(Self {
            reserve,
            headroom,
            overwrites_in_place,
            directory,
            engine,
            state: State::Opened,
            changes: Changes::default(),
        })
    }

    async fn load(&mut self) -> Result<(Recovered, Ledger), StorageError> {
        let identity = self.directory.identity();
        let mut loaded = Loaded::new(Records::new(identity));
        let opening = Opening { identity, last_synced: self.directory.last_synced() };
        let mut findings = self.engine.load(opening, &mut |key, record| loaded.visit(key, record)).await?;
        let files = self.engine.describe_files();
        let locate = |error| match error {
            StorageError::Corrupt(why) => StorageError::Corrupt(format!("{why} (in {files})")),
            other => other,
        };
        let store = loaded.store(&self.directory).map_err(locate)?;
        let mut verified = loaded.verify(store).map_err(locate)?;
        self.engine.start(&verified.ledger).await?;
        let incarnation = next_incarnation(store.incarnation);
        let ledger = &mut verified.ledger;
        ledger.begin_incarnation(incarnation);
        ledger.seal(&mut verified.repairs);
        let number = ledger.commit();
        self.engine.commit(&mut verified.repairs, ledger, true).await?;
        self.directory.synced(number)?;
        self.directory.sync()?;
        self.reserve.renew(number);
        self.headroom.renew(number);
        space::reserve_inodes(self.directory.path());
        for finding in &findings {
            tracing::warn!(directory = %self.directory, ?finding, "the last write was incomplete");
        }
        for finding in &verified.findings {
            tracing::error!(files, ?finding, "storage is damaged");
        }
        findings.append(&mut verified.findings);
        let recovered = Recovered { identity, incarnation, groups: verified.ledger.recovered(), findings };
        Ok((recovered, verified.ledger))
    }

    /// Returns how many trimmed slots the commit of `batch` has the space to delete.
    fn ensure_space(&mut self, batch: &WriteBatch) -> Result<Extent, StorageError> {
        let State::Running(ledger) = &mut self.state else {
            return Err(misuse("written to"));
        };
        // Deleting must keep up with writing.
        let mut swept =
            Extent { changes: MAX_SWEPT_SLOTS.max(2 * batch.ops.len() as u64), bytes: E::MAX_SWEPT_BYTES };
        loop {
            let extent = ledger.extent(batch, swept);
            let mut ensured = self.engine.ensure_space(extent, ledger);
            if !self.overwrites_in_place {
                ensured = ensured
                    .and_then(|()| require(self.directory.path(), 2 * extent.bytes + space::OVERWRITE_BYTES));
            }
            match ensured {
                Err(StorageError::Full { .. }) if swept.changes > MIN_SWEPT_SLOTS => {
                    swept.changes = MIN_SWEPT_SLOTS;
                }
                Err(StorageError::Full { .. })
                    if ledger.stop_preserving_files() || self.headroom.release() => {}
                ensured => {
                    return ensured.map(|()| Extent { bytes: swept.bytes.max(2 * extent.bytes), ..swept });
                }
            }
        }
    }

    async fn commit(&mut self, batch: &WriteBatch, swept: Extent) -> Result<(), StorageError> {
        let State::Running(ledger) = &mut self.state else {
            return Err(misuse("written to"));
        };
        self.changes.clear();
        ledger.apply(batch, swept, &mut self.changes);
        self.engine.commit(&mut self.changes, ledger, batch.sync).await?;
        if batch.sync {
            self.directory.synced(ledger.commit())?;
        }
        self.reserve.renew(ledger.commit());
        self.headroom.renew(ledger.commit());
        Ok(())
    }

    /// If space is scarce, takes one step to reclaim that of trimmed and removed entries. Later writes normally do
    /// that, but a service stops writing when its disk is nearly full. Returns whether steps may remain.
    async fn reclaim_step(&mut self) -> Result<bool, StorageError> {
        let dropped = self.running("written to")?.dropped_bytes();
        if !space::should_reclaim(self.directory.path(), dropped)
            || self.running("written to")?.preserves_files()
        {
            return Ok(false);
        }
        if self.running("written to")?.is_unswept() {
            return Ok(self.commit_nothing().await? || self.engine.reclaim_space().await?);
        }
        let has_more = self.engine.reclaim_space().await?;
        if !has_more {
            self.running("written to")?.forget_dropped();
        }
        Ok(has_more)
    }

    /// Returns whether steps may remain.
    async fn shrink_step(&mut self) -> Result<bool, StorageError> {
        let State::Running(ledger) = &self.state else {
            return Err(misuse("written to"));
        };
        match self.engine.shrink(ledger)? {
            Shrinking::Done => Ok(false),
            Shrinking::Freed => Ok(true),
            Shrinking::Commit => self.commit_nothing().await,
        }
    }

    /// Commits an empty batch, which deletes trimmed slots. Returns `false` if the disk is too full.
    async fn commit_nothing(&mut self) -> Result<bool, StorageError> {
        let nothing = WriteBatch { sync: true, ops: Vec::new() };
        match self.ensure_space(&nothing) {
            Err(StorageError::Full { .. }) => Ok(false),
            swept => self.commit(&nothing, swept?).await.map(|()| true),
        }
    }

    fn running(&mut self, used: &str) -> Result<&mut Ledger, StorageError> {
        match &mut self.state {
            State::Running(ledger) => Ok(ledger),
            State::Failed(first) => Err(first.poisoned()),
            State::Opened | State::Closed => Err(misuse(used)),
        }
    }

    /// Poisons the store: every later call fails.
    fn fail<T>(&mut self, error: StorageError) -> Result<T, StorageError> {
        self.state = State::Failed(error.clone());
        Err(error)
    }
}

/// Whether a read has failed because its data is gone. That is damage, which says nothing about later writes.
pub(crate) fn is_lost_data(error: &StorageError) -> bool {
    let StorageError::Io { cause, .. } = error else { return false };
    paxos::internal::directory::is_media_error(cause)
        || matches!(cause.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound)
}

/// Whether space or descriptors have run out, which is no loss of data.
fn is_shortage(error: &StorageError) -> bool {
    match error {
        StorageError::Io { cause, .. } => paxos::internal::directory::is_out_of_descriptors(cause),
        other => matches!(other, StorageError::Full { .. }),
    }
}

/// Fails if a file that is in use has been deleted, or is shorter than `bytes`.
pub(crate) fn check_file(path: &Path, bytes: u64) -> Result<(), StorageError> {
    use ErrorKind::{InvalidData, NotADirectory, NotFound, StaleNetworkFileHandle};
    match paxos::internal::directory::check_file(path, bytes) {
        Err(error)
            if matches!(error.kind(), InvalidData | NotADirectory | NotFound | StaleNetworkFileHandle) =>
        {
            Err(StorageError::Corrupt(error.to_string()))
        }
        // Any other error says nothing about the file, and must not cost the node its vote.
        _ => Ok(()),
    }
}

fn misuse(used: &str) -> StorageError {
    StorageError::Misuse(format!("a store can only be {used} after recover and before close"))
}

#[async_trait]
impl<E: Engine> Storage for Store<E> {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        match &self.state {
            State::Opened => {}
            State::Failed(first) => return Err(first.poisoned()),
            State::Running(_) | State::Closed => {
                return Err(StorageError::Misuse(
                    "recover must be called exactly once, before any other method".into(),
                ));
            }
        }
        match self.load().await {
            Ok((recovered, ledger)) => {
                self.state = State::Running(ledger);
                Ok(recovered)
            }
            Err(error) => self.fail(error),
        }
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.running("written to")?.check(&batch)?;
        let written = match self.ensure_space(&batch) {
            Ok(swept) => self.commit(&batch, swept).await,
            Err(full @ StorageError::Full { .. }) => {
                return self.reclaim().await.and(Err(full.with_batch(batch)));
            }
            Err(error) => Err(error),
        };
        written.or_else(|error| self.fail(error))?;
        self.reclaim_step().await.map(drop).or_else(|error| self.fail(error))
    }

    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        self.running("written to")?;
        let step = async { Ok(self.reclaim_step().await? || self.shrink_step().await?) };
        step.await.or_else(|error| self.fail(error))
    }

    async fn check_files(&mut self) -> Result<(), StorageError> {
        self.running("checked")?;
        match self.engine.check_files() {
            Ok(()) => match self.directory.repair() {
                Err(error) if is_shortage(&error) => {
                    tracing::warn!(%error, "cannot check or rewrite a small file yet");
                    Ok(())
                }
                repaired => repaired.map_err(|error| StorageError::Corrupt(error.to_string())),
            },
            Err(error @ StorageError::Corrupt(_)) => Err(error),
            Err(error) => self.fail(error),
        }
    }

    fn paths(&self) -> Vec<PathBuf> {
        self.directory.paths()
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        let ledger = self.running("read")?;
        let records = ledger.records();
        let wanted = ledger.select(group, slots, max_bytes)?;
        let slots: Vec<Slot> = wanted.iter().map(|(slot, _)| *slot).collect();
        if slots.is_empty() {
            return Ok(Vec::new());
        }
        let found = match self.engine.read(group, &slots).await {
            Ok(found) => found,
            Err(error @ StorageError::Corrupt(_)) => return Err(error),
            Err(error) if is_lost_data(&error) => return Err(StorageError::Corrupt(error.to_string())),
            Err(error) => return self.fail(error),
        };
        let mut entries = Vec::with_capacity(wanted.len());
        let mut found = found.into_iter();
        for (slot, checksum) in wanted {
            let record =
                found.next().flatten().ok_or_else(|| damaged(group, slot, "the record is missing"))?;
            if paxos::record::checksum(&record) != Some(checksum) {
                return Err(damaged(group, slot, "the record is not the last one written"));
            }
            match records.decode_slot(group, slot, &record) {
                Ok(SlotRecord::Entry(accepted)) => entries.push((slot, accepted)),
                Ok(SlotRecord::Damaged) => return Err(damaged(group, slot, "lost to earlier damage")),
                Err(error) => return Err(damaged(group, slot, error)),
            }
        }
        Ok(entries)
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Running(ledger) => {
                let closed = match self.engine.close(&ledger).await {
                    Ok(()) => self.directory.synced(ledger.commit()).and_then(|()| self.directory.sync()),
                    Err(error) => Err(error),
                };
                self.directory.unlock();
                closed.or_else(|error| self.fail(error))
            }
            State::Failed(first) => {
                let error = first.poisoned();
                self.state = State::Failed(first);
                Err(error)
            }
            State::Opened | State::Closed => {
                self.directory.unlock();
                Ok(())
            }
        }
    }
}

/// Implements [`Storage`] for a newtype around a [`Store`].
macro_rules! storage_by_store {
    ($name:ident) => {
        #[async_trait::async_trait]
        impl paxos::Storage for $name {
            async fn recover(&mut self) -> Result<paxos::storage::Recovered, paxos::StorageError> {
                self.0.recover().await
            }

            async fn write(&mut self, batch: paxos::storage::WriteBatch) -> Result<(), paxos::StorageError> {
                self.0.write(batch).await
            }

            async fn read(
                &mut self,
                group: paxos::GroupId,
                slots: std::ops::Range<paxos::Slot>,
                max_bytes: usize,
            ) -> Result<Vec<(paxos::Slot, paxos::Accepted)>, paxos::StorageError> {
                self.0.read(group, slots, max_bytes).await
            }

            async fn reclaim(&mut self) -> Result<bool, paxos::StorageError> {
                self.0.reclaim().await
            }

            async fn check_files(&mut self) -> Result<(), paxos::StorageError> {
                self.0.check_files().await
            }

            fn paths(&self) -> Vec<std::path::PathBuf> {
                self.0.paths()
            }

            async fn close(&mut self) -> Result<(), paxos::StorageError> {
                self.0.close().await
            }
        }
    };
}
pub(crate) use storage_by_store;
