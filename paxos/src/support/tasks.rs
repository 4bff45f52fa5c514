//! Starts tasks and threads through code that is compiled once.
//!
//! The functions of the same names in tokio, `futures_util` and the standard library compile 10 to 30 KB for
//! each future or closure. These take one more allocation instead, so call the originals on a hot path.

use std::{
    any::Any,
    boxed::Box,
    io,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
    thread,
    vec::Vec,
};

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

type Erased = Box<dyn Any + Send>;

/// Like [`tokio::spawn`].
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    fn boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
    boxed(Box::pin(task))
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    fn boxed(job: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
        tokio::task::spawn_blocking(job)
    }
    Blocking(boxed(Box::new(|| Box::new(job()))), PhantomData)
}

/// The result of a job on a blocking thread. The job continues if this is dropped.
#[derive(Debug)]
pub struct Blocking<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map_ok(|result| *result.downcast().expect("the job returns a `T`"))
    }
}

/// Like [`thread::Builder::spawn`].
pub fn spawn_thread(name: &str, job: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    fn boxed(name: &str, job: Box<dyn FnOnce() + Send>) -> io::Result<thread::JoinHandle<()>> {
        thread::Builder::new().name(name.into()).spawn(job)
    }
    boxed(name, Box::new(job))
}

/// Like [`futures_util::future::join_all`].
pub fn join_all<I: IntoIterator<Item = F>, F: Future<Output: Send> + Send>(
    futures: I,
) -> impl Future<Output = Vec<F::Output>> + Send + use<I, F> {
    fn boxed(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, Vec<()>> {
        Box::pin(futures_util::future::join_all(futures))
    }
    let mut pending = Vec::new();
    let mut outputs = Vec::new();
    for future in futures {
        pending.push(future);
        outputs.push(None);
    }
    async move {
        let mut storing: Vec<BoxFuture<'_, ()>> = Vec::new();
        let mut places = outputs.iter_mut();
        for future in pending {
            let place = places.next().expect("each future has an output");
            storing.push(Box::pin(async move { *place = Some(future.await) }));
        }
        boxed(storing).await;
        unwrap_all(outputs)
    }
}

fn unwrap_all<T>(outputs: Vec<Option<T>>) -> Vec<T> {
    let mut all = Vec::with_capacity(outputs.len());
    for output in outputs {
        all.push(output.expect("each future has completed"));
    }
    all
}

#[cfg(test)]
mod tests {
    use std::{panic::resume_unwind, time::Duration};

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn joined_futures_run_concurrently_and_keep_their_order() {
        for count in [0, 3, 100] {
            let began = Instant::now();
            let seconds = Vec::from_iter((1..=count).rev());
            let outputs = join_all(seconds.iter().map(|seconds| async move {
                sleep(Duration::from_secs(*seconds)).await;
                seconds
            }));
            assert!(outputs.await.into_iter().eq(&seconds));
            assert_eq!(began.elapsed().as_secs(), count);
        }
    }

    #[tokio::test]
    async fn a_blocking_job_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert!(spawn_blocking::<u8>(|| resume_unwind(Box::new(()))).await.unwrap_err().is_panic());
    }
}
