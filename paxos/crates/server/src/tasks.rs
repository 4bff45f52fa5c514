//! Sets of tasks that are stopped together.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Tasks that are cancelled by [`stop`](Self::stop), or when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    /// Asks the tasks to finish their work.
    drain: CancellationToken,
    /// Drops the tasks wherever they are.
    abort: CancellationToken,
}

impl Tasks {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        self.tracker.spawn(self.abort.clone().run_until_cancelled_owned(task));
    }

    /// The token that is cancelled when the grace period of [`stop`](Self::stop) begins.
    pub(crate) fn drain_token(&self) -> CancellationToken {
        self.drain.clone()
    }

    /// Waits until all tasks have returned or panicked.
    pub(crate) async fn ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Gives the tasks `grace` to finish, cancels the rest, and waits until they have been dropped.
    pub(crate) async fn stop(&self, grace: Duration) {
        self.drain.cancel();
        if !grace.is_zero() {
            let _ = tokio::time::timeout(grace, self.ended()).await;
        }
        self.abort.cancel();
        self.ended().await;
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.abort.cancel();
    }
}
