//! Storage in SQLite (through `sqlx`).
//!
//! There is one table, `records(grp, slot, record)`, with the primary key `(grp, slot)`. A group's record is
//! at slot 0, and the store record is in group -1. This lets a commit write all kinds of records in one
//! multi-row statement, which is its own transaction. That matters because each statement costs two thread
//! hand-offs, which take longer than SQLite's own work.
//!
//! In WAL mode with full syncs, one sync makes a commit durable. This module runs checkpoints itself, because
//! SQLite ignores errors in automatic checkpoints. A failed sync of the database file must be fatal: a later
//! sync could succeed even though data was lost.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::{
    GroupId, Slot, directory,
    storage::{Finding, Owner, StorageError},
};
use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Row, SqliteConnection,
    sqlite::{
        SqliteAutoVacuum, SqliteConnectOptions, SqliteJournalMode, SqliteLockingMode, SqliteSynchronous,
    },
};

use crate::durable::{
    Changes, Engine, Extent, Key, Ledger, Opening, Store, Visit, require, storage_by_store,
};

const FILE: &str = "sqlite.db";
/// The `grp` value of the store record.
const STORE: i64 = -1;
/// The maximum number of rows written by one statement.
const MAX_ROWS: usize = 512;
/// The number of rows read per statement when the store is opened.
const PAGE_ROWS: usize = 64;
/// The number of record bytes committed between checkpoints.
const CHECKPOINT_BYTES: u64 = 4 << 20;
/// On a small disk, the checkpoint interval is shortened so that this many intervals' worth of data fits.
const CHECKPOINTS_ON_DISK: u64 = 32;
const MIN_CHECKPOINT_BYTES: u64 = 256 << 10;
const PAGE_BYTES: u64 = 4_096;
/// An upper bound on the pages that a row modifies in addition to those holding its record: the path from the
/// root, and the freelist.
const PAGES_OF_ROW: u64 = 4;
/// The estimated size of a row, excluding its record.
const ROW_OVERHEAD_BYTES: usize = 32;
const STATEMENT_CACHE: usize = 128;

/// Storage in SQLite, in WAL mode with full syncs: one sync per write.
///
/// Survives `kill -9` and power failures. Must be used inside a tokio runtime.
#[derive(Debug)]
pub struct Sqlite(Store<SqliteEngine>);

storage_by_store!(Sqlite);

impl Sqlite {
    /// Claims `directory` for `owner`, creating it if necessary. The database is opened later, by
    /// [`recover`](paxos::Storage::recover).
    pub fn open(directory: impl AsRef<Path>, owner: Owner) -> Result<Self, StorageError> {
        let directory = directory.as_ref();
        let engine = SqliteEngine {
            path: directory.join(FILE),
            connection: None,
            uncheckpointed_bytes: 0,
            max_uncheckpointed_bytes: CHECKPOINT_BYTES,
        };
        Store::open(directory, "sqlite", owner, engine).map(Self)
    }
}

/// The free space that the store needs to make progress. The WAL grows until a checkpoint copies it into the
/// database.
pub(crate) fn working_bytes(store: &Path) -> u64 {
    bytes_in_wal(&store.join(FILE)) + 2 * MIN_CHECKPOINT_BYTES
}

fn bytes_in_wal(database: &Path) -> u64 {
    fs::metadata(database.with_extension("db-wal")).map_or(0, |found| found.len())
}

pub(crate) struct SqliteEngine {
    path: PathBuf,
    connection: Option<SqliteConnection>,
    /// Bytes committed since the last checkpoint.
    uncheckpointed_bytes: u64,
    /// A checkpoint runs when `uncheckpointed_bytes` reaches this value.
    max_uncheckpointed_bytes: u64,
}

