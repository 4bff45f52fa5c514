//! The pool of read-only connections, and the other state that a machine shares with its `Database` handles.

mod gate;

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures_executor::block_on;
use sqlx::{Connection, SqliteConnection, sqlite::SqliteConnectOptions};

use self::gate::Gate;
use super::{
    Extensions, Options,
    checksums::Checksums,
    error::with_path,
    ffi::{self, Interrupter, PROGRESS_INSTRUCTIONS, lock},
    findings::Findings,
    integrity, watch,
};

/// Stands for "no timeout". A much longer duration would overflow an `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_hours(24 * 365);
/// Each read takes one of tokio's 512 blocking threads, and two of the process's files, of which macOS allows 256.
const CONCURRENT_READS: usize = 32;
/// Backups, verifications and vacuums are limited by the disk, so more at once would not end sooner.
const CONCURRENT_JOBS: usize = 4;
/// A short query ends at this call of the progress handler, after about 100,000 instructions.
const SHORT_STEPS: usize = 2;

#[derive(Debug)]
pub(super) struct Readers {
    pub(super) path: PathBuf,
    pub(super) options: Options,
    pub(super) extensions: Extensions,
    pub(super) findings: Findings,
    /// Those of the machine's current file.
    pub(super) checksums: Mutex<Option<Arc<Checksums>>>,
    /// Whether the machine has the file open. Every writer of the file holds this lock.
    pub(super) is_open: Mutex<bool>,
    pool: Mutex<Pool>,
    reads: Gate,
    /// Separate, so that an overloaded node can still be backed up.
    jobs: Gate,
    /// Set while the writer needs running queries to end, so that it can reset the WAL.
    pub(super) interrupt: Arc<AtomicBool>,
    /// How many views are being read in full. A snapshot or backup is never interrupted.
    pub(super) copies: AtomicUsize,
}

#[derive(Debug, Default)]
struct Pool {
    idle: Vec<Reader>,
    /// Counts replacements of the file. A reader of an older generation still has the old file open.
    generation: u64,
}

#[derive(Debug)]
struct Reader {
    connection: SqliteConnection,
    generation: u64,
    /// The schema version for which the connection's cached statements were prepared.
    schema: i64,
    deadline: Arc<Mutex<Instant>>,
    /// The calls of the progress handler until it ends the query.
    steps_left: Arc<AtomicUsize>,
    interrupter: Interrupter,
}

impl Reader {
    /// Blocks on `query`. The progress handler cannot end every query: on a NUL in the SQL text, sqlx
    /// prepares an empty statement endlessly, and only an interrupt during one of those calls stops it.
    fn run<T>(&mut self, interrupt: &AtomicBool, query: impl AsyncFnOnce(&mut SqliteConnection) -> T) -> T {
        let Ok(output) = watch::block_on_checked(query(&mut self.connection), || {
            if interrupt.load(Ordering::Relaxed) || Instant::now() >= *lock(&self.deadline) {
                self.interrupter.interrupt();
            }
            Ok::<_, Infallible>(())
        });
        output
    }
}

impl Readers {
    pub(super) fn new(path: &Path, options: Options, extensions: Extensions) -> Self {
        Self {
            path: path.to_owned(),
            reads: Gate::new(options.readers.max(CONCURRENT_READS), options.query_timeout.min(MAX_TIMEOUT)),
            jobs: Gate::new(CONCURRENT_JOBS, MAX_TIMEOUT),
            options,
            extensions,
            findings: Findings::default(),
            checksums: Mutex::default(),
            is_open: Mutex::new(false),
            pool: Mutex::default(),
            interrupt: Arc::default(),
            copies: AtomicUsize::new(0),
        }
    }

