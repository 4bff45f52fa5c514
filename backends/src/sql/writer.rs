//! The write connection, and the adapter's own tables.

use std::{cmp::Ordering, fmt::Write, fs::File, io, path::Path, sync::Arc, time::UNIX_EPOCH};

use futures_executor::block_on;
use paxos::{Provenance, Slot, directory, service::Context};
use sqlx::{
    AssertSqlSafe, SqliteConnection,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{
    Error, Outcome, SqlService, Transaction,
    behavior::Behavior,
    checksums::{Checksums, Commit, Frames},
    digest,
    fault::{self, Cause},
    ffi::{self, HookedConnection, lock},
    files,
    migration::Migration,
    orphans::Orphans,
    policy::Caller,
    readers::Readers,
    wal::{CHECKPOINT_BYTES, RESET_BYTES, Wal},
    watch::Watch,
};

/// The version of the tables below and of the digest.
const FORMAT: i64 = 1;
/// The same, for a file that was imported with orphan rows: its migrations may keep them. Release 0.2.1 would
/// fail those migrations, so it must refuse the file.
const FORMAT_WITH_ORPHANS: i64 = 2;

/// `paxos_state` has one row, and perhaps another for the [`Behavior`]. A backup has `paxos_migrations` only.
const SCHEMA: &str = "
    CREATE TABLE paxos_state (format INTEGER NOT NULL, applied INTEGER NOT NULL, digest INTEGER NOT NULL, provenance BLOB);
    CREATE TABLE IF NOT EXISTS paxos_migrations (version INTEGER PRIMARY KEY, script TEXT NOT NULL);";

/// A table that exists only on the write connection: see [`Writer::is_violation_count_negative`].
const PROBE: &str = "CREATE TEMP TABLE paxos_probe (id INTEGER PRIMARY KEY, parent REFERENCES paxos_probe DEFERRABLE INITIALLY DEFERRED)";

/// What to do with a database that has tables, but not the adapter's `paxos_state`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unreplicated {
    Reject,
    Import,
}

/// The committed contents of `paxos_state`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct State {
    pub(super) applied: Slot,
    pub(super) digest: u64,
    pub(super) provenance: Option<Provenance>,
    has_imported_orphans: bool,
}

impl State {
    const fn commit(self) -> Commit {
        Commit { applied: self.applied.0, digest: self.digest }
    }
}

/// All methods block. After an error, only [`close`](Self::close) may be called.
#[derive(Debug)]
pub(super) struct Writer {
    transaction: Transaction,
    state: State,
    /// Whether the schema has, or once had, a deferred foreign key. Without one, the probe is unnecessary.
    may_defer: bool,
    /// That of this program, and that of the group.
    behavior: (Behavior, Option<Behavior>),
    /// `None` for a temporary copy.
    wal: Option<Wal>,
    /// Commits are not synced; syncing this file makes all of them durable.
    wal_file: Arc<File>,
}

impl Writer {
    /// Opens the machine's database, and makes all connections verify their reads.
    pub(super) fn open_verified<S: SqlService>(
        readers: &Readers,
        unreplicated: Unreplicated,
    ) -> sqlx::Result<Self> {
        let mut this = Self::open::<S>(&readers.path, readers, unreplicated)?;
        match block_on(this.start_verifying(&readers.path)) {
            Ok(checksums) => {
                *lock(&readers.checksums) = Some(Arc::clone(&checksums));
                Ok(Self { wal: Some(Wal::new(checksums)), ..this })
            }
            Err(error) => {
                abandon(this.transaction.connection, &readers.path);
                Err(error)
            }
        }
    }

    async fn start_verifying(&mut self, path: &Path) -> sqlx::Result<Arc<Checksums>> {
        let connection = self.transaction.connection.sqlx();
        let frames = committed_frames(connection, &self.wal_file).await?;
        let checksums = {
            let mut locked = connection.lock_handle().await?;
            let read = |offset, page: &mut [u8]| ffi::read_page(&mut locked, offset, page);
            Arc::new(Checksums::open(path, frames, self.state.commit(), read)?)
        };
        ffi::verify_reads(connection, &checksums).await?;
        ffi::read_uncovered(connection, &checksums).await?;
        // `open` has read the schema and the state unverified, and every query reads the migrations.
        let own = "SELECT * FROM sqlite_schema; SELECT * FROM paxos_state; SELECT * FROM paxos_migrations";
        if let Err(error) = sqlx::raw_sql(own).execute(connection).await {
            return Err(checksums.damage().map_or(error, invalid));
        }
        self.connection().execute("BEGIN IMMEDIATE")?;
        checksums.trim_wal()?;
        self.connection().execute("COMMIT")?;
        Ok(checksums)
    }

