//! Stops commands and queries that do not end.
//!
//! A limit on time or on SQLite's instructions cannot become the reply to a command: one replica may finish
//! just within it and commit, and the instruction count depends on the SQLite version and the query plan. So
//! a replica that reaches a limit halts, with nothing committed, and can execute the command again.

use std::{
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use super::Options;

/// The longest time between two checks.
const TICK: Duration = Duration::from_millis(10);
/// The most that one interval between checks counts. A paused process must not time out when it resumes.
const MAX_CHARGE: Duration = Duration::from_millis(250);
/// How long a batch may run before the node's shutdown interrupts it.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Supervises the commands of one batch.
pub(super) struct Watch<'a> {
    options: &'a Options,
    is_stopping: &'a dyn Fn() -> bool,
    began: Instant,
}

impl<'a> Watch<'a> {
    pub(super) fn new(options: &'a Options, is_stopping: &'a dyn Fn() -> bool) -> Self {
        Self { options, is_stopping, began: Instant::now() }
    }

    pub(super) fn command<T>(&self, command: impl Future<Output = T>) -> io::Result<T> {
        self.run(command, self.options.command_timeout, "command_timeout")
    }

    pub(super) fn migration<T>(&self, migration: impl Future<Output = T>) -> io::Result<T> {
        self.run(migration, self.options.migration_timeout, "migration_timeout")
    }

    /// After an error, a statement may still be running on the connection's thread.
    fn run<T>(&self, future: impl Future<Output = T>, timeout: Duration, option: &str) -> io::Result<T> {
        let (mut spent, mut checked) = (Duration::ZERO, Instant::now());
        block_on_checked(future, || {
            let now = Instant::now();
            spent += MAX_CHARGE.min(now - checked);
            checked = now;
            if spent > timeout {
                return Err(exceeded(&format!("did not end within {timeout:?}"), option));
            }
            if now - self.began > SHUTDOWN_GRACE && (self.is_stopping)() {
                return Err(io::Error::other("the command was interrupted, because the node is stopping"));
            }
            Ok(())
        })
    }
}

/// The reason for halting at a command that reached the limit in `option`.
pub(super) fn exceeded(what: &str, option: &str) -> io::Error {
    io::Error::other(format!(
        "the command {what}, and has not been applied on this node. If it can never end, skip it on all \
         replicas; otherwise restart with a higher `Options::{option}`"
    ))
}

/// Runs `future` on this thread, and calls `check` whenever it has to wait. An error from `check` drops it.
pub(super) fn block_on_checked<T, E>(
    future: impl Future<Output = T>,
    mut check: impl FnMut() -> Result<(), E>,
) -> Result<T, E> {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let (mut future, waker) = (pin!(future), Waker::from(Arc::new(Unpark(thread::current()))));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Ok(output);
        }
        check()?;
        thread::park_timeout(TICK);
    }
}
