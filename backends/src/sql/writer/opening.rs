//! Opens and closes the write connection, and creates the adapter's own tables.

use std::{
    cmp::Ordering,
    fmt::Write,
    fs::File,
    io,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use futures_executor::block_on;
use paxos::{Provenance, Slot, internal::directory};
use sqlx::{
    AssertSqlSafe, SqliteConnection,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{State, Unreplicated, Writer};
use crate::sql::{
    SqlService, Transaction,
    behavior::Behavior,
    checksums::{Checksums, Frames},
    digest,
    error::{damaged, result_code},
    ffi::{self, HookedConnection, lock},
    files,
    integrity::{self, Depth},
    orphans::Orphans,
    readers::Readers,
    version::FORMAT_OFFSET,
    wal::{CHECKPOINT_BYTES, RESET_BYTES, Wal},
};

/// The version of the tables below and of the digest.
const FORMAT: i64 = 1;
/// The same, for a file that was imported with orphan rows: its migrations may keep them. Release 0.2.1 would
/// fail those migrations, so it must refuse the file.
const FORMAT_WITH_ORPHANS: i64 = 2;
const MAX_FORMAT: i64 = FORMAT_WITH_ORPHANS + FORMAT_OFFSET;

/// `paxos_state` has one row, and perhaps two more for the [version](crate::sql::version). A backup has `paxos_migrations` only.
const SCHEMA: &str = "
    CREATE TABLE paxos_state (format INTEGER NOT NULL, applied INTEGER NOT NULL, digest INTEGER NOT NULL, provenance BLOB);
    CREATE TABLE IF NOT EXISTS paxos_migrations (version INTEGER PRIMARY KEY, script TEXT NOT NULL);";

/// A table that exists only on the write connection: see [`Writer::is_violation_count_negative`].
const PROBE: &str = "CREATE TEMP TABLE paxos_probe (id INTEGER PRIMARY KEY, parent REFERENCES paxos_probe DEFERRABLE INITIALLY DEFERRED)";

/// How long a start waits for another program to release its lock.
const LOCK_TIMEOUT: Duration = Duration::from_mins(10);
/// SQLite itself waits 5 s for most locks, but not for all.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Writer {
    /// Opens the machine's database, and makes all connections verify their reads.
    pub(in crate::sql) fn open_verified<S: SqlService>(
        readers: &Readers,
        unreplicated: Unreplicated,
    ) -> sqlx::Result<Self> {
        let began = Instant::now();
        loop {
            match Self::try_open_verified::<S>(readers, unreplicated) {
                Err(error) if is_busy(&error) && began.elapsed() < LOCK_TIMEOUT => {
                    let path = readers.path.display();
                    tracing::warn!(%path, "another program has locked the SQLite database: waiting for it");
                    thread::sleep(LOCK_RETRY_INTERVAL);
                }
                opened => return opened,
            }
        }
    }

    fn try_open_verified<S: SqlService>(readers: &Readers, unreplicated: Unreplicated) -> sqlx::Result<Self> {
        let mut this = Self::open::<S>(&readers.path, readers, unreplicated)?;
        match block_on(this.start_verifying(readers)) {
            Ok(wal) => {
                *lock(&readers.checksums) = Some(Arc::clone(&wal.checksums));
                Ok(Self { wal: Some(wal), ..this })
            }
            Err(error) => {
                abandon(this.transaction.connection, &readers.path);
                Err(error)
            }
        }
    }

    async fn start_verifying(&mut self, readers: &Readers) -> sqlx::Result<Wal> {
        let path = &readers.path;
        let connection = self.transaction.connection.sqlx();
        let frames = committed_frames(connection, &self.wal_file).await?;
        if frames.count() == 0 && Checksums::was_writing(path) {
            // The list of the checkpoint's pages may be lost, and release 0.2.4 writes none.
            verify_structure(readers).await?;
        }
        let checksums = {
            let mut locked = connection.lock_handle().await?;
            let read = |offset, page: &mut [u8]| ffi::read_page(&mut locked, offset, page);
            Arc::new(Checksums::open(path, frames, self.state.commit(), read)?)
        };
        ffi::verify_reads(connection, &checksums).await?;
        ffi::read_uncovered(connection, &checksums).await?;
        // `open` has read the schema and the state unverified, and every query reads the migrations.
        let own = "SELECT * FROM sqlite_schema; SELECT * FROM paxos_state; SELECT * FROM paxos_migrations";
        if let Err(error) = sqlx::raw_sql(own).execute(&mut *connection).await {
            return Err(checksums.damage().map_or(error, damaged));
        }
        sqlx::raw_sql("BEGIN IMMEDIATE").execute(connection).await?;
        checksums.trim_wal()?;
        self.connection().execute("COMMIT")?;
        Wal::open(readers, checksums).await
    }

    pub(in crate::sql) fn open<S: SqlService>(
        path: &Path,
        readers: &Readers,
        unreplicated: Unreplicated,
    ) -> sqlx::Result<Self> {
        let Readers { options, extensions, .. } = readers;
        block_on(protect_wal(path))?;
        files::create(path)?;
        let settings = SqliteConnectOptions::new()
            .filename(path)
            .synchronous(SqliteSynchronous::Normal)
            .foreign_keys(S::FOREIGN_KEYS)
            .pragma("cache_size", format!("-{}", options.cache_bytes >> 10))
            .pragma("journal_size_limit", (RESET_BYTES + CHECKPOINT_BYTES).to_string());
        let mut connection = block_on(HookedConnection::open(settings, &readers.path, async |it| {
            extensions.define(it).await
        }))?;
        let state = match block_on(load::<S>(&mut connection, path, unreplicated)) {
            Ok(state) => state,
            Err(error) => {
                abandon(connection, path);
                return Err(error);
            }
        };
        let wal_file = directory::with_descriptors(|| {
            File::options().read(true).write(true).open(files::with_suffix(&path.canonicalize()?, "-wal"))
        })?;
        wal_file.sync_data()?;
        directory::sync(files::parent(path))?;
        connection.execute(PROBE)?;
        let deferred = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema WHERE sql LIKE '%deferred%'");
        let may_defer = block_on(deferred.persistent(false).fetch_one(connection.sqlx()))?;
        let transaction = Transaction::new(connection, options.max_result_bytes);
        Ok(Self { transaction, state, may_defer, wal: None, wal_file: Arc::new(wal_file) })
    }

    pub(in crate::sql) fn close(mut self) -> sqlx::Result<()> {
        let Some(wal) = self.wal.take() else { return block_on(self.transaction.connection.close()) };
        let checksums = Arc::clone(&wal.checksums);
        let checkpointed = wal.close();
        if checksums.damage().is_some() || checksums.has_sync_failed() {
            self.connection().keep_wal()?;
        }
        let closed = block_on(self.transaction.connection.close());
        closed.and(checkpointed).and(checksums.close().map_err(Into::into))
    }
}

/// Fails if the WAL has commits, but the database cannot be read. A connection that may write would delete them, although
/// the operator may be about to put the database back.
async fn protect_wal(path: &Path) -> sqlx::Result<()> {
    if !has_bytes(&files::with_suffix(path, "-wal")) {
        return Ok(());
    }
    if !has_bytes(path) {
        let why = "it is missing or empty, but its -wal file is not; put it back, or delete both to recover from the peers";
        return Err(invalid(why.into()));
    }
    let options = SqliteConnectOptions::new().filename(path).read_only(true);
    let mut connection = ffi::connect(options, path).await?;
    let read = sqlx::raw_sql("SELECT count(*) FROM sqlite_schema").execute(&mut connection).await;
    read.and(sqlx::Connection::close(connection).await)
}

async fn verify_structure(readers: &Readers) -> sqlx::Result<()> {
    let options = SqliteConnectOptions::new().filename(&readers.path).read_only(true);
    let mut connection = readers.extensions.connect(options, &readers.path).await?;
    let verified = integrity::verify(&mut connection, Depth::Pages).await;
    verified.and(sqlx::Connection::close(connection).await)
}

fn is_busy(error: &sqlx::Error) -> bool {
    result_code(error).is_some_and(|code| code & 0xff == libsqlite3_sys::SQLITE_BUSY)
}

fn invalid(why: String) -> sqlx::Error {
    io::Error::new(io::ErrorKind::InvalidData, why).into()
}

fn has_bytes(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.len() > 0)
}

