//! Keeps SQLite's WAL bounded.
//!
//! SQLite's automatic checkpoints are off: they ignore I/O errors, and never reset the WAL while reads
//! overlap.

use std::{
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use futures_executor::block_on;

use super::{ffi::HookedConnection, readers::Readers};

/// How much the WAL grows between two checkpoints. Recovery after a crash reads all of it.
pub(super) const CHECKPOINT_BYTES: u64 = 8 << 20;
/// Long enough for short queries to end.
const SHORT_WAIT: Duration = Duration::from_millis(5);
/// How long each batch waits above the limit. Bounded, so that a reader in another process cannot hang the
/// node.
const LONG_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Wal {
    page_bytes: u64,
    /// The size of the WAL when a checkpoint last failed to reset it.
    blocked_at_bytes: u64,
}

impl Wal {
    pub(super) const fn new(page_bytes: u64) -> Self {
        Self { page_bytes, blocked_at_bytes: 0 }
    }

    /// Checkpoints if it is due. Call it after a commit.
    pub(super) fn maintain(
        &mut self,
        connection: &mut HookedConnection,
        readers: &Readers,
    ) -> sqlx::Result<()> {
        let bytes = connection.hooks().wal_pages * self.page_bytes;
        if bytes < self.blocked_at_bytes {
            self.blocked_at_bytes = 0;
        }
        let mut limit = readers.options.max_wal_bytes;
        if bytes >= limit && readers.copies.load(Ordering::Relaxed) > 0 {
            limit += std::fs::metadata(&readers.path)?.len();
        }
        if bytes < limit.min(self.blocked_at_bytes + CHECKPOINT_BYTES) {
            return Ok(());
        }
        let mut is_reset = checkpoint(connection, SHORT_WAIT)?;
        if !is_reset && bytes >= limit {
            tracing::warn!(
                path = %readers.path.display(),
                bytes,
                "a long read keeps the SQLite WAL from being reset: interrupting queries and delaying commands"
            );
            readers.interrupt.store(true, Ordering::Relaxed);
            let result = checkpoint(connection, LONG_WAIT);
            readers.interrupt.store(false, Ordering::Relaxed);
            is_reset = result?;
        }
        self.blocked_at_bytes = if is_reset { 0 } else { bytes };
        Ok(())
    }
}

/// Moves the WAL into the database. Returns whether all readers left it within `wait`, so that the next
/// commit resets it.
fn checkpoint(connection: &mut HookedConnection, wait: Duration) -> sqlx::Result<bool> {
    // SQLite's busy handler waits for one reader slot, which new readers can keep occupied; a retry looks at
    // all again.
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
