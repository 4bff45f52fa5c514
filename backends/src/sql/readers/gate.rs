//! Bounds the calls that each take a connection and a thread of tokio's blocking pool, which also applies commands.

use std::{io, sync::Arc, time::Duration};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A waiting call holds only its own memory.
const MAX_WAITING: usize = 4096;

#[derive(Debug)]
pub(super) struct Gate {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    max_wait: Duration,
}

impl Gate {
    pub(super) fn new(max_running: usize, max_wait: Duration) -> Self {
        let running = Arc::new(Semaphore::new(max_running.min(Semaphore::MAX_PERMITS)));
        Self { running, waiting: Semaphore::new(MAX_WAITING), max_wait }
    }

    /// Runs `call` on a blocking thread, in the order of arrival, or fails with `PoolTimedOut`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> sqlx::Result<T> + Send + 'static,
    ) -> sqlx::Result<T> {
        let permit = self.enter().await.ok_or(sqlx::Error::PoolTimedOut)?;
        let thread = tokio::task::spawn_blocking(move || {
            // The thread continues if the caller drops this future.
            let _permit = permit;
            call()
        });
        thread.await.map_err(io::Error::from)?
    }

    async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.running).try_acquire_owned() {
            return Some(permit);
        }
        let _waiting = self.waiting.try_acquire().ok()?;
        tokio::time::timeout(self.max_wait, Arc::clone(&self.running).acquire_owned()).await.ok()?.ok()
    }
}