/// Closes a database that cannot be used, without changing it.
fn abandon(mut connection: HookedConnection, path: &Path) {
    let _ = block_on(connection.wait_for_worker());
    if has_bytes(&files::with_suffix(path, "-wal")) {
        let _ = connection.keep_wal();
    }
    let _ = block_on(connection.close());
}

async fn committed_frames(connection: &mut SqliteConnection, wal: &Arc<File>) -> sqlx::Result<Frames> {
    let settings = sqlx::query_as("SELECT * FROM pragma_page_size, pragma_user_version").persistent(false);
    let (page_bytes, version): (u32, i64) = settings.fetch_one(&mut *connection).await?;
    let read = || Frames::read(Arc::clone(wal), page_bytes as usize);

    let count = sqlx::query_as("PRAGMA main.wal_checkpoint(NOOP)").persistent(false);
    let (_, committed): (i64, u32) = count.fetch_one(&mut *connection).await?;
    let frames = read()?;
    // The counts can differ only if SQLite has skipped recovery, because another program has kept the database open.
    match frames.count().cmp(&(committed as usize)) {
        Ordering::Equal => Ok(frames),
        Ordering::Less => {
            Err(invalid("its -wal file is damaged; close it in other programs, and start again".into()))
        }
        Ordering::Greater => {
            // A crash has left a whole commit that SQLite ignores. Any write overwrites it.
            sqlx::raw_sql(AssertSqlSafe(format!("PRAGMA user_version = {version}")))
                .execute(connection)
                .await?;
            Ok(read()?)
        }
    }
}