impl SqliteEngine {
    async fn connect(&mut self, is_new: bool) -> Result<(), StorageError> {
        if !is_new && !self.path.exists() {
            let error = format!("{}: the database is missing", self.path.display());
            return Err(StorageError::Corrupt(error));
        }
        let parent = self.path.parent().unwrap_or(Path::new(".")).to_owned();
        if let Some(space) = directory::disk_space(&parent) {
            let share = space.total / CHECKPOINTS_ON_DISK;
            self.max_uncheckpointed_bytes = share.clamp(MIN_CHECKPOINT_BYTES, CHECKPOINT_BYTES);
        }
        if is_new {
            // Create the file here, because SQLite would leave its permissions to the umask. SQLite's other
            // files inherit the permissions of this one.
            let created = directory::private().append(true).create(true).open(&self.path);
            created.map_err(|error| StorageError::io(format!("creating {}", self.path.display()), error))?;
        }
        let options = SqliteConnectOptions::new()
            .filename(&self.path)
            .create_if_missing(is_new)
            .page_size(4_096)
            .locking_mode(SqliteLockingMode::Exclusive)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Full)
            // Applies only to new databases. One created without this setting reuses free pages but never
            // shrinks.
            .auto_vacuum(SqliteAutoVacuum::Incremental)
            .foreign_keys(false)
            .pragma("wal_autocheckpoint", "0")
            .pragma("temp_store", "memory")
            .statement_cache_capacity(STATEMENT_CACHE)
            .disable_statement_logging();
        let connected = options.connect().await;
        let connected = connected.map_err(|error| storage_error("opening", &self.path, error))?;
        let connection = self.connection.insert(connected);
        let settings =
            sqlx::query("SELECT journal_mode, synchronous FROM pragma_journal_mode, pragma_synchronous")
                .fetch_one(&mut *connection)
                .await
                .and_then(|row| Ok((row.try_get::<String, _>(0)?, row.try_get::<i64, _>(1)?)))
                .map_err(|error| storage_error("reading the settings of", &self.path, error))?;
        if settings != ("wal".to_owned(), 2) {
            return Err(StorageError::io(
                format!("opening {}", self.path.display()),
                io::Error::other(format!(
                    "SQLite did not apply the durability settings; it reports {settings:?}"
                )),
            ));
        }
        if is_new {
            self.execute(
                "CREATE TABLE IF NOT EXISTS records (grp INTEGER NOT NULL, slot INTEGER NOT NULL, \
                 record BLOB NOT NULL, PRIMARY KEY (grp, slot)) WITHOUT ROWID",
            )
            .await?;
            directory::sync(&parent)
                .map_err(|error| StorageError::io(format!("syncing {}", parent.display()), error))?;
        }
        Ok(())
    }

    fn connection(&mut self) -> Result<&mut SqliteConnection, StorageError> {
        let closed = || StorageError::Misuse("the database is closed".into());
        self.connection.as_mut().ok_or_else(closed)
    }

    async fn execute(&mut self, statement: &'static str) -> Result<(), StorageError> {
        let done = sqlx::query(statement).execute(self.connection()?).await;
        done.map_err(|error| storage_error("writing to", &self.path, error))?;
        Ok(())
    }

    async fn put(&mut self, rows: &[(Key, &[u8])]) -> Result<(), StorageError> {
        let Some(last) = rows.last().copied() else {
            return Ok(());
        };
        let count = bucket(rows.len());
        let statement = put_statement(count);
        let mut query = sqlx::query(AssertSqlSafe(statement));
        for (key, record) in rows.iter().copied().chain(std::iter::repeat(last)).take(count) {
            let (group, slot) = columns(key);
            query = query.bind(group).bind(slot).bind(record);
        }
        let done = query.execute(self.connection()?).await;
        done.map_err(|error| storage_error("writing to", &self.path, error))?;
        Ok(())
    }

    async fn delete(&mut self, first: Key, last: Key) -> Result<(), StorageError> {
        let (group, first) = columns(first);
        let (_, last) = columns(last);
        let done = sqlx::query("DELETE FROM records WHERE grp = ? AND slot BETWEEN ? AND ?")
            .bind(group)
            .bind(first)
            .bind(last)
            .execute(self.connection()?)
            .await;
        done.map_err(|error| storage_error("writing to", &self.path, error))?;
        Ok(())
    }

    /// Checks the B-trees, because writing to a damaged tree would spread the damage. Damaged records are
    /// handled by the `durable` module.
    async fn check_structure(&mut self) -> Result<(), StorageError> {
        let row = sqlx::query("PRAGMA quick_check(1)").fetch_one(self.connection()?).await;
        let verdict: Result<String, _> = row.and_then(|row| row.try_get(0));
        match verdict {
            Ok(verdict) if verdict == "ok" => Ok(()),
            Ok(verdict) => Err(StorageError::Corrupt(format!("{}: {verdict}", self.path.display()))),
            Err(error) => Err(storage_error("checking", &self.path, error)),
        }
    }

    async fn free_pages(&mut self) -> Result<i64, StorageError> {
        let row = sqlx::query("PRAGMA freelist_count").fetch_one(self.connection()?).await;
        row.and_then(|row| row.try_get(0)).map_err(|error| storage_error("measuring", &self.path, error))
    }

    async fn checkpoint(&mut self) -> Result<(), StorageError> {
        self.uncheckpointed_bytes = 0;
        // The result is one row: whether it was blocked, pages in the WAL, and pages checkpointed.
        let row = sqlx::query("PRAGMA wal_checkpoint(TRUNCATE)").fetch_one(self.connection()?).await;
        let is_blocked = row.and_then(|row| row.try_get::<i64, _>(0));
        match is_blocked {
            Ok(0) => Ok(()),
            Ok(_) => Err(StorageError::io(
                format!("checkpointing {}", self.path.display()),
                io::Error::other("another connection blocks it"),
            )),
            Err(error) => Err(storage_error("checkpointing", &self.path, error)),
        }
    }
}

