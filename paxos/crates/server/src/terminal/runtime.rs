//! The Tokio runtime of a subcommand.

use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;

use crate::failure::{Failure, Result};

/// Runs a subcommand on a runtime with one thread.
pub fn block_on(work: impl Future<Output = Result>) -> Result {
    block_on_threads("worker", 1, work)
}

/// One thread is best on few cores, where hand-offs between threads cost more than they gain.
pub(crate) fn block_on_threads(name: &str, threads: usize, work: impl Future<Output = Result>) -> Result {
    run(name, threads, Box::pin(work))
}

/// Not generic, so that the runtime is compiled once.
fn run(name: &str, threads: usize, work: LocalBoxFuture<'_, Result>) -> Result {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    super::arenas::limit_to_cores();
    let mut runtime = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = runtime.worker_threads(threads).thread_name(name);
    // Commands run on any thread, so all get the main thread's usual stack size.
    let runtime = runtime.thread_stack_size(8 << 20).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_background();
    outcome
}
