//! Storage in SQLite (through `sqlx`).
//!
//! There is one table, `records(grp, slot, record)`, with the primary key `(grp, slot)`. A group's record is
//! at slot 0, and the store record is in group -1. This lets a commit write all kinds of records in one
//! multi-row statement, which is its own transaction. That matters because each statement costs two thread
//! hand-offs, which take longer than SQLite's own work. The table has row ids: without them the records
//! would be part of the keys, and a comparison would read a large record whole.
//!
//! In WAL mode with full syncs, one sync makes a commit durable. This module runs checkpoints itself, because
//! SQLite ignores errors in automatic checkpoints. A failed sync of the database file must be fatal: a later
//! sync could succeed even though data was lost. After a checkpoint the WAL is overwritten in place, which is
//! cheaper to sync than a growing file.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use paxos::{
    GroupId, Slot,
    internal::directory,
    storage::{Finding, Owner, StorageError},
};
use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, Row, SqlSafeStr, SqliteConnection,
    sqlite::{
        SqliteAutoVacuum, SqliteConnectOptions, SqliteJournalMode, SqliteLockingMode, SqliteSynchronous,
    },
};

use crate::log::durable::{
    Changes, Engine, Extent, Key, Ledger, Opening, Remains, Store, Visit, check_file, ignore_damage, require,
    storage_by_store,
};

const FILE: &str = "sqlite.db";
const WAL: &str = "sqlite.db-wal";
/// The `grp` value of the store record.
const STORE: i64 = -1;
/// The maximum number of rows written by one statement.
const MAX_ROWS: usize = 512;
/// The number of rows read per statement when the store is opened.
const PAGE_ROWS: usize = 256;
/// Larger records are read one at a time then.
const MAX_PAGED_BYTES: usize = 64 << 10;
/// The size of the WAL above which it is checkpointed.
const CHECKPOINT_BYTES: u64 = 4 << 20;
/// On a small disk, the WAL is shrunk so that this many fit.
const CHECKPOINTS_ON_DISK: u64 = 32;
const MIN_CHECKPOINT_BYTES: u64 = 256 << 10;
const PAGE_BYTES: u64 = 4_096;
/// The pages that a row modifies in addition to those holding its record: its leaves in the table and in the
/// index, and their siblings.
const PAGES_OF_ROW: u64 = 6;
/// The pages that all rows of a commit share: the paths from the roots, the freelist and the pointer map.
const PAGES_OF_COMMIT: u64 = 24;
const COLUMNS: &str =
    "(grp INTEGER NOT NULL, slot INTEGER NOT NULL, record BLOB NOT NULL, PRIMARY KEY (grp, slot))";
/// In how many groups a rescue gives up before it ends.
const MAX_DAMAGED_GROUPS: usize = 2_048;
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
        Store::open(directory, "sqlite", owner, SqliteEngine::new(directory)).map(Self)
    }
}

pub(crate) async fn remains(directory: &Path, owner: Owner) -> Result<Option<Remains>, StorageError> {
    Remains::find(directory, "sqlite", owner, SqliteEngine::new).await
}

/// The free space that the store needs to make progress. The WAL grows until a checkpoint copies it into the
/// database.
pub(crate) fn working_bytes(store: &Path) -> u64 {
    size(&store.join(WAL)) + 2 * MIN_CHECKPOINT_BYTES
}

