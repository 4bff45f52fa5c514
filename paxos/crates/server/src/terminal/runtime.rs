//! The Tokio runtime, and the signals that end a subcommand.

use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::failure::{Failure, Result};

/// Runs a subcommand on a runtime with one thread.
pub fn block_on(work: impl Future<Output = Result>) -> Result {
    block_on_threads("worker", 1, work)
}

/// One thread is best on few cores, where hand-offs between threads cost more than they gain.
pub(crate) fn block_on_threads(name: &str, threads: usize, work: impl Future<Output = Result>) -> Result {
    let mut runtime = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = runtime.worker_threads(threads).thread_name(name);
    // Commands run on any thread, so all get the main thread's usual stack size.
    let runtime = runtime.thread_stack_size(8 << 20).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_background();
    outcome
}

/// Handlers for `SIGINT`, `SIGTERM` and `SIGHUP`. They replace the default action, which ends the process.
#[derive(Debug)]
pub struct Signals([Signal; 3]);

impl Signals {
    /// Installs the handlers.
    pub fn new() -> Result<Self> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::error(format!("cannot handle signals: {error}")));
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(listen);
        Ok(Self([interrupt?, terminate?, hangup?]))
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalKind {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
            _ = hangup.recv() => SignalKind::hangup(),
        }
    }
}

/// Runs `work`, but drops it on a signal, so that its temporary files are removed.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut signals = Signals::new()?;
    tokio::select! {
        outcome = work => outcome,
        _ = signals.next() => Err(Failure::error("interrupted; nothing was saved")),
    }
}
