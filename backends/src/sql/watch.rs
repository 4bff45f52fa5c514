//! Stops commands and queries that do not end.
//!
//! A limit on time or on SQLite's instructions cannot become the reply to a command: one replica may finish
//! just within it and commit, and the instruction count depends on the SQLite version and the query plan. So
//! a replica that reaches a limit halts, with nothing committed, and can execute the command again.

use std::{
    cell::Cell,
    fmt, io,
    panic::{self, AssertUnwindSafe},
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

const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Whether the node is stopping.
type IsStopping = Arc<dyn Fn() -> bool + Send + Sync>;

/// Supervises the commands of one batch.
pub(super) struct Watch<'a> {
    options: &'a Options,
    is_stopping: IsStopping,
    began: Instant,
    /// Whether the last failure may pass.
    pub(super) may_retry: Cell<bool>,
}

impl<'a> Watch<'a> {
    pub(super) fn new(options: &'a Options, is_stopping: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            options,
            is_stopping: Arc::new(is_stopping),
            began: Instant::now(),
            may_retry: Cell::new(false),
        }
    }

    /// Pauses before another attempt. Returns `false` if the node is stopping.
    pub(super) fn pause(&self) -> bool {
        thread::sleep(self.began.elapsed().clamp(TICK, MAX_PAUSE));
        !(self.is_stopping)()
    }

    pub(super) fn command(&self) -> Timer {
        self.timer(self.options.command_timeout, "command_timeout")
    }

    pub(super) fn migration(&self) -> Timer {
        self.timer(self.options.migration_timeout, "migration_timeout")
    }

    fn timer(&self, timeout: Duration, option: &'static str) -> Timer {
        let is_stopping = Arc::clone(&self.is_stopping);
        let batch_began = self.began;
        Timer { timeout, option, spent: Duration::ZERO, checked: Instant::now(), batch_began, is_stopping }
    }
}

/// The time limit of one command or migration.
pub(super) struct Timer {
    timeout: Duration,
    option: &'static str,
    spent: Duration,
    checked: Instant,
    batch_began: Instant,
    is_stopping: IsStopping,
}

impl Timer {
    /// Once this has failed, it always fails.
    pub(super) fn check(&mut self) -> io::Result<()> {
        let now = Instant::now();
        self.spent += MAX_CHARGE.min(now - self.checked);
        self.checked = now;
        if self.spent > self.timeout {
            return Err(exceeded(&format!("did not end within {:?}", self.timeout), self.option));
        }
        if now - self.batch_began > SHUTDOWN_GRACE && (self.is_stopping)() {
            return Err(io::Error::other("the command was interrupted, because the node is stopping"));
        }
        Ok(())
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").field("spent", &self.spent).finish_non_exhaustive()
    }
}

/// The payload with which a synchronous command is unwound.
struct Expired(io::Error);

/// Ends a synchronous command, which has no future that could be dropped, and may ignore errors endlessly. If
/// unwinding would abort the process, it returns the error instead. The command fails either way, because its timer
/// is checked again at the end.
#[cfg(feature = "rusqlite")]
pub(super) fn unwind_if_expired(checked: io::Result<()>) -> io::Result<()> {
    match checked {
        Err(why) if cfg!(panic = "unwind") => panic::resume_unwind(Box::new(Expired(why))),
        checked => checked,
    }
}

/// Turns the unwinding of an expired command into an error.
pub(super) fn catch_expiry<T>(command: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(command)).unwrap_or_else(|payload| {
        match payload.downcast::<Expired>() {
            Ok(expired) => Err(expired.0),
            Err(payload) => panic::resume_unwind(payload),
        }
    })
}

pub(super) fn too_many_rows(max_bytes: u64) -> io::Error {
    exceeded(&format!("fetched more than {max_bytes} bytes of rows"), "max_result_bytes")
}

/// The reason for halting at a command that reached the limit in `option`.
fn exceeded(what: &str, option: &str) -> io::Error {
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

    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Ok(output);
        }
        check()?;
        thread::park_timeout(TICK);
    }
}
