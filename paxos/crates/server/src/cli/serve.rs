//! `serve`: runs a node as a process: logging, signals, systemd and graceful shutdown.

use std::{io, num::NonZero};

use clap::{ArgMatches, Args, Command, FromArgMatches as _, ValueEnum};
use sd_notify::NotifyState;
use tokio::signal::unix::SignalKind;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use super::{
    command_line::CommandLine,
    credentials::{MONITOR_PASSWORD_FLAG, PASSWORD_FLAG, certificates},
    node_options::NodeOptions,
    parsing::unit_warnings,
    restart, systemd,
};
use crate::{
    admin::Stop,
    config::Config,
    failure::{Exit, Failure, Result},
    net::Certificates,
    node::{Definition, Node},
    terminal::{Signals, block_on_threads, eprint_line, errors},
};

#[derive(Clone, Debug, Args)]
struct ProcessOptions {
    /// The log level: error, warn, info, debug, trace, or a filter such as info,paxos=debug
    #[arg(long, env = "PROGRAM_LOG", value_name = "LEVEL", default_value = "info")]
    log: String,
    /// The log format: text, or json with one object per line
    #[arg(long, env = "PROGRAM_LOG_FORMAT", value_enum, default_value_t, help_heading = "Process")]
    log_format: LogFormat,
    /// Stop when standard input is closed, for programs that start nodes
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
    /// The number of threads that run routes and tasks [default: the number of cores]
    #[arg(long, env = "PROGRAM_THREADS", help_heading = "Process", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

/// The flags of `serve`: the node's, the program's own, and those of the process.
pub(super) fn command(own: &impl CommandLine) -> Command {
    ProcessOptions::augment_args(own.add_flags(NodeOptions::augment_args(Command::new("serve"))))
}

/// Runs one node until it is stopped.
pub(super) fn run(own: impl CommandLine, flags: &ArgMatches, warnings: &[String]) -> Result {
    let (node, process) = parse(flags)?;
    process.start_logging(&[warnings, &unit_warnings(flags)].concat())?;
    let program = own.program();
    let (server, config) = own.server(node.config(program)?, flags)?;
    if node.witness {
        return process.run(1, server.witness().define(&config)?.0, config);
    }
    let cores = || std::thread::available_parallelism().map_or(1, NonZero::get);
    process.run(
        process.threads.map_or_else(cores, usize::from),
        server.apply_flags(flags)?.define(&config)?.0,
        config,
    )
}

/// Runs the checks that `serve` runs before it opens ports and contacts other nodes. If `has_id` is false, the id in
/// `flags` is a placeholder.
pub(super) fn check(mut own: impl CommandLine, flags: &ArgMatches, has_id: bool) -> Result<()> {
    let (options, process) = parse(flags)?;
    process.log_filter()?;
    unit_warnings(flags).iter().for_each(|warning| eprint_line!("note: {warning}"));
    own.log_in(certificates(flags)?, flags)?;
    let mut node = options.config(own.program())?;
    if !has_id {
        node.id = node.cluster.iter().flatten().next().map_or(node.id, |(id, _)| *id);
    }
    let (server, config) = own.server(node, flags)?;
    if options.witness {
        check_node(&server.witness().define(&config)?.0, &config, has_id)
    } else {
        check_node(&server.define(&config)?.0, &config, has_id)
    }
}

fn check_node(definition: &Definition<()>, config: &Config, has_id: bool) -> Result<()> {
    let mut warnings = definition.check_settings(config)?;
    warnings.extend(config.certificates.iter().flat_map(|it| it.alarms().into_values()));
    warnings.iter().for_each(|warning| eprint_line!("note: {warning}"));
    // `serve` raises an alarm instead, because a single node works with such a certificate.
    if let Some(defect) = config.certificates.as_ref().and_then(Certificates::defect) {
        return Err(Failure::usage(defect));
    }
    if has_id { definition.check_directory(config) } else { Ok(()) }
}

fn parse(flags: &ArgMatches) -> Result<(NodeOptions, ProcessOptions)> {
    let parse = || Ok((NodeOptions::from_arg_matches(flags)?, ProcessOptions::from_arg_matches(flags)?));
    parse().map_err(|error: clap::Error| Failure::usage(error))
}

impl ProcessOptions {
    fn log_filter(&self) -> Result<EnvFilter> {
        EnvFilter::try_new(&self.log)
            .map_err(|error| Failure::usage(format!("--log {}: {error}; try --log info", self.log)))
    }

    /// Keeps a subscriber that the program has installed itself.
    fn start_logging(&self, config_warnings: &[String]) -> Result<()> {
        let log = tracing_subscriber::fmt().with_env_filter(self.log_filter()?).with_writer(errors);
        let _ = match self.log_format {
            LogFormat::Text => log.with_ansi(io::IsTerminal::is_terminal(&io::stderr())).try_init(),
            LogFormat::Json => log.json().flatten_event(true).try_init(),
        };
        for warning in config_warnings {
            tracing::warn!("{warning}");
        }
        Ok(())
    }

    /// Runs the node until it is stopped.
    fn run(&self, threads: usize, definition: Definition<()>, config: Config) -> Result {
        let stdin_closed = if self.exit_with_stdin { watch_stdin() } else { CancellationToken::new() };
        block_on_threads(definition.program.name, threads, serve(definition, config, stdin_closed))
    }
}

/// The node's state, for `systemctl status`.
async fn describe(node: &Node<()>) -> &'static str {
    if !node.is_alive() {
        "a group has halted or is quarantined; see the log"
    } else if node.is_ready().await {
        "serving"
    } else {
        "waiting for a majority, or catching up"
    }
}

async fn serve(definition: Definition<()>, config: Config, stdin_closed: CancellationToken) -> Result {
    let passwords =
        [(PASSWORD_FLAG, config.password.clone()), (MONITOR_PASSWORD_FLAG, config.monitor_password.clone())];
    let mut signals = Signals::new()?;
    // systemd starts its watchdog at `READY`, which a restarted process has already reported.
    let is_watched = restart::resume(definition.program.name);
    let node = tokio::select! {
        node = Box::pin(Node::start(definition, config)) => node?,
        never = systemd::feed_watchdog(|| is_watched) => match never {},
        why = stop_signal(&mut signals, &stdin_closed) => {
            tracing::info!(why, "stopped during startup");
            return Ok(Exit::Ok);
        }
    };
    let stop = tokio::select! {
        why = stop_signal(&mut signals, &stdin_closed) => Stop::Requested(why),
        stop = node.stop_requested() => stop,
        never = systemd::supervise(async || describe(&node).await, || node.feeds_watchdog()) => match never {},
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
            let Err(error) = restart::exec(&passwords);
            tracing::error!(%error, "cannot restart; start the node again");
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
