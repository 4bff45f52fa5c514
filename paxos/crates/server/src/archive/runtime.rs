//! The runtime of all archives in this process. It keeps their work, and threads that hang in a network file
//! system, away from the node's runtime.

use std::{
    any::Any,
    marker::PhantomData,
    sync::{LazyLock, mpsc},
};

use tokio::runtime::{Builder, Runtime};

pub(super) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    // Snapshots are written on these threads, so they get the same stack as the node's.
    builder.worker_threads(1).thread_name("archive").thread_stack_size(8 << 20).enable_all();
    builder.build().expect("a process that is starting can create a thread")
});

/// A result of any type, so that the channel and the tasks are compiled once.
type Erased = Box<dyn Any + Send>;

/// The result of work on [`RUNTIME`].
pub(super) struct Pending<T>(mpsc::Receiver<Erased>, PhantomData<T>);

impl<T: Send + 'static> Pending<T> {
    #[cfg(feature = "archive")]
    pub(super) fn task(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(start_task(Box::pin(async { Box::new(work.await) as Erased })), PhantomData)
    }

    pub(super) fn thread(work: impl FnOnce() -> T + Send + 'static) -> Self {
        Self(start_thread(Box::new(|| Box::new(work()))), PhantomData)
    }

    /// Blocks, so the runtime's own tasks must not call it.
    pub(super) fn wait(self) -> T {
        let result =
            self.0.recv().expect("the runtime never stops, so the work ends with a result unless it panics");
        *result.downcast().expect("the work returns a `T`")
    }
}

#[cfg(feature = "archive")]
fn start_task(work: futures_util::future::BoxFuture<'static, Erased>) -> mpsc::Receiver<Erased> {
    let (done, result) = mpsc::sync_channel(1);
    RUNTIME.spawn(async move { drop(done.send(work.await)) });
    result
}

fn start_thread(work: Box<dyn FnOnce() -> Erased + Send>) -> mpsc::Receiver<Erased> {
    let (done, result) = mpsc::sync_channel(1);
    RUNTIME.spawn_blocking(move || drop(done.send(work())));
    result
}