    pub(super) fn open<S: SqlService>(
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
        let mut connection =
            block_on(HookedConnection::open(settings, async |it| extensions.connect(it).await))?;
        let state = match block_on(load::<S>(&mut connection, path, unreplicated)) {
            Ok(state) => state,
            Err(error) => {
                abandon(connection, path);
                return Err(error);
            }
        };
        let wal_file =
            File::options().read(true).write(true).open(files::with_suffix(&path.canonicalize()?, "-wal"))?;
        wal_file.sync_data()?;
        directory::sync(files::parent(path))?;
        connection.execute(PROBE)?;
        let deferred = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema WHERE sql LIKE '%deferred%'");
        let may_defer = block_on(deferred.persistent(false).fetch_one(connection.sqlx()))?;
        let behavior = (block_on(Behavior::own())?, block_on(Behavior::stored(connection.sqlx()))?);
        let transaction = Transaction::new(connection, options.max_result_bytes);
        Ok(Self { transaction, state, may_defer, behavior, wal: None, wal_file: Arc::new(wal_file) })
    }

    pub(super) fn close(mut self) -> sqlx::Result<()> {
        let Some(mut wal) = self.wal.take() else { return block_on(self.transaction.connection.close()) };
        let checkpointed = wal.finish_checkpoint();
        if wal.checksums.damage().is_some() {
            self.connection().keep_wal()?;
        }
        let closed = block_on(self.transaction.connection.close());
        closed.and(checkpointed).and(wal.checksums.close().map_err(Into::into))
    }

    pub(super) const fn state(&self) -> State {
        self.state
    }

    pub(super) fn wal_file(&self) -> Arc<File> {
        Arc::clone(&self.wal_file)
    }

    /// Stores `provenance`, and makes everything durable.
    pub(super) fn set_provenance(&mut self, provenance: Option<Provenance>) -> sqlx::Result<()> {
        let update = sqlx::query("UPDATE paxos_state SET provenance = ?")
            .bind(provenance.map(|provenance| provenance.to_bytes().to_vec()));
        block_on(update.persistent(false).execute(self.connection().sqlx()))?;
        self.state.provenance = provenance;
        Ok(self.wal_file.sync_data()?)
    }

    /// Makes this program's behavior that of a new group, which starts from this data.
    pub(super) fn adopt_behavior(&mut self) -> sqlx::Result<()> {
        self.behavior.1 = Some(self.behavior.0);
        block_on(self.behavior.0.store(self.connection().sqlx()))
    }

    /// Gives the group a behavior, unless it has one.
    pub(super) fn declare_behavior(&mut self, declared: Behavior) -> sqlx::Result<()> {
        let stored = block_on(Behavior::stored(self.connection().sqlx()))?;
        self.behavior.1 = stored.or(Some(declared));
        stored.map_or_else(|| block_on(declared.store(self.connection().sqlx())), |_| Ok(()))
    }

    pub(super) fn check_behavior<S: SqlService>(&self) -> Result<(), String> {
        self.behavior.1.map_or(Ok(()), |group| self.behavior.0.check(group, S::UNAFFECTED_BY))
    }

    /// Starts the transaction of a batch.
    pub(super) fn begin(&mut self) -> sqlx::Result<()> {
        self.transaction.connection.hooks().digest = self.state.digest;
        Ok(self.connection().execute_prepared(c"BEGIN IMMEDIATE")?)
    }

    /// Whether the last command rolled back the whole batch, as `OR ROLLBACK` and `RAISE(ROLLBACK)` do.
    pub(super) fn is_batch_lost(&self) -> bool {
        !self.transaction.connection.in_transaction()
    }

    /// Clears the statement cache. Call it whenever the schema may have changed, because sqlx caches the
    /// columns of each statement.
    pub(super) fn forget_statements(&mut self) -> sqlx::Result<()> {
        block_on(sqlx::Connection::clear_cached_statements(self.connection().sqlx()))
    }

    /// Commits the batch atomically with the slot and the digest.
    pub(super) fn commit(&mut self, applied: Slot, readers: &Arc<Readers>) -> sqlx::Result<()> {
        let digest = self.connection().hooks().digest;
        let (slot, signed) = (applied.0.cast_signed(), digest.cast_signed());
        self.connection()
            .execute(&format!("UPDATE paxos_state SET applied = {slot}, digest = {signed}; COMMIT"))?;
        self.state = State { applied, digest, ..self.state };
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.maintain(&mut self.transaction.connection, readers, self.state.commit())
    }