fn size(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

pub(crate) struct SqliteEngine {
    path: PathBuf,
    connection: Option<SqliteConnection>,
    wal: PathBuf,
    /// The first commit after a checkpoint truncates the WAL to this size, so a larger one is due for the next.
    max_wal_bytes: u64,
}

impl SqliteEngine {
    fn new(directory: &Path) -> Self {
        Self {
            path: directory.join(FILE),
            connection: None,
            wal: directory.join(WAL),
            max_wal_bytes: CHECKPOINT_BYTES,
        }
    }

    /// Closing a connection that can write would checkpoint the intact part of the WAL, and delete the rest.
    async fn connect_read_only(&mut self) -> Result<(), StorageError> {
        let options =
            SqliteConnectOptions::new().filename(&self.path).read_only(true).disable_statement_logging();
        self.connection =
            Some(options.connect().await.map_err(|error| storage_error("opening", &self.path, error))?);
        Ok(())
    }

    /// Visits the rows of each group up to its first damaged page.
    async fn scan_intact_rows(&mut self, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.connect_read_only().await?;
        let mut after = (STORE, i64::MIN);
        for _ in 0..MAX_DAMAGED_GROUPS {
            match self.scan_after(&mut after, visit).await {
                Ok(()) => break,
                failed => ignore_damage(failed)?,
            }
            after = (after.0.saturating_add(1), i64::MIN);
        }
        self.disconnect().await
    }

    async fn connect(&mut self, is_new: bool) -> Result<(), StorageError> {
        let parent = self.path.parent().unwrap_or(Path::new(".")).to_owned();
        if let Some(space) = directory::disk_space(&parent) {
            let share = space.total / CHECKPOINTS_ON_DISK;
            self.max_wal_bytes = share.clamp(MIN_CHECKPOINT_BYTES, CHECKPOINT_BYTES);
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
            // On macOS, a plain `fsync` leaves the data in the drive's cache.
            .pragma("fullfsync", "ON")
            // Applies only to new databases. One created without this setting reuses free pages but never
            // shrinks.
            .auto_vacuum(SqliteAutoVacuum::Incremental)
            .foreign_keys(false)
            .pragma("wal_autocheckpoint", "0")
            .pragma("journal_size_limit", self.max_wal_bytes.to_string())
            .pragma("temp_store", "memory")
            .statement_cache_capacity(STATEMENT_CACHE)
            .disable_statement_logging();
        let connected = options.connect().await;
        let connected = connected.map_err(|error| storage_error("opening", &self.path, error))?;
        let connection = self.connection.insert(connected);
        let settings =
            sqlx::query("SELECT journal_mode, synchronous FROM pragma_journal_mode, pragma_synchronous, pragma_fullfsync WHERE fullfsync")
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
            self.execute(AssertSqlSafe(format!("CREATE TABLE IF NOT EXISTS records {COLUMNS}"))).await?;
            directory::sync(&parent)
                .map_err(|error| StorageError::io(format!("syncing {}", parent.display()), error))?;
        }
        Ok(())
    }

    fn connection(&mut self) -> Result<&mut SqliteConnection, StorageError> {
        let closed = || StorageError::Misuse("the database is closed".into());
        self.connection.as_mut().ok_or_else(closed)
    }

    async fn execute(&mut self, statement: impl SqlSafeStr) -> Result<(), StorageError> {
        let done = sqlx::query(statement).execute(self.connection()?).await;
        done.map_err(|error| storage_error("writing to", &self.path, error))?;
        Ok(())
    }

    async fn put(&mut self, rows: &[(Key, &[u8])]) -> Result<(), StorageError> {
        let Some(smallest) = rows.iter().copied().min_by_key(|(_, record)| record.len()) else {
            return Ok(());
        };
        let count = bucket(rows.len());
        let statement = put_statement(count);
        let mut query = sqlx::query(AssertSqlSafe(statement));
        for (key, record) in rows.iter().copied().chain(std::iter::repeat(smallest)).take(count) {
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

    async fn scan(&mut self, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.scan_after(&mut (i64::MIN, i64::MIN), visit).await?;
        self.check_structure().await
    }

    /// Advances `after` to each row that it visits.
    async fn scan_after(
        &mut self,
        after: &mut (i64, i64),
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let statement = format!(
            "SELECT grp, slot, iif(length(record) <= {MAX_PAGED_BYTES}, record, NULL) FROM records \
             WHERE (grp, slot) > (?, ?) ORDER BY grp, slot LIMIT {PAGE_ROWS}"
        );
        let statement = AssertSqlSafe(std::sync::Arc::<str>::from(statement));
        loop {
            let query = sqlx::query(AssertSqlSafe(std::sync::Arc::clone(&statement.0)));
            let rows = query.bind(after.0).bind(after.1).fetch_all(self.connection()?).await;
            let rows = rows.map_err(|error| storage_error("scanning", &self.path, error))?;
            for row in &rows {
                let columns = row.try_get(0).and_then(|group| Ok((group, row.try_get(1)?)));
                let columns = columns.map_err(|error| storage_error("scanning", &self.path, error))?;
                if columns <= *after {
                    let at = self.path.display();
                    return Err(StorageError::Corrupt(format!("{at}: rows are out of order")));
                }
                *after = columns;
                if let Some(key) = key(columns) {
                    // Damage may also have changed the column's type. An empty record fails validation later.
                    let record = match (row.try_get::<Option<Vec<u8>>, _>(2), key) {
                        (Ok(None), Key::Slot(group, slot)) => {
                            self.read(group, &[slot]).await?.pop().flatten()
                        }
                        (record, _) => record.unwrap_or_default().map(Bytes::from),
                    };
                    visit(key, Some(record.unwrap_or_default()));
                }
            }
            if rows.len() < PAGE_ROWS {
                return Ok(());
            }
        }
    }

    /// Converts the table of a release up to 0.2.2, if the disk has space for a copy in the WAL and another in the
    /// database. The statements of all releases work with both tables.
    async fn add_row_ids(&mut self) -> Result<(), StorageError> {
        if self.number("SELECT wr FROM pragma_table_list('records')").await? == 0 {
            return Ok(());
        }
        if let Err(error) = require(&self.path, 3 * size(&self.path) + Self::OPENING_BYTES) {
            tracing::warn!(%error, "the SQLite log keeps its slower table until a start with more free space");
            return Ok(());
        }
        self.execute(AssertSqlSafe(format!(
            "BEGIN IMMEDIATE; CREATE TABLE converted {COLUMNS}; INSERT INTO converted SELECT * FROM records; \
             DROP TABLE records; ALTER TABLE converted RENAME TO records; COMMIT"
        )))
        .await?;
        self.checkpoint().await
    }

    async fn disconnect(&mut self) -> Result<(), StorageError> {
        let Some(connection) = self.connection.take() else { return Ok(()) };
        connection.close().await.map_err(|error| storage_error("closing", &self.path, error))
    }

    /// Checks the B-trees, because writing to a damaged tree would spread the damage. Damaged records are
    /// handled by the `durable` module.
    async fn check_structure(&mut self) -> Result<(), StorageError> {
        let row = sqlx::query("PRAGMA integrity_check(1)").fetch_one(self.connection()?).await;
        let verdict: Result<String, _> = row.and_then(|row| row.try_get(0));
        match verdict {
            Ok(verdict) if verdict == "ok" => Ok(()),
            Ok(verdict) => Err(StorageError::Corrupt(format!("{}: {verdict}", self.path.display()))),
            Err(error) => Err(storage_error("checking", &self.path, error)),
        }
    }

    async fn number(&mut self, query: &'static str) -> Result<i64, StorageError> {
        let row = sqlx::query(query).fetch_one(self.connection()?).await;
        row.and_then(|row| row.try_get(0)).map_err(|error| storage_error("measuring", &self.path, error))
    }

    async fn checkpoint(&mut self) -> Result<(), StorageError> {
        // The result is one row: whether it was blocked, pages in the WAL, and pages checkpointed.
        let row = sqlx::query("PRAGMA wal_checkpoint(RESTART)").fetch_one(self.connection()?).await;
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
    const MAX_SWEPT_BYTES: u64 = 16 << 20;

    async fn load(&mut self, opening: Opening, visit: &mut Visit<'_>) -> Result<Vec<Finding>, StorageError> {
        if opening.is_new() {
            self.connect(true).await?;
            return self.scan(visit).await.map(|()| Vec::new());
        }
        // SQLite would delete the WAL of an empty database.
        if size(&self.path) == 0 {
            return Err(StorageError::Corrupt(format!(
                "{}: the database is missing or empty",
                self.path.display()
            )));
        }
        self.connect_read_only().await?;
        let scanned = self.scan(visit).await;
        self.disconnect().await?;
        // Such a connection cannot delete the files that it has created.
        drop(fs::remove_file(self.path.with_extension("db-shm")));
        if fs::metadata(&self.wal).is_ok_and(|wal| wal.len() == 0) {
            drop(fs::remove_file(&self.wal));
        }
        scanned.map(|()| Vec::new())
    }

    /// A WAL fits the database only if no checkpoint lies between their copies, so this also reads the database alone.
    async fn scavenge(&mut self, _: Opening, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        ignore_damage(self.scan_intact_rows(visit).await)?;
        ignore_damage(
            fs::remove_file(&self.wal).map_err(|error| StorageError::io("removing the WAL", error)),
        )?;
        self.scan_intact_rows(visit).await
    }

    async fn start(&mut self, _: &Ledger) -> Result<(), StorageError> {
        if self.connection.is_none() {
            self.connect(false).await?;
        }
        // After a failed sync, data in the page cache may not be on disk. Checkpoint and sync the whole WAL before
        // appending anything to it.
        self.checkpoint().await?;
        self.add_row_ids().await
    }

    /// A batch is written to the WAL, and later copied to the database with the rest of the WAL.
    fn ensure_space(&mut self, extent: Extent, _: &Ledger) -> Result<(), StorageError> {
        // A record fills all its pages except the last.
        let filled = (PAGES_OF_COMMIT + extent.bytes / (PAGE_BYTES - 100)) * PAGE_BYTES;
        let modified = extent.changes * PAGES_OF_ROW * PAGE_BYTES;
        require(&self.path, 2 * (filled + modified) + self.max_wal_bytes).or_else(|_| {
            // No commit modifies more pages than there are. New rows fill at least a quarter of theirs.
            let wal = size(&self.wal).min(self.max_wal_bytes);
            let added = filled + modified.min(3 * filled);
            require(&self.path, 2 * added + modified.min(size(&self.path) + wal) + wal)
        })
    }

    async fn commit(&mut self, changes: &mut Changes, _: &Ledger, _sync: bool) -> Result<(), StorageError> {
        // Deletes run first, so keep only the last change of each key.
        let changes: BTreeMap<Key, Option<&[u8]>> = changes.iter().collect();
        let mut rows = Vec::with_capacity(changes.len());
        let mut deletes: Vec<(Key, Key)> = Vec::new();
        for (key, record) in &changes {
            match record {
                Some(record) => rows.push((*key, *record)),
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
        if size(&self.wal) > self.max_wal_bytes {
            self.checkpoint().await?;
        }
        Ok(())
    }

    async fn read(&mut self, group: GroupId, slots: &[Slot]) -> Result<Vec<Option<Bytes>>, StorageError> {
        let mut found = BTreeMap::new();
        // Slots above `i64::MAX` are negative in SQLite, so a query must not span that boundary.
        for run in slots.chunk_by(|one, next| one.0.cast_signed() < next.0.cast_signed()) {
            let first = run[0].0.cast_signed();
            let last = run[run.len() - 1].0.cast_signed();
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

    fn describe_files(&self) -> String {
        format!("{} and {WAL}", self.path.display())
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        check_file(&self.path, PAGE_BYTES).and_then(|()| check_file(&self.wal, 1))
    }

    async fn reclaim_space(&mut self) -> Result<bool, StorageError> {
        const FREE_PAGES: &str = "PRAGMA freelist_count";
        // Vacuuming writes each page that it moves to the WAL first, with its parent and the pointer map.
        let before = self.number(FREE_PAGES).await?;
        let pages = self.max_wal_bytes / PAGE_BYTES / 4;
        if before == 0 || require(&self.path, self.max_wal_bytes).is_err() {
            return Ok(false);
        }
        self.execute(AssertSqlSafe(format!("PRAGMA incremental_vacuum({pages})"))).await?;
        self.checkpoint().await?;
        Ok(self.number(FREE_PAGES).await? < before)
    }

    async fn close(&mut self, _: &Ledger) -> Result<(), StorageError> {
        self.checkpoint().await?;
        self.disconnect().await
    }
}

/// Rounds a row count up to one of a few statement sizes, so that all statements stay in the prepared
/// statement cache. The caller pads by repeating a row, which has no effect.
fn bucket(rows: usize) -> usize {
    if rows <= 8 { rows } else { rows.next_multiple_of((rows.next_power_of_two() / 8).max(1)) }
}

fn put_statement(rows: usize) -> String {
    let mut statement = String::from("INSERT INTO records (grp, slot, record) VALUES (?,?,?)");
    statement.extend(std::iter::repeat_n(",(?,?,?)", rows - 1));
    statement + " ON CONFLICT DO UPDATE SET record = excluded.record"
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
    /// `SQLITE_IOERR_READ` and `SQLITE_IOERR_CORRUPTFS`.
    const UNREADABLE: [i32; 2] = [266, 8_458];
    let doing = format!("{doing} {}", path.display());
    let code = error.as_database_error().and_then(|error| error.code()?.parse::<i32>().ok());
    match code.map(|code| code & 0xff) {
        Some(FULL) => StorageError::io(doing, io::Error::new(io::ErrorKind::StorageFull, error)),
        // The statements are known to be valid, so if SQLite rejects one, the schema is damaged.
        Some(ERROR | CORRUPT | NOT_A_DATABASE) => StorageError::Corrupt(format!("{doing}: {error}")),
        _ if code.is_some_and(|code| UNREADABLE.contains(&code))
            || matches!(error, sqlx::Error::ColumnDecode { .. }) =>
        {
            StorageError::Corrupt(format!("{doing}: {error}"))
        }
        _ => StorageError::io(doing, io::Error::other(error)),
    }
}
