//! The signals that end a subcommand.

use std::{
    fs,
    process::{self, Command},
    sync::{LazyLock, mpsc},
    thread,
    time::Duration,
};

use futures_util::future::OptionFuture;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

use super::{output::errors, runtime::block_on, scratch};
use crate::failure::{Exit, Failure, Result};

/// How long an interrupted subcommand may take to return.
const GRACE: Duration = Duration::from_secs(1);

/// As under `nohup`. This is read before the first handler replaces that disposition.
static IS_HANGUP_IGNORED: LazyLock<bool> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // Without that file, a child shows it, which inherits it. `sigaction` would need unsafe code.
    let child_survives =
        || Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status().is_ok_and(|it| it.success());
    mask.map_or_else(child_survives, |mask| mask & 1 == 1)
});

/// Handlers for `SIGINT`, `SIGTERM` and, unless it is ignored, `SIGHUP`. They replace the default action, which ends the process.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the handlers.
    pub fn new() -> Result<Self> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::error(format!("cannot handle signals: {error}")));
        let hangup = (!*IS_HANGUP_IGNORED).then(|| listen(SignalKind::hangup())).transpose()?;
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => SignalKind::hangup(),
        }
    }
}

/// Runs `work`, but drops it on a signal, so that its temporary files are removed.
///
/// The subcommand may be blocked, during `work` or afterwards, for example on a pipe. So a second after a signal, another thread
/// removes those files and ends the process.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let (ready, is_ready) = mpsc::channel();
    let (interrupt, interrupted) = oneshot::channel();
    thread::spawn(move || {
        block_on(async {
            let mut signals = Signals::new()?;
            let _ = ready.send(());
            signals.next().await;
            let _ = interrupt.send(());
            thread::sleep(GRACE);
            scratch::remove_all();
            errors().write(b"interrupted; the output is incomplete\n");
            errors().flush(GRACE);
            process::exit(Exit::Error as i32)
        })
    });
    is_ready.recv().map_err(|_| Failure::error("cannot handle signals"))?;
    tokio::select! {
        outcome = work => outcome,
        _ = interrupted => Err(Failure::error("interrupted; nothing was saved")),
    }
}
