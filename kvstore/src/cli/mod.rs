//! The command line.

mod admin;
mod backup;
mod bench;
#[cfg(feature = "tls")]
mod certs;
mod config;
mod demo;
mod directory;
mod export;
mod facts;
mod files;
mod import;
mod join;
mod listeners;
mod member;
mod new_file;
mod node;
mod plan;
mod progress;
mod restore;
mod serve;
mod signals;
mod status;
mod terminal;
mod verbs;

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _, process::ExitCode, time::Duration};

use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};

use crate::{client, output, tls};

/// How the program ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// All is well.
    Ok,
    /// Something failed.
    Error,
    /// The command line makes no sense.
    Usage,
    /// The key does not exist, or does not have the expected value.
    NotFound,
    /// No quorum answered; nothing happened.
    NoQuorum,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Ok => 0_u8,
            Exit::Error => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::NoQuorum => 4,
        })
    }
}

/// A failure that ends the program: one line for people, and how it ends.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    exit: Exit,
    text: String,
}

impl Failure {
    fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into() }
    }

    fn error(text: impl Into<String>) -> Self {
        Self::new(Exit::Error, text)
    }

    fn usage(text: impl Into<String>) -> Self {
        Self::new(Exit::Usage, text)
    }
}

/// A replicated key-value store that ordinary Redis clients use unchanged.
#[derive(Debug, Parser)]
#[command(name = "kvstore", version, arg_required_else_help = true)]
struct CommandLine {
    #[command(flatten)]
    certificates: tls::CertificateOptions,
    #[command(flatten)]
    login: client::LoginOptions,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run one node of a cluster
    Serve(Box<serve::ServeOptions>),
    /// Run a whole cluster on this machine, to play with
    Demo(demo::DemoOptions),
    /// Print the value of a key
    Get {
        /// The key
        key: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Set a key to a value
    Put {
        /// The key
        key: OsString,
        /// The value
        #[arg(allow_hyphen_values = true)]
        value: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Remove keys
    Del {
        /// The keys
        #[arg(required = true)]
        keys: Vec<OsString>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Add to an integer
    Incr {
        /// The key
        key: OsString,
        /// How much
        #[arg(default_value_t = 1, allow_hyphen_values = true)]
        by: i64,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Set a key to a new value if it has the expected one
    Cas {
        /// The key
        key: OsString,
        /// The expected value
        #[arg(allow_hyphen_values = true)]
        old: OsString,
        /// The new value
        #[arg(allow_hyphen_values = true)]
        new: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Show what each node of a cluster says of itself
    Status {
        /// Show it again every second until interrupted
        #[arg(long)]
        watch: bool,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Show or change who belongs to the cluster
    #[command(subcommand)]
    Member(Box<member::MemberVerb>),
    /// Take snapshots
    #[command(subcommand)]
    Snapshot(admin::SnapshotVerb),
    /// Save all keys in a file, from which 'serve --restore' founds a new cluster
    #[command(subcommand)]
    Backup(Box<backup::BackupVerb>),
    /// Write all keys as text for other programs
    Export(Box<export::ExportOptions>),
    /// Import the keys of a running Redis, Valkey or Redis Cluster, or of a file
    Import(Box<import::ImportOptions>),
    /// Show who leads, or make another node lead
    Leader(admin::LeaderOptions),
    /// Measure a running cluster, or a plain Redis
    #[command(args_conflicts_with_subcommands = true)]
    Bench(Box<bench::BenchCommand>),
    /// Write, check and show configuration files
    #[command(subcommand)]
    Config(config::ConfigVerb),
    /// Print what completes commands in a shell; for bash: source <(kvstore completions bash)
    Completions {
        /// Which
        shell: clap_complete::Shell,
    },
    /// Write manual pages, one for each command
    Man {
        /// The directory for them
        #[arg(default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Make certificates to try TLS with
    #[cfg(feature = "tls")]
    Certs(certs::CertsOptions),
    /// Print the version and what is built in
    Version,
}

/// What all verbs that talk to a cluster take.
#[derive(Clone, Debug, Args)]
pub struct ClientOptions {
    /// Where nodes serve Redis clients; any of them will do. With TLS: rediss://host:port, and --tls-ca;
    /// with a user: redis://user:secret@host:port, or --user and --password-file
    #[arg(
        long,
        env = "KVSTORE_ENDPOINTS",
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    pub endpoints: Vec<String>,
    /// How to print the result
    #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
    pub output: Output,
    /// How long to wait for a connection or a reply (500ms, 5s, 1m)
    #[arg(long, env = "KVSTORE_TIMEOUT", value_parser = crate::input::duration, default_value = "5s")]
    pub timeout: Duration,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    #[default]
    Table,
    /// For programs
    Json,
}

/// What a server has told, with what to do if it does not know who asks.
fn with_advice(error: &str) -> String {
    let advice = if error.contains("NOAUTH ") {
        "give --password-file FILE or KVSTORE_PASSWORD, and --user for another user than 'default'"
    } else if error.contains("WRONGPASS ") {
        "look at --password-file or KVSTORE_PASSWORD, and at --user"
    } else {
        return error.to_owned();
    };
    format!("{}: {advice}", error.trim_end_matches('.'))
}

/// How long the last lines may take to be read.
const MAX_GOODBYE: Duration = Duration::from_secs(1);

/// The command line, where each verb has the flags of all.
fn command() -> clap::Command {
    let mut command = CommandLine::command();
    command.build();
    command
}

/// Runs the program with the process's arguments.
pub fn main() -> ExitCode {
    output::report_panics();
    let resolved = match config::resolve(&command(), std::env::args_os().collect()) {
        Ok(resolved) => resolved,
        Err(failure) => return fail(&failure),
    };
    let command_line = match CommandLine::try_parse_from(resolved.arguments) {
        Ok(command_line) => command_line,
        Err(error) => return refuse(&error),
    };
    let outcome =
        tls::install(&command_line.certificates).and_then(|()| client::install(&command_line.login));
    let outcome = outcome.map_err(Failure::usage);
    let outcome = outcome.and_then(|()| run(command_line.verb, &resolved.warnings));
    let outcome = match terminal::finish(MAX_GOODBYE) {
        Some(error) if outcome.is_ok() => {
            Err(Failure::error(format!("the result could not be written: {error}")))
        }
        _ => outcome,
    };
    match outcome {
        Ok(exit) => {
            output::errors().flush(MAX_GOODBYE);
            exit.into()
        }
        Err(failure) => fail(&failure),
    }
}

fn fail(failure: &Failure) -> ExitCode {
    complain(format_args!("kvstore: {failure}"));
    output::errors().flush(MAX_GOODBYE);
    failure.exit.into()
}

fn run(verb: Verb, config_warnings: &[String]) -> Result<Exit, Failure> {
    match verb {
        Verb::Serve(options) => serve::run(&options, config_warnings),
        Verb::Demo(options) => block_on(demo::run(options)),
        Verb::Get { key, client } => block_on(verbs::get(&client, key.as_bytes())),
        Verb::Put { key, value, client } => block_on(verbs::put(&client, key.as_bytes(), value.as_bytes())),
        Verb::Del { keys, client } => block_on(verbs::del(&client, &keys)),
        Verb::Incr { key, by, client } => block_on(verbs::incr(&client, key.as_bytes(), by)),
        Verb::Cas { key, old, new, client } => {
            block_on(verbs::cas(&client, key.as_bytes(), old.as_bytes(), new.as_bytes()))
        }
        Verb::Status { watch, client } => block_on(status::run(&client, watch)),
        Verb::Member(verb) => block_on(member::run(&verb)),
        Verb::Snapshot(verb) => block_on(admin::snapshot(&verb)),
        Verb::Backup(verb) => block_on(backup::run(&verb)),
        Verb::Export(options) => block_on(signals::unless_ended(export::run(&options))),
        Verb::Import(options) => block_on(import::run(&options)),
        Verb::Leader(options) => block_on(admin::leader(&options)),
        Verb::Bench(command) => block_on(bench::run(*command)),
        Verb::Config(verb) => config::run(&verb, &command()),
        Verb::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "kvstore", &mut script);
            terminal::print(format_args!("{}", String::from_utf8_lossy(&script)));
            Ok(Exit::Ok)
        }
        Verb::Man { directory } => {
            let written = clap_mangen::generate_to(CommandLine::command(), &directory);
            written.map_err(|error| Failure::error(format!("{}: {error}", directory.display())))?;
            terminal::say!("the manual pages are in {}", directory.display());
            Ok(Exit::Ok)
        }
        #[cfg(feature = "tls")]
        Verb::Certs(options) => certs::run(&options),
        Verb::Version => {
            let built_in: Vec<_> =
                paxos_backends::Backend::built_in().map(paxos_backends::Backend::name).collect();
            terminal::say!("kvstore {} (storage: {})", env!("CARGO_PKG_VERSION"), built_in.join(", "));
            Ok(Exit::Ok)
        }
    }
}

fn block_on(work: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    block_on_threads(1, work)
}

/// On few cores hand-offs between threads cost more than they gain: there one is best.
fn block_on_threads(
    threads: usize,
    work: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    use tokio::runtime::Builder;
    let mut runtime = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = runtime.worker_threads(threads).thread_name("kvstore").enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_background();
    outcome
}

/// One line on standard error.
fn complain(line: std::fmt::Arguments<'_>) {
    output::errors().write(format!("{line}\n").as_bytes());
}

/// Help goes out as it is; a mistake becomes one line that says what is wrong and where to look.
fn refuse(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let _ = error.print();
        return Exit::Ok.into();
    }
    if error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        let _ = error.print();
        return Exit::Usage.into();
    }
    let told = in_one_line(error);
    complain(format_args!("kvstore: {told} (see 'kvstore --help')"));
    output::errors().flush(MAX_GOODBYE);
    Exit::Usage.into()
}

/// What is wrong, and the tips: what clap says but for the usage.
fn in_one_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.starts_with("Usage:"))
        .filter(|line| !line.is_empty() && !line.starts_with("For more"));
    let mut told = String::new();
    for line in lines {
        if line.starts_with("tip:") {
            told.push_str("; ");
        } else if !told.is_empty() {
            told.push(' ');
        }
        told.push_str(line.strip_prefix("error: ").unwrap_or(line));
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn a_mistake_is_told_in_one_line() {
        let told = |line: &str| {
            let parsed = CommandLine::command().try_get_matches_from(line.split(' '));
            in_one_line(&parsed.expect_err("a mistake"))
        };
        assert_eq!(
            told("kvstore serve --idd 1"),
            "unexpected argument '--idd' found; tip: a similar argument exists: '--id'"
        );
        assert_eq!(
            told("kvstore serv"),
            "unrecognized subcommand 'serv'; tip: a similar subcommand exists: 'serve'"
        );
        assert_eq!(
            told("kvstore serve --nothing-like-this"),
            "unexpected argument '--nothing-like-this' found"
        );
        assert_eq!(
            told("kvstore serve --id x"),
            "invalid value 'x' for '--id <ID>': invalid digit found in string"
        );
        assert_eq!(told("kvstore serve --id"), "a value is required for '--id <ID>' but none was supplied");
    }

    #[test]
    fn who_gives_no_password_or_a_wrong_one_is_told_where_it_belongs() {
        let told = with_advice("NOAUTH Authentication required.");
        assert!(told.starts_with("NOAUTH Authentication required: give --password-file FILE"), "{told}");
        assert!(with_advice("cannot connect to a:1: WRONGPASS invalid.").contains("look at --password-file"));
        assert_eq!(with_advice("ERR no such key."), "ERR no such key.");
    }
}
