//! Runs a node as a process: logging, signals, systemd and graceful shutdown.

use std::io;

use clap::{Args, ValueEnum};
use sd_notify::NotifyState;
use tokio::signal::unix::SignalKind;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use super::{
    restart,
    runtime::{Signals, block_on_threads},
    systemd,
};
use crate::common::{
    Program,
    failure::{Exit, Failure, Result},
    output,
};

/// A running node.
pub trait Supervised {
    fn is_ready(&self) -> impl Future<Output = bool>;

    fn is_alive(&self) -> bool;

    /// Waits until the node wants to stop. Cancel safe.
    fn stop_requested(&self) -> impl Future<Output = Stop>;

    fn shutdown(self) -> impl Future<Output = ()>;
}

/// Why a node stops.
#[derive(Debug)]
pub enum Stop {
    Requested(&'static str),
    Failed(Failure),
    /// The process restarts itself.
    Repair(Failure),
}

#[derive(Clone, Debug, Args)]
pub struct ProcessOptions {
    /// The log level: error, warn, info, debug, trace, or a filter such as info,paxos=debug
    #[arg(long, env = "PROGRAM_LOG", value_name = "LEVEL", default_value = "info")]
    log: String,
    /// The log format: text, or json with one object per line
    #[arg(long, env = "PROGRAM_LOG_FORMAT", value_enum, default_value_t, help_heading = "Process")]
    log_format: LogFormat,
    /// Stop when standard input is closed, for programs that start nodes
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

impl ProcessOptions {
    pub fn log_filter(&self) -> Result<EnvFilter> {
        EnvFilter::try_new(&self.log)
            .map_err(|error| Failure::usage(format!("--log {}: {error}; try --log info", self.log)))
    }

    /// Keeps a subscriber that the program has installed itself.
    pub fn start_logging(&self, config_warnings: &[String]) -> Result<()> {
        let log = tracing_subscriber::fmt().with_env_filter(self.log_filter()?).with_writer(output::errors);
        let _ = match self.log_format {
            LogFormat::Text => log.with_ansi(io::IsTerminal::is_terminal(&io::stderr())).try_init(),
            LogFormat::Json => log.json().flatten_event(true).try_init(),
        };
        for warning in config_warnings {
            tracing::warn!("{warning}");
        }
        Ok(())
    }

    /// Runs the node that `start` returns until it is stopped.
    pub fn run(
        &self,
        program: Program,
        threads: usize,
        start: impl Future<Output = Result<impl Supervised>>,
    ) -> Result {
        let stdin_closed = if self.exit_with_stdin { watch_stdin() } else { CancellationToken::new() };
        block_on_threads(program.name, threads, serve(program, start, stdin_closed))
    }
}

async fn serve(
    program: Program,
    start: impl Future<Output = Result<impl Supervised>>,
    stdin_closed: CancellationToken,
) -> Result {
    let mut signals = Signals::new()?;
    // systemd starts its watchdog at `READY`, which a restarted process has already reported.
    let is_watched = restart::resume(program.name);
    let node = tokio::select! {
        node = start => node?,
        never = systemd::feed_watchdog(|| is_watched) => match never {},
        why = stop_signal(&mut signals, &stdin_closed) => {
            tracing::info!(why, "stopped during startup");
            return Ok(Exit::Ok);
        }
    };
    let stop = tokio::select! {
        why = stop_signal(&mut signals, &stdin_closed) => Stop::Requested(why),
        stop = node.stop_requested() => stop,
        never = systemd::supervise(async || node.is_ready().await, || node.is_alive()) => match never {},
    };
    if let Stop::Requested(why) = stop {
        tracing::info!(why, "stopping");
    }
    let restart = if let Stop::Repair(why) = &stop { Some(why) } else { None };
    match restart {
        Some(error) => tracing::warn!("{error}"),
        None => systemd::notify(NotifyState::Stopping),
    }
    // Standard input may be closed already, so ignore it: only another signal cuts the shutdown short.
    let never = CancellationToken::new();
    tokio::select! {
        () = node.shutdown() => if restart.is_some() {
            tracing::error!(error = %restart::exec(), "cannot restart; start the node again");
        },
        never = systemd::feed_watchdog(|| restart.is_some()) => match never {},
        why = stop_signal(&mut signals, &never) => tracing::warn!(why, "second signal: stopping immediately"),
    }
    match stop {
        Stop::Requested(_) => Ok(Exit::Ok),
        Stop::Failed(failure) | Stop::Repair(failure) => Err(failure),
    }
}

/// Waits for a reason to stop. `SIGHUP` is ignored: it reloads certificates, and log rotation sends it too.
async fn stop_signal(signals: &mut Signals, stdin_closed: &CancellationToken) -> &'static str {
    loop {
        match stdin_closed.run_until_cancelled(signals.next()).await {
            None => return "standard input was closed",
            Some(kind) if kind == SignalKind::interrupt() => return "interrupted",
            Some(kind) if kind == SignalKind::terminate() => return "terminated",
            Some(_) => {}
        }
    }
}

/// Returns a token that is cancelled when standard input closes, as it does on any exit of the parent.
fn watch_stdin() -> CancellationToken {
    // A suspended process cannot read standard input, so also have the kernel kill it when its parent exits.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    let closed = CancellationToken::new();
    let guard = closed.clone().drop_guard();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(guard);
    });
    closed
}
