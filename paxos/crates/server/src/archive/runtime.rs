//! The runtime of all archives in this process. It keeps their work, and threads that hang in a network file
//! system, away from the node's runtime.

use std::sync::{LazyLock, mpsc};

use tokio::runtime::{Builder, Runtime};

pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    // Snapshots are written on these threads, so they get the same stack as the node's.
    builder.worker_threads(1).thread_name("archive").thread_stack_size(8 << 20).enable_all();
    builder.build().expect("a process that is starting can create a thread")
});

/// The result of work on [`RUNTIME`].
pub(super) struct Pending<T>(mpsc::Receiver<T>);

impl<T: Send + 'static> Pending<T> {
    #[cfg(feature = "archive")]
    pub(super) fn task(work: impl Future<Output = T> + Send + 'static) -> Self {
        let (done, result) = mpsc::sync_channel(1);
        RUNTIME.spawn(async move { drop(done.send(work.await)) });
        Self(result)
    }

    pub(super) fn thread(work: impl FnOnce() -> T + Send + 'static) -> Self {
        let (done, result) = mpsc::sync_channel(1);
        RUNTIME.spawn_blocking(move || drop(done.send(work())));
        Self(result)
    }

    /// Blocks, so the runtime's own tasks must not call it.
    pub(super) fn wait(self) -> T {
        self.0.recv().expect("the runtime never stops, so the work ends with a result unless it panics")
    }
}
