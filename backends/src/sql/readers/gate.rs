//! Bounds the calls that each take a connection and a thread of tokio's blocking pool, which also applies commands.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A waiting call holds only its own memory.
const MAX_WAITING: usize = 4096;

/// Bounds the calls on all databases together, such as the shards of a service.
static PROCESS: Semaphore = Semaphore::const_new(192);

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

    async fn enter(&self) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'static>)> {
        let mut acquire = pin!(async {
            Some((Arc::clone(&self.running).acquire_owned().await.ok()?, PROCESS.acquire().await.ok()?))
        });
        if let Some(permits) = acquire.as_mut().now_or_never() {
            return permits;
        }
        let _waiting = self.waiting.try_acquire().ok()?;
        tokio::time::timeout(self.max_wait, acquire).await.ok()?
    }
}
