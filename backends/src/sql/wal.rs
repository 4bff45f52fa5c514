//! Keeps SQLite's WAL bounded.
//!
//! SQLite's automatic checkpoints are off: they ignore I/O errors, and never reset the WAL while reads
//! overlap.
//!
//! A background thread copies the WAL into the database while commands continue. SQLite can reset the WAL
//! only when all of it has been copied, so the writer occasionally stops to copy the rest.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use futures_executor::block_on;
use sqlx::{Connection, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    checksums::{Checksums, Commit},
    ffi::{self, HookedConnection, lock},
    readers::Readers,
};

/// How much the WAL grows between two background checkpoints.
pub(super) const CHECKPOINT_BYTES: u64 = 2 << 20;
/// How much the WAL grows between two attempts to reset it. Crash recovery reads the whole WAL.
pub(super) const RESET_BYTES: u64 = 32 << 20;
/// Long enough for short queries to end.
const SHORT_WAIT: Duration = Duration::from_millis(5);
/// How long a batch waits for readers once the WAL exceeds its size limit.
const LONG_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Wal {
    pub(super) checksums: Arc<Checksums>,
    /// Runs all checkpoints. It stays open, because the process may run out of file descriptors later.
    connection: Arc<Mutex<SqliteConnection>>,
    /// The size of the WAL when a checkpoint last failed to reset it.
    blocked_at_bytes: u64,
    /// The size of the WAL when the last background checkpoint started.
    started_at_bytes: u64,
    checkpoint: Option<JoinHandle<sqlx::Result<()>>>,
}

impl Wal {
    pub(super) async fn open(readers: &Readers, checksums: Arc<Checksums>) -> sqlx::Result<Self> {
        let options = SqliteConnectOptions::new().filename(&readers.path);
        let mut connection = readers.extensions.connect(options, &readers.path).await?;
        let prepared = async {
            ffi::verify_reads(&mut connection, &checksums).await?;
            // Loads the schema while SQLite still waits for locks. See `reset` for the timeout.
            sqlx::raw_sql("SELECT 1 FROM paxos_state; PRAGMA busy_timeout = 0").execute(&mut connection).await
        };
        if let Err(error) = prepared.await {
            let _ = connection.close().await;
            return Err(error);
        }
        let connection = Arc::new(Mutex::new(connection));
        Ok(Self { checksums, connection, blocked_at_bytes: 0, started_at_bytes: 0, checkpoint: None })
    }

    /// Must precede closing the write connection, because the last connection decides whether the WAL is kept.
    pub(super) fn close(mut self) -> sqlx::Result<()> {
        let checkpointed = self.finish_checkpoint();
        let connection = Arc::into_inner(self.connection).expect("the checkpoint thread has ended");
        checkpointed.and(block_on(connection.into_inner().unwrap_or_else(PoisonError::into_inner).close()))
    }

    /// Waits for the background checkpoint, if there is one, and returns its error.
    fn finish_checkpoint(&mut self) -> sqlx::Result<()> {
        let Some(checkpoint) = self.checkpoint.take() else { return Ok(()) };
        let result = checkpoint.join().map_err(|_| io::Error::other("the checkpoint thread panicked"))?;
        // A failed checkpoint is due again.
        result.inspect_err(|_| self.started_at_bytes = 0)
    }

    fn start_checkpoint_if_due(&mut self, bytes: u64) -> sqlx::Result<()> {
        if self.checkpoint.as_ref().is_some_and(|checkpoint| !checkpoint.is_finished()) {
            return Ok(());
        }
        self.finish_checkpoint()?;
        if bytes >= self.started_at_bytes + CHECKPOINT_BYTES {
            let connection = Arc::clone(&self.connection);
            let checksums = Arc::clone(&self.checksums);
            self.checkpoint = Some(thread::Builder::new().name("paxos-sql-wal".into()).spawn(move || {
                checksums.before_checkpoint()?;
                block_on(checkpoint(&mut lock(&connection)))
            })?);
            self.started_at_bytes = bytes;
        }
        Ok(())
    }

    pub(super) fn empty(&mut self) -> sqlx::Result<()> {
        self.finish_checkpoint()?;
        self.checksums.before_checkpoint()?;
        let truncate = sqlx::raw_sql("PRAGMA wal_checkpoint(TRUNCATE)");
        block_on(truncate.execute(&mut *lock(&self.connection))).map(drop)
    }

    /// Checkpoints if it is due. Call it after a commit. It may be repeated after an error, unless a sync has failed.
    pub(super) fn maintain(
        &mut self,
        connection: &mut HookedConnection,
        readers: &Arc<Readers>,
        last: Commit,
    ) -> sqlx::Result<()> {
        self.checksums.after_commit(last)?;
        let bytes = connection.hooks().wal_pages * self.checksums.page_bytes() as u64;
        if bytes < self.blocked_at_bytes.max(self.started_at_bytes) {
            // SQLite has reset the WAL.
            self.blocked_at_bytes = 0;
            self.started_at_bytes = 0;
        }
        let mut limit = readers.options.max_wal_bytes;
        let is_copying = readers.copies.load(Ordering::Relaxed) > 0;
        if bytes >= limit && is_copying {
            limit += std::fs::metadata(&readers.path)?.len();
        }
        // Waiting lets a copy finish. Any other reader that outlasted the long wait is in another program,
        // and may stay for hours.
        let is_held_outside = self.blocked_at_bytes >= limit && !is_copying;
        let retry_bytes = self.blocked_at_bytes + RESET_BYTES;
        if bytes < if is_held_outside { retry_bytes } else { retry_bytes.min(limit) } {
            return self.start_checkpoint_if_due(bytes);
        }
        self.finish_checkpoint()?;
        self.checksums.before_checkpoint()?;
        let mut is_reset = reset(&mut lock(&self.connection), SHORT_WAIT)?;
        if !is_reset && bytes >= limit {
            tracing::warn!(
                path = %readers.path.display(),
                bytes,
                "a long read keeps the SQLite WAL from being reset: interrupting queries; if this repeats, look for a read transaction in another program"
            );
            readers.interrupt.store(true, Ordering::Relaxed);
            let result = reset(&mut lock(&self.connection), LONG_WAIT);
            readers.interrupt.store(false, Ordering::Relaxed);
            is_reset = result?;
        }
        self.blocked_at_bytes = if is_reset { 0 } else { bytes };
        Ok(())
    }
}

/// Copies as much of the WAL into the database as the readers allow, without blocking the writer.
async fn checkpoint(connection: &mut SqliteConnection) -> sqlx::Result<()> {
    sqlx::raw_sql("PRAGMA wal_checkpoint(PASSIVE)").execute(&mut *connection).await?;
    // Sync explicitly. SQLite syncs only once the whole WAL is copied, which would leave all the I/O to
    // `reset`.
    ffi::sync_database(connection).await
}

/// Copies the rest of the WAL. Returns whether all readers stopped using the WAL within `wait`, in which case
/// the next commit resets it.
fn reset(connection: &mut SqliteConnection, wait: Duration) -> sqlx::Result<bool> {
    // Poll instead of using SQLite's busy handler. The handler waits on a single reader slot, which new
    // readers can keep occupied, whereas each retry checks all slots again.
    let mut deadline = None;
    loop {
        let is_blocked: bool =
            block_on(sqlx::query_scalar("PRAGMA wal_checkpoint(RESTART)").fetch_one(&mut *connection))?;
        if !is_blocked || Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + wait) {
            return Ok(!is_blocked);
        }
        thread::sleep(Duration::from_millis(1));
    }
}