/// Returns the state, after creating our tables if necessary. A rejected file is not changed.
async fn load<S: SqlService>(
    connection: &mut HookedConnection,
    path: &Path,
    unreplicated: Unreplicated,
) -> sqlx::Result<State> {
    let schema = "SELECT count(*) > 0, count(*) FILTER (WHERE name = 'paxos_state') > 0 FROM sqlite_schema";
    let (has_tables, is_replicated): (bool, bool) =
        sqlx::query_as(schema).fetch_one(connection.sqlx()).await?;
    if !has_tables {
        // If damage has emptied the schema, its tables remain as unreferenced pages.
        integrity::verify(connection.sqlx(), Depth::Pages).await?;
    }
    if has_tables && !is_replicated && unreplicated == Unreplicated::Reject {
        return Err(invalid(
            "the database has unreplicated data. To replicate it, open the database on one node with `sql::import` and \
             call `Node::bootstrap_group`; start the other nodes without a file"
                .into(),
        ));
    }
    let mode: String = sqlx::query_scalar("PRAGMA journal_mode = WAL").fetch_one(connection.sqlx()).await?;
    if mode != "wal" {
        return Err(invalid(format!(
            "SQLite cannot use WAL mode here (it reports {mode}); use a local file system"
        )));
    }
    if !is_replicated {
        files::remove_checksums(path)?;
        adopt::<S>(connection, (unreplicated == Unreplicated::Import).then_some(Provenance::IMPORTED))
            .await?;
    }
    // Reads are not verified yet, and sqlx panics on a column whose type is not UTF-8.
    let definition =
        sqlx::query_scalar("SELECT CAST(sql AS TEXT) FROM sqlite_schema WHERE name = 'paxos_state'");
    let _: String = definition.fetch_one(connection.sqlx()).await.map_err(|error| {
        damaged(format!("its schema is damaged; put the file back or rebuild this node: {error}"))
    })?;
    let format: i64 =
        sqlx::query_scalar("SELECT format FROM paxos_state").fetch_one(connection.sqlx()).await?;
    if !(FORMAT..=MAX_FORMAT).contains(&format) {
        return Err(invalid(format!(
            "the database has format {format}, but this release supports up to {MAX_FORMAT}; upgrade the program"
        )));
    }
    let state = sqlx::query_as("SELECT applied, digest, provenance FROM paxos_state");
    let (applied, digest, provenance): (i64, i64, Option<Vec<u8>>) =
        state.persistent(false).fetch_one(connection.sqlx()).await?;
    let provenance = provenance.map(|bytes| {
        Provenance::from_bytes(&bytes).ok_or_else(|| invalid("its provenance is malformed".into()))
    });
    let state = State {
        applied: Slot(applied.cast_unsigned()),
        digest: digest.cast_unsigned(),
        provenance: provenance.transpose()?,
        has_imported_orphans: matches!(format, FORMAT_WITH_ORPHANS | MAX_FORMAT),
    };
    sqlx::Connection::clear_cached_statements(connection.sqlx()).await?;
    Ok(state)
}

/// Adds our tables and triggers in one transaction, and computes the digest of the existing rows.
async fn adopt<S: SqlService>(
    connection: &mut HookedConnection,
    provenance: Option<Provenance>,
) -> sqlx::Result<()> {
    sqlx::raw_sql("BEGIN IMMEDIATE").execute(connection.sqlx()).await?;
    let mut sql = digest::drop_triggers(connection.sqlx()).await? + SCHEMA;
    for table in digest::tables(connection.sqlx()).await? {
        let _ = write!(sql, "{}{}", table.scan(), table.create_triggers());
    }
    connection.execute(&sql)?;
    let digest = connection.hooks().digest.cast_signed();
    let has_orphans = S::FOREIGN_KEYS && !Orphans::find(connection.sqlx()).await?.is_empty();
    let format = if has_orphans { FORMAT_WITH_ORPHANS } else { FORMAT };
    let insert = sqlx::query("INSERT INTO paxos_state VALUES (?, 0, ?, ?)").bind(format).bind(digest);
    insert
        .bind(provenance.map(|provenance| provenance.to_bytes().to_vec()))
        .execute(connection.sqlx())
        .await?;
    if provenance.is_some() {
        Behavior::own().await?.store(connection.sqlx()).await?;
    }
    Ok(connection.execute("COMMIT")?)
}