impl Engine for SqliteEngine {
    /// Opening checkpoints the whole WAL.
    const OPENING_BYTES: u64 = 2 * CHECKPOINT_BYTES;

    async fn load(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        self.connect(opening.is_new()).await?;
        let statement = format!(
            "SELECT grp, slot, record FROM records WHERE (grp, slot) > (?, ?) ORDER BY grp, slot LIMIT {PAGE_ROWS}"
        );
        let statement = AssertSqlSafe(std::sync::Arc::<str>::from(statement));
        let mut after = (i64::MIN, i64::MIN);
        loop {
            let query = sqlx::query(AssertSqlSafe(std::sync::Arc::clone(&statement.0)));
            let rows = query.bind(after.0).bind(after.1).fetch_all(self.connection()?).await;
            let rows = rows.map_err(|error| storage_error("scanning", &self.path, error))?;
            for row in &rows {
                let columns = row.try_get(0).and_then(|group| Ok((group, row.try_get(1)?)));
                let columns = columns.map_err(|error| storage_error("scanning", &self.path, error))?;
                if columns <= after {
                    let at = self.path.display();
                    return Err(StorageError::Corrupt(format!("{at}: rows are out of order")));
                }
                after = columns;
                if let Some(key) = key(columns) {
                    // Damage may also have changed the column's type. An empty record fails validation later.
                    let record: Vec<u8> = row.try_get(2).unwrap_or_default();
                    visit(key, Some(record.into()));
                }
            }
            if rows.len() < PAGE_ROWS {
                self.check_structure().await?;
                // After a failed sync, data in the page cache may not be on disk. Checkpoint and sync the
                // whole WAL before appending anything to it.
                self.checkpoint().await?;
                return Ok(Vec::new());
            }
        }
    }

    /// A batch is written to the WAL, and later copied to the database with the rest of the WAL.
    fn ensure_space(&mut self, extent: Extent, _: &Ledger) -> Result<(), StorageError> {
        // A record fills all its pages except the last.
        let pages = extent.changes * PAGES_OF_ROW + extent.bytes / (PAGE_BYTES - 100);
        let enough = 2 * (pages * PAGE_BYTES + 2 * CHECKPOINT_BYTES);
        if require(&self.path, enough).is_ok() {
            return Ok(());
        }
        require(&self.path, 2 * pages * PAGE_BYTES + bytes_in_wal(&self.path))
    }

    async fn commit(&mut self, changes: &mut Changes, _: &Ledger, _sync: bool) -> Result<(), StorageError> {
        // Deletes run first, so keep only the last change of each key.
        let changes: BTreeMap<Key, Option<&[u8]>> = changes.iter().collect();
        let mut rows = Vec::with_capacity(changes.len());
        let mut deletes: Vec<(Key, Key)> = Vec::new();
        for (key, record) in &changes {
            match record {
                Some(record) => {
                    self.uncheckpointed_bytes += (record.len() + ROW_OVERHEAD_BYTES) as u64;
                    rows.push((*key, *record));
                }
                None => match deletes.last_mut() {
                    Some((_, last)) if follows(*last, *key) => *last = *key,
                    _ => deletes.push((*key, *key)),
                },
            }
        }
        if deletes.is_empty() && rows.len() <= MAX_ROWS {
            self.put(&rows).await?;
        } else {
            self.execute("BEGIN IMMEDIATE").await?;
            for (first, last) in deletes {
                self.delete(first, last).await?;
            }
            for rows in rows.chunks(MAX_ROWS) {
                self.put(rows).await?;
            }
            self.execute("COMMIT").await?;
        }
        if self.uncheckpointed_bytes >= self.max_uncheckpointed_bytes {
            self.checkpoint().await?;
        }
        Ok(())
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        let mut found = BTreeMap::new();
        // Slots above `i64::MAX` are negative in SQLite, so a query must not span that boundary.
        for run in slots.chunk_by(|one, next| one.0.cast_signed() < next.0.cast_signed()) {
            let (first, last) = (run[0].0.cast_signed(), run[run.len() - 1].0.cast_signed());
            let statement = "SELECT slot, record FROM records WHERE grp = ? AND slot BETWEEN ? AND ?";
            let rows = sqlx::query(statement)
                .bind(i64::from(group.0))
                .bind(first)
                .bind(last)
                .fetch_all(self.connection()?)
                .await
                .map_err(|error| storage_error("reading", &self.path, error))?;
            for row in rows {
                if let (Ok(slot), Ok(record)) = (row.try_get::<i64, _>(0), row.try_get::<Vec<u8>, _>(1)) {
                    found.insert(Slot(slot.cast_unsigned()), Bytes::from(record));
                }
            }
        }
        Ok(slots.iter().map(|slot| found.remove(slot)).collect())
    }