    pub(super) fn lock_for_writing(&self) -> io::Result<MutexGuard<'_, bool>> {
        Some(lock(&self.is_open))
            .filter(|is_open| **is_open)
            .ok_or_else(|| io::Error::other("the replica has stopped"))
    }

    /// Opens a connection to the database that verifies what it reads.
    pub(super) async fn connect_verified(
        &self,
        options: SqliteConnectOptions,
    ) -> sqlx::Result<SqliteConnection> {
        let mut connection = self.extensions.connect(options.filename(&self.path), &self.path).await?;
        let checksums = lock(&self.checksums).clone();
        if let Some(checksums) = checksums {
            ffi::verify_reads(&mut connection, &checksums).await?;
        }
        Ok(connection)
    }

    /// Describes the first page that did not match its checksum.
    pub(super) fn mismatch(&self) -> Option<String> {
        lock(&self.checksums).as_ref()?.damage()
    }

    /// Whether a sync of the current database, WAL or checksums has ever failed.
    pub(super) fn has_sync_failed(&self) -> bool {
        lock(&self.checksums).as_ref().is_some_and(|checksums| checksums.has_sync_failed())
    }

    /// All that is known to be wrong with the file.
    pub(super) fn damage(&self) -> Option<String> {
        self.mismatch().or_else(|| lock(&self.findings.damage).clone())
    }

    /// Records the damage, if `error` reports any in the file.
    pub(super) fn note_damage(&self, error: &sqlx::Error) {
        if integrity::is_damage(error) {
            let why = with_path(&self.path, error);
            tracing::error!(
                %why,
                "the SQLite file is damaged"
            );
            *lock(&self.findings.damage) = Some(why.to_string());
        }
    }

    /// Runs `read` in a view, on a blocking thread. Fails with `PoolTimedOut` if there are too many reads.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl AsyncFnOnce(&mut SqliteConnection) -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        let readers = Arc::clone(self);
        self.reads.run(move || readers.view()?.run(read)).await
    }

    /// Runs `job`, which reads the whole file, on a blocking thread.
    pub(super) async fn run_job<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Arc<Self>) -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        let readers = Arc::clone(self);
        self.jobs.run(move || job(&readers)).await
    }

    /// Starts a read transaction that sees every commit so far. Blocks.
    pub(super) fn view(self: &Arc<Self>) -> sqlx::Result<View> {
        // The lock is held while connecting, so that the database and its WAL are not replaced in between.
        let mut reader = {
            let mut pool = lock(&self.pool);
            pool.idle.pop().map_or_else(|| block_on(self.connect(pool.generation)), Ok)?
        };
        *lock(&reader.deadline) = Instant::now() + self.options.query_timeout.min(MAX_TIMEOUT);
        let begin = sqlx::query_scalar("BEGIN; SELECT coalesce(max(version), 0) FROM paxos_migrations");
        let schema = block_on(begin.fetch_one(&mut reader.connection))?;
        if schema != reader.schema {
            // sqlx caches the columns of a statement, which a migration may change.
            block_on(reader.connection.clear_cached_statements())?;
            reader.schema = schema;
        }
        Ok(View { reader: Some(reader), readers: Arc::clone(self), is_copy: false })
    }

    async fn connect(&self, generation: u64) -> sqlx::Result<Reader> {
        let mut connection = self.connect_verified(SqliteConnectOptions::new().read_only(true)).await?;
        // The first read opens the WAL.
        sqlx::raw_sql("SELECT 1 FROM paxos_state").execute(&mut connection).await?;
        let deadline = Arc::new(Mutex::new(Instant::now()));
        let interrupt = Arc::clone(&self.interrupt);
        let until = Arc::clone(&deadline);
        let steps_left = Arc::new(AtomicUsize::new(usize::MAX));
        let steps = Arc::clone(&steps_left);
        let proceed = move || {
            let left = steps.load(Ordering::Relaxed).saturating_sub(1);
            steps.store(left, Ordering::Relaxed);
            left > 0 && !interrupt.load(Ordering::Relaxed) && Instant::now() < *lock(&until)
        };
        connection.lock_handle().await?.set_progress_handler(PROGRESS_INSTRUCTIONS, proceed);
        let interrupter = Interrupter::new(&mut connection).await?;
        Ok(Reader { connection, generation, schema: 0, deadline, steps_left, interrupter })
    }

    /// Closes the idle connections and runs `action` while no new one can be opened. Open views finish on the
    /// old files.
    pub(super) fn exclusively<T>(&self, action: impl FnOnce() -> T) -> T {
        let mut pool = lock(&self.pool);
        pool.generation += 1;
        for reader in pool.idle.drain(..) {
            // A read-only connection has nothing to lose.
            let _ = block_on(reader.connection.close());
        }
        action()
    }
}

/// A read transaction. Dropping it blocks briefly, and returns the connection to the pool.
pub(super) struct View {
    /// `None` only during `drop`.
    reader: Option<Reader>,
    readers: Arc<Readers>,
    is_copy: bool,
}

impl View {
    pub(super) fn connection(&mut self) -> &mut SqliteConnection {
        &mut self.reader.as_mut().expect("the reader is present until the view is dropped").connection
    }

    /// Blocks on `query`, and interrupts it at the view's deadline.
    pub(super) fn run<T>(&mut self, query: impl AsyncFnOnce(&mut SqliteConnection) -> T) -> T {
        let reader = self.reader.as_mut().expect("the reader is present until the view is dropped");
        reader.run(&self.readers.interrupt, query)
    }

    /// Runs `query`, and returns `None` if it has been interrupted because it is not short.
    pub(super) fn if_short<T>(&mut self, query: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let steps_left = Arc::clone(&self.reader.as_ref()?.steps_left);
        steps_left.store(SHORT_STEPS, Ordering::Relaxed);
        let answer = query(self);
        (steps_left.swap(usize::MAX, Ordering::Relaxed) > 0).then_some(answer)
    }

    /// Blocks on `scan`, which reads the whole file, bypassing the page cache of the connection. It has no
    /// timeout, but is interrupted once `stop` is set or the WAL exceeds its raised limit.
    pub(super) fn scan<T>(
        self,
        stop: &AtomicBool,
        scan: impl AsyncFnOnce(&mut SqliteConnection) -> sqlx::Result<T>,
    ) -> sqlx::Result<T> {
        let mut view = self.for_copy();
        let reader = view.reader.as_mut().expect("the reader is present until the view is dropped");
        *lock(&reader.deadline) = Instant::now() + MAX_TIMEOUT;
        reader.run(stop, async |connection| {
            sqlx::raw_sql("PRAGMA shrink_memory").execute(&mut *connection).await?;
            scan(connection).await
        })
    }

    pub(super) const fn readers(&self) -> &Arc<Readers> {
        &self.readers
    }

    /// Marks this view as one that reads the whole file. While it is open, the WAL size limit is raised
    /// by the size of the database.
    pub(super) fn for_copy(mut self) -> Self {
        self.readers.copies.fetch_add(1, Ordering::Relaxed);
        self.is_copy = true;
        self
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let Some(mut reader) = self.reader.take() else { return };
        reader.steps_left.store(usize::MAX, Ordering::Relaxed);
        // Ends any statement that a query left running.
        *lock(&reader.deadline) = Instant::now();
        let ended = block_on(sqlx::query("ROLLBACK").execute(&mut reader.connection));
        self.readers.copies.fetch_sub(self.is_copy.into(), Ordering::Relaxed);
        let mut pool = lock(&self.readers.pool);
        if ended.is_ok()
            && reader.generation == pool.generation
            && pool.idle.len() < self.readers.options.readers
        {
            pool.idle.push(reader);
        }
    }
}
