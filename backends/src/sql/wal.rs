//! Keeps SQLite's WAL bounded.
//!
//! SQLite's automatic checkpoints are off: they ignore I/O errors, and never reset the WAL while reads
//! overlap.
//!
//! A background thread copies the WAL into the database while commands continue. SQLite can reset the WAL
//! only when all of it has been copied, so the writer occasionally stops to copy the rest.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use futures_executor::block_on;
use sqlx::{Connection, sqlite::SqliteConnectOptions};

use super::{
    checksums::{Checksums, Commit},
    ffi::{self, HookedConnection},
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
    /// The size of the WAL when a checkpoint last failed to reset it.
    blocked_at_bytes: u64,
    /// The size of the WAL when the last background checkpoint started.
    started_at_bytes: u64,
    checkpoint: Option<JoinHandle<sqlx::Result<()>>>,
}

impl Wal {
    pub(super) const fn new(checksums: Arc<Checksums>) -> Self {
        Self { checksums, blocked_at_bytes: 0, started_at_bytes: 0, checkpoint: None }
    }

    /// Waits for the background checkpoint, if there is one, and returns its error.
    pub(super) fn finish_checkpoint(&mut self) -> sqlx::Result<()> {
        let Some(checkpoint) = self.checkpoint.take() else { return Ok(()) };
        checkpoint.join().map_err(|_| io::Error::other("the checkpoint thread panicked"))?
    }

    fn start_checkpoint_if_due(&mut self, bytes: u64, readers: &Arc<Readers>) -> sqlx::Result<()> {
        if self.checkpoint.as_ref().is_some_and(|checkpoint| !checkpoint.is_finished()) {
            return Ok(());
        }
        self.finish_checkpoint()?;
        if bytes >= self.started_at_bytes + CHECKPOINT_BYTES {
            let (readers, checksums) = (Arc::clone(readers), Arc::clone(&self.checksums));
            self.checkpoint = Some(thread::Builder::new().name("paxos-sql-wal".into()).spawn(move || {
                checksums.before_checkpoint()?;
                block_on(checkpoint(&readers))
            })?);
            self.started_at_bytes = bytes;
        }
        Ok(())
    }

    /// Checkpoints if it is due. Call it after a commit.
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
            return self.start_checkpoint_if_due(bytes, readers);
        }
        self.finish_checkpoint()?;
        self.checksums.before_checkpoint()?;
        let mut is_reset = reset(connection, SHORT_WAIT)?;
        if !is_reset && bytes >= limit {
            tracing::warn!(
                path = %readers.path.display(),
                bytes,
                "a long read keeps the SQLite WAL from being reset: interrupting queries; if this repeats, look for a read transaction in another program"
            );
            readers.interrupt.store(true, Ordering::Relaxed);
            let result = reset(connection, LONG_WAIT);
            readers.interrupt.store(false, Ordering::Relaxed);
            is_reset = result?;
        }
        self.blocked_at_bytes = if is_reset { 0 } else { bytes };
        Ok(())
    }
}

/// Copies as much of the WAL into the database as the readers allow, without blocking the writer.
async fn checkpoint(readers: &Readers) -> sqlx::Result<()> {
    let mut connection = readers.connect_verified(SqliteConnectOptions::new()).await?;
    sqlx::raw_sql("PRAGMA wal_checkpoint(PASSIVE)").execute(&mut connection).await?;
    // Sync explicitly. SQLite syncs only once the whole WAL is copied, which would leave all the I/O to
    // `reset`.
    ffi::sync_database(&mut connection).await?;
    connection.close().await
}

/// Copies the rest of the WAL. Returns whether all readers stopped using the WAL within `wait`, in which case
/// the next commit resets it.
fn reset(connection: &mut HookedConnection, wait: Duration) -> sqlx::Result<bool> {
    // Poll instead of using SQLite's busy handler. The handler waits on a single reader slot, which new
    // readers can keep occupied, whereas each retry checks all slots again.
    connection.execute("PRAGMA busy_timeout = 0")?;
    let mut deadline = None;
    let is_reset = loop {
        let is_blocked: bool =
            block_on(sqlx::query_scalar("PRAGMA wal_checkpoint(RESTART)").fetch_one(connection.sqlx()))?;
        if !is_blocked || Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + wait) {
            break !is_blocked;
        }
        thread::sleep(Duration::from_millis(1));
    };
    connection.execute("PRAGMA busy_timeout = 5000")?;
    Ok(is_reset)
}
