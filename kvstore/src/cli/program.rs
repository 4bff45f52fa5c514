//! Parses the command line and runs a subcommand.

use std::{process::ExitCode, time::Duration};

use clap::{CommandFactory, Parser, Subcommand, error::ErrorKind};
use paxos_backends::Backend;

#[cfg(feature = "tls")]
use super::certs;
use super::{
    admin, backup, bench, config,
    credentials::{CertificateOptions, LoginOptions},
    demo, export,
    failure::{Exit, Failure, Result, in_one_line},
    import, keys, member,
    options::ClientOptions,
    runtime::{block_on, unless_interrupted},
    serve, skip, status,
    terminal::{self, eprint_line},
    values,
};
use crate::output;

/// A replicated key-value store that ordinary Redis clients use unchanged.
#[derive(Debug, Parser)]
#[command(name = "kvstore", version, arg_required_else_help = true)]
#[command(mut_args(|flag| flag.hide_short_help(true)))]
#[command(mut_arg("password_file", |flag| flag.hide_short_help(false)))]
pub(super) struct CommandLine {
    #[command(flatten)]
    certificates: CertificateOptions,
    #[command(flatten)]
    login: LoginOptions,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run one node of a cluster
    Serve(Box<serve::ServeOptions>),
    /// Run a local cluster to experiment with
    Demo(demo::DemoOptions),
    #[command(flatten)]
    Key(keys::KeyCommand),
    /// Show the health of a cluster and the state of each node
    Status {
        /// Refresh every second until interrupted
        #[arg(long)]
        watch: bool,
        /// Also show each replica's log range, log hash and state digest
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// List or change the members of the cluster
    #[command(subcommand)]
    Member(Box<member::MemberCommand>),
    /// Take snapshots
    #[command(subcommand)]
    Snapshot(admin::SnapshotCommand),
    /// List or skip a command that crashes or halts every node
    Skip(skip::SkipOptions),
    /// Save, verify or inspect a backup, which 'serve --restore' turns into a new cluster
    #[command(subcommand)]
    Backup(Box<backup::BackupCommand>),
    /// Export all keys as RESP commands or JSON lines
    Export(Box<export::ExportOptions>),
    /// Import the keys of a running Redis, Valkey or Redis Cluster, or of a file
    Import(Box<import::ImportOptions>),
    /// Manage the value store of a stopped node
    #[command(subcommand)]
    Values(values::ValuesCommand),
    /// Show the leader, or transfer leadership
    Leader(admin::LeaderOptions),
    /// Benchmark a running cluster or a Redis server
    #[command(args_conflicts_with_subcommands = true)]
    Bench(Box<bench::BenchCommand>),
    /// Write, check, show and convert configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Print a shell completion script; for bash: source <(kvstore completions bash)
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// The output directory
        #[arg(default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Create a CA and certificates for testing TLS
    #[cfg(feature = "tls")]
    Certs(certs::CertsOptions),
    /// Print the version and the built-in storage engines
    Version,
}

/// How long the program waits at exit for its output to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the program with the process's arguments.
pub fn main() -> ExitCode {
    output::report_panics();
    let mut outcome = parse_and_run();
    if let Some(error) = terminal::finish(FLUSH_TIMEOUT) {
        outcome = outcome.and(Err(Failure::error(format!("cannot write the result: {error}"))));
    }
    let exit = outcome.unwrap_or_else(|failure| {
        eprint_line!("kvstore: {failure}");
        failure.exit
    });
    output::errors().flush(FLUSH_TIMEOUT);
    exit.into()
}

fn parse_and_run() -> Result {
    let resolved = config::resolve(&CommandLine::command(), std::env::args_os().collect())?;
    let CommandLine { certificates, login, action } = match CommandLine::try_parse_from(resolved.arguments) {
        Ok(command_line) => command_line,
        Err(help)
            if !help.use_stderr() || help.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =>
        {
            let _ = help.print();
            return Ok(if help.use_stderr() { Exit::Usage } else { Exit::Ok });
        }
        Err(error) => return Err(Failure::usage(in_one_line(&error) + " (see 'kvstore --help')")),
    };
    certificates.install()?;
    login.install()?;
    match action {
        Action::Serve(options) => serve::run(&options, &resolved.warnings),
        Action::Demo(options) => block_on(demo::run(options)),
        Action::Key(command) => block_on(keys::run(&command)),
        Action::Status { watch, wide, client } => block_on(status::run(&client, watch, wide)),
        Action::Member(action) => block_on(member::run(&action)),
        Action::Snapshot(action) => block_on(admin::snapshot(&action)),
        Action::Skip(options) => block_on(skip::run(&options)),
        Action::Backup(action) => block_on(backup::run(&action)),
        Action::Export(options) => block_on(unless_interrupted(export::run(&options))),
        Action::Import(options) => block_on(import::run(&options)),
        Action::Values(action) => values::run(&action),
        Action::Leader(options) => block_on(admin::leader(&options)),
        Action::Bench(command) => block_on(bench::run(*command)),
        Action::Config(action) => config::run(&action, &CommandLine::command()),
        Action::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "kvstore", &mut script);
            terminal::print_bytes(&script);
            Ok(Exit::Ok)
        }
        Action::Man { directory } => {
            let written = clap_mangen::generate_to(CommandLine::command(), &directory);
            written.map_err(|error| Failure::error(format!("{}: {error}", directory.display())))?;
            terminal::print_line!("wrote the man pages to {}", directory.display());
            Ok(Exit::Ok)
        }
        #[cfg(feature = "tls")]
        Action::Certs(options) => certs::run(&options),
        Action::Version => {
            let built_in: Vec<_> = Backend::built_in().map(Backend::name).collect();
            terminal::print_line!("kvstore {} (storage: {})", env!("CARGO_PKG_VERSION"), built_in.join(", "));
            Ok(Exit::Ok)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn a_usage_error_is_one_line() {
        let message = |line: &str| {
            let parsed = CommandLine::command().try_get_matches_from(line.split(' '));
            in_one_line(&parsed.expect_err("a mistake"))
        };
        assert_eq!(
            message("kvstore serve --idd 1"),
            "unexpected argument '--idd' found; tip: a similar argument exists: '--id'"
        );
        assert_eq!(
            message("kvstore statsu"),
            "unrecognized subcommand 'statsu'; tip: a similar subcommand exists: 'status'"
        );
        assert_eq!(
            message("kvstore serve --nothing-like-this"),
            "unexpected argument '--nothing-like-this' found"
        );
        assert_eq!(
            message("kvstore serve --id x"),
            "invalid value 'x' for '--id <ID>': invalid digit found in string"
        );
        assert_eq!(
            message("kvstore serve --id"),
            "a value is required for '--id <ID>' but none was supplied"
        );
    }
}