    async fn reclaim_space(&mut self) -> Result<(), StorageError> {
        loop {
            // Vacuuming writes the pages that it moves to the WAL first.
            let before = self.free_pages().await?;
            self.execute("PRAGMA incremental_vacuum(256)").await?;
            self.checkpoint().await?;
            if self.free_pages().await? >= before || require(&self.path, 2 * MIN_CHECKPOINT_BYTES).is_err() {
                return Ok(());
            }
        }
    }

    async fn close(&mut self, _: &Ledger) -> Result<(), StorageError> {
        self.checkpoint().await?;
        match self.connection.take() {
            Some(connection) => {
                connection.close().await.map_err(|error| storage_error("closing", &self.path, error))
            }
            None => Ok(()),
        }
    }
}

/// Rounds a row count up to one of a few statement sizes, so that all statements stay in the prepared
/// statement cache. The caller pads by repeating the last row, which has no effect.
fn bucket(rows: usize) -> usize {
    if rows <= 8 { rows } else { rows.next_multiple_of((rows.next_power_of_two() / 8).max(1)) }
}

fn put_statement(rows: usize) -> String {
    let mut statement = String::from("INSERT OR REPLACE INTO records (grp, slot, record) VALUES (?,?,?)");
    statement.extend(std::iter::repeat_n(",(?,?,?)", rows - 1));
    statement
}

fn columns(key: Key) -> (i64, i64) {
    match key {
        Key::Store => (STORE, 0),
        Key::Group(group) => (group.0.into(), 0),
        Key::Slot(group, slot) => (group.0.into(), slot.0.cast_signed()),
    }
}

/// Returns `None` for an unknown key, which the caller skips. If it was a valid key that got corrupted,
/// verification later reports its record as missing.
fn key((group, slot): (i64, i64)) -> Option<Key> {
    if (group, slot) == (STORE, 0) {
        return Some(Key::Store);
    }
    let group = GroupId(group.try_into().ok()?);
    Some(match slot {
        0 => Key::Group(group),
        slot => Key::Slot(group, Slot(slot.cast_unsigned())),
    })
}

fn follows(last: Key, next: Key) -> bool {
    let (group, slot) = columns(last);
    slot.checked_add(1).map(|slot| (group, slot)) == Some(columns(next))
}

fn storage_error(doing: &str, path: &Path, error: sqlx::Error) -> StorageError {
    const ERROR: i32 = 1;
    const CORRUPT: i32 = 11;
    const FULL: i32 = 13;
    const NOT_A_DATABASE: i32 = 26;
    let doing = format!("{doing} {}", path.display());
    let code = error.as_database_error().and_then(|error| error.code()?.parse::<i32>().ok());
    match code.map(|code| code & 0xff) {
        Some(FULL) => StorageError::io(doing, io::Error::new(io::ErrorKind::StorageFull, error)),
        // The statements are known to be valid, so if SQLite rejects one, the schema is damaged.
        Some(ERROR | CORRUPT | NOT_A_DATABASE) => StorageError::Corrupt(format!("{doing}: {error}")),
        _ if matches!(error, sqlx::Error::ColumnDecode { .. }) => {
            StorageError::Corrupt(format!("{doing}: {error}"))
        }
        _ => StorageError::io(doing, io::Error::other(error)),
    }
}
