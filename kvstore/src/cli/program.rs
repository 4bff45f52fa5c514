//! Parses the command line and runs a subcommand.

use std::process::ExitCode;

use clap::{Arg, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use kvstore_blobs::{BlobPlugin, Engine};
use paxos::plugins::Plugins;
#[cfg(feature = "tls")]
use paxos_server::common::cli::certs;
use paxos_server::common::cli::{
    AboutCommand, AdminCommand, command_line, config::resolve, credentials::CertificateOptions,
    placement::PlacementCommand,
};

use super::{
    archive, backup, bench, config,
    credentials::{LoginOptions, install_certificates},
    demo, export,
    failure::{Failure, Result},
    import, keys,
    runtime::{block_on, unless_interrupted},
    serve, values,
};
use crate::{admin::protocol, net, program::with_plugins};

const ENDPOINTS_HELP: &str = "The Redis addresses of one or more nodes: host:port, redis://user:password@host:port, \
    or rediss://host:port for TLS (with --tls-ca)";

#[cfg(feature = "tls")]
const TLS_CLIENTS: &str = "  redis-cli --tls --cacert DIR/ca.crt -h HOST -p PORT
  kvstore get KEY --endpoints rediss://HOST:PORT --tls-ca DIR/ca.crt
With --tls-client-auth, clients also need client.crt and client.key.";

/// A replicated key-value store that ordinary Redis clients use unchanged.
#[derive(Debug, Parser)]
#[command(name = "kvstore", version, arg_required_else_help = true)]
#[command(mut_args(|flag| flag.hide_short_help(true)))]
#[command(mut_arg("password_file", |flag| flag.hide_short_help(false)))]
struct CommandLine {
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
    #[command(flatten)]
    Admin(AdminCommand),
    /// Shard the cluster, and show or change where its groups are
    #[command(subcommand)]
    Placement(Box<PlacementCommand>),
    /// Inspect the continuous backup that 'serve --archive' writes
    #[command(subcommand)]
    Archive(Box<archive::ArchiveCommand>),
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
    /// Benchmark a running cluster or a Redis server
    #[command(args_conflicts_with_subcommands = true)]
    Bench(Box<bench::BenchCommand>),
    /// Write, check, show and convert configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create a CA and certificates for testing TLS
    #[cfg(feature = "tls")]
    Certs(certs::CertsOptions),
    #[command(flatten)]
    About(AboutCommand),
}

pub(super) fn command(plugins: Plugins) -> Command {
    command_line::adapt(CommandLine::command(), with_plugins(plugins), &|flag: Arg| match flag.get_long() {
        Some("endpoints") => {
            flag.help(ENDPOINTS_HELP).default_value("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003")
        }
        Some("value-storage") => {
            let own: String = plugins.of::<BlobPlugin>().flat_map(|plugin| [plugin.name, ", "]).collect();
            flag.value_parser(move |name: &str| Engine::named(name, plugins)).help(format!(
                "The storage engine for --value-cache: {own}fjall or redb [default: that of the data directory, or \
                 else fjall]"
            ))
        }
        _ => flag,
    })
}

/// Runs the program with the process's arguments.
pub fn main() -> ExitCode {
    main_with(Plugins::default())
}

/// Like [`main`], with plug-ins. `--storage` and `--value-storage` accept their names. The first snapshot store and
/// the first transport replace the built-in ones; see `paxos/book/plugins/overview.md`.
pub fn main_with(plugins: Plugins) -> ExitCode {
    command_line::main(with_plugins(plugins), || {
        let command = command(plugins);
        let resolved = resolve(&config::Rules(plugins), &command, std::env::args_os().collect())?;
        command_line::parse(command, resolved.arguments, |matches| {
            run(CommandLine::from_arg_matches(&matches).map_err(Failure::usage)?, plugins, &resolved.warnings)
        })
    })
}

fn run(
    CommandLine { certificates, login, action }: CommandLine,
    plugins: Plugins,
    warnings: &[String],
) -> Result {
    let (program, protocol) = (with_plugins(plugins), protocol::system(plugins));
    install_certificates(&certificates)?;
    login.install()?;
    match action {
        Action::Serve(options) => serve::run(&options, plugins, warnings),
        Action::Demo(options) => block_on(demo::run(options, protocol)),
        Action::Key(command) => block_on(keys::run(&command)),
        Action::Admin(action) => action.run(protocol, net::certificates()),
        Action::Placement(action) => block_on(action.run(protocol)),
        Action::Archive(action) => archive::run(&action, plugins),
        Action::Backup(action) => block_on(backup::run(&action, plugins)),
        Action::Export(options) => block_on(unless_interrupted(export::run(&options))),
        Action::Import(options) => block_on(import::run(&options, plugins)),
        Action::Values(action) => values::run(&action),
        Action::Bench(command) => block_on(bench::run(*command)),
        Action::Config(action) => config::run(&action, plugins, &command(plugins)),
        #[cfg(feature = "tls")]
        Action::Certs(options) => certs::run(&options, program, "--tls-resp HOST:PORT", TLS_CLIENTS),
        Action::About(action) => action.run(program, command(plugins)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command(Plugins::default()).debug_assert();
    }

    #[test]
    fn keywords_may_have_any_case() {
        let line = "kvstore serve --id 1 --route Redirect --max-memory AUTO --max-memory-policy AllKeys-LRU";
        command(Plugins::default()).try_get_matches_from(line.split(' ')).unwrap();
        assert_eq!("LevelDB".parse(), Ok(paxos_backends::Backend::LevelDb));
    }

    #[test]
    fn a_usage_error_is_one_line() {
        let message = |line: &str| {
            let parsed = command(Plugins::default()).try_get_matches_from(line.split(' '));
            command_line::in_one_line(&parsed.expect_err("a mistake"))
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