    /// Executes one command of the batch. The outer error is a fault of this replica.
    pub(super) fn apply<S: SqlService>(
        &mut self,
        command: S::Command,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Outcome<S>> {
        self.run::<S, _>(watch, async |it| S::apply(it, command).await)
    }

    /// Reads the timer within the batch. One that fails on every replica is not due.
    pub(super) fn timer<S: SqlService>(
        &mut self,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Option<(std::time::SystemTime, S::Command)>> {
        Ok(self.run::<S, _>(watch, async |it| Ok(S::timer(it).await?))?.unwrap_or_default())
    }

    /// Runs the service's code under the rules for a command.
    fn run<S: SqlService, T>(
        &mut self,
        watch: &Watch<'_>,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, Error<S::Rejection>>,
    ) -> sqlx::Result<Result<T, Error<S::Rejection>>> {
        self.in_savepoint(|this| {
            this.transaction.enter(Caller::Command)?;
            if let Some(since) = Context::current().and_then(|it| it.time.duration_since(UNIX_EPOCH).ok()) {
                this.transaction.set_time(since.as_millis().try_into().unwrap_or(i64::MAX));
            }
            let outcome = this.transaction.supervise(watch.command(), work)?;
            let outcome = block_on(this.transaction.leave())?.map_or(outcome, Err);
            if outcome.is_ok() && S::FOREIGN_KEYS && this.may_defer && this.is_violation_count_negative()? {
                return Ok(Err(Error::foreign_key()));
            }
            Ok(outcome)
        })
    }

    /// Whether SQLite's counter of deferred foreign key violations, which is not positive, is below zero.
    ///
    /// That happens when a command resolves a violation that was never counted, such as an imported orphan.
    /// `COMMIT` requires zero, and a later command of the batch could hide a violation of its own. SQLite
    /// reports only whether the counter is positive, so this adds one violation and asks again.
    fn is_violation_count_negative(&mut self) -> io::Result<bool> {
        let connection = self.connection();
        connection.execute_prepared(c"INSERT INTO temp.paxos_probe VALUES (1, 2)")?;
        let is_negative = !connection.has_deferred_violations()?;
        connection.execute_prepared(c"DELETE FROM temp.paxos_probe WHERE id = 1")?;
        Ok(is_negative)
    }

    /// Executes one migration of the batch. The outer error is a fault of this replica.
    pub(super) fn migrate<S: SqlService>(
        &mut self,
        migration: &Migration,
        watch: &Watch<'_>,
    ) -> sqlx::Result<Result<(), Error<String>>> {
        self.may_defer |= migration.script.to_ascii_lowercase().contains("deferred");
        // Rebuilding a table drops the old table, which would trigger cascading deletes. Foreign keys are
        // checked after the script instead.
        self.connection().enforce_foreign_keys(false)?;
        let outcome = self.in_savepoint(|this| {
            let has_orphans = this.state.has_imported_orphans;
            let run = async |it: &mut Transaction| {
                let outcome = migration.run::<S>(it, has_orphans).await;
                it.connection.wait_for_worker().await.and(outcome)
            };
            match this.transaction.supervise(watch.migration(), run)? {
                Err(error) if fault::cause(&error) == Cause::Data => Ok(Err(error.into())),
                result => result,
            }
        })?;
        self.connection().enforce_foreign_keys(S::FOREIGN_KEYS)?;
        self.forget_statements()?;
        Ok(outcome)
    }

    /// Runs `action`, and undoes its changes if the inner result is an error.
    fn in_savepoint<T, E>(
        &mut self,
        action: impl FnOnce(&mut Self) -> sqlx::Result<Result<T, E>>,
    ) -> sqlx::Result<Result<T, E>> {
        let digest = self.connection().hooks().digest;
        self.connection().execute_prepared(c"SAVEPOINT command")?;
        let outcome = action(self)?;
        if self.is_batch_lost() {
            return Ok(outcome);
        }
        if outcome.is_err() {
            self.connection().execute_prepared(c"ROLLBACK TO command")?;
            self.connection().hooks().digest = digest;
        }
        self.connection().execute_prepared(c"RELEASE command")?;
        Ok(outcome)
    }

    const fn connection(&mut self) -> &mut HookedConnection {
        &mut self.transaction.connection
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
    let mut connection = sqlx::ConnectOptions::connect(&options).await?;
    let read = sqlx::raw_sql("SELECT count(*) FROM sqlite_schema").execute(&mut connection).await;
    read.and(sqlx::Connection::close(connection).await)
}

fn invalid(why: String) -> sqlx::Error {
    io::Error::new(io::ErrorKind::InvalidData, why).into()
}

fn has_bytes(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.len() > 0)
}

/// Closes a database that cannot be used, without changing it.
fn abandon(mut connection: HookedConnection, path: &Path) {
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
        invalid(format!("its schema is damaged; put the file back or rebuild this node: {error}"))
    })?;
    let format: i64 =
        sqlx::query_scalar("SELECT format FROM paxos_state").fetch_one(connection.sqlx()).await?;
    if !(FORMAT..=FORMAT_WITH_ORPHANS).contains(&format) {
        return Err(invalid(format!(
            "the database has format {format}, but this release supports up to {FORMAT_WITH_ORPHANS}; upgrade the program"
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
        has_imported_orphans: format == FORMAT_WITH_ORPHANS,
    };
    sqlx::Connection::clear_cached_statements(connection.sqlx()).await?;
    Ok(state)
}

/// Adds our tables and triggers in one transaction, and computes the digest of the existing rows.
async fn adopt<S: SqlService>(
    connection: &mut HookedConnection,
    provenance: Option<Provenance>,
) -> sqlx::Result<()> {
    connection.execute("BEGIN IMMEDIATE")?;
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
