//! Builds the command line, parses it and runs a subcommand.
//!
//! This code is generic, so each program compiles it, including any future that it polls. The subcommands therefore
//! start their own runtimes.

use std::{ffi::OsString, process::ExitCode};

use clap::{ArgMatches, Args as _, Command, FromArgMatches, Subcommand, parser::ValueSource};

#[cfg(feature = "tls")]
use super::certs;
use super::{
    archive::{
        SourceOptions, list,
        log::{self, LogOptions},
        verify::{self, VerifyOptions},
    },
    backup::{self, BackupCommand},
    command_line::CommandLine,
    config_file,
    credentials::{CertificateOptions, certificates},
    demo::{self, DemoOptions},
    help, parsing,
    placement::PlacementCommand,
    serve,
    subcommands::{AboutCommand, AdminCommand},
};
use crate::{
    failure::{Failure, Result},
    terminal::eprint_line,
};

/// The subcommands that connect to no node, and so work without a valid login.
const LOCAL: [&str; 5] = ["certs", "completions", "config", "man", "version"];

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Admin(AdminCommand),
    /// Shard the cluster, and show or change where its groups are
    #[command(subcommand)]
    Placement(Box<PlacementCommand>),
    /// Inspect the continuous backup that 'serve --archive' writes
    #[command(subcommand)]
    Archive(Box<ArchiveCommand>),
    /// Save, verify or inspect a backup, which 'serve --restore' turns into a new cluster
    #[command(subcommand)]
    Backup(Box<BackupCommand>),
    /// Write, check and show configuration files
    #[command(subcommand)]
    Config(config_file::ConfigCommand),
    /// Create or renew a CA and certificates for testing TLS
    #[cfg(feature = "tls")]
    Certs(certs::CertsOptions),
    #[command(flatten)]
    About(AboutCommand),
}

/// The flags of `verify` and `log` are added later, after the program's own.
#[derive(Debug, Subcommand)]
enum ArchiveCommand {
    /// Show the slots and times that can be restored
    List(SourceOptions),
    /// Replay the archive, and compare the state with the digests that the cluster recorded
    Verify,
    /// Find commands, and the point just before them for 'serve --restore-to'
    Log,
}

/// The whole command of a program.
pub fn command(own: &impl CommandLine) -> Command {
    let program = own.program();
    // Adding a struct of flags replaces the description with its own.
    let described = |command: Command, about| command.about(about).long_about(None);
    let add_own = |command: Command, standard: fn(Command) -> Command| {
        let about = command.get_about().cloned().unwrap_or_default();
        described(standard(own.add_flags(command)), about)
    };
    let demo = own.add_flags(DemoOptions::augment_args(Command::new("demo")));
    let command = own
        .add_flags(CertificateOptions::augment_args(Command::new(program.name)))
        .subcommand(described(serve::command(own), "Run one node of a cluster".into()))
        .subcommand(described(demo, "Run a local cluster to experiment with".into()));
    let command = Action::augment_subcommands(command)
        .about(None)
        .long_about(None)
        .version(program.version)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .mut_subcommand("archive", |archive| {
            archive
                .mut_subcommand("verify", |verify| add_own(verify, VerifyOptions::augment_args))
                .mut_subcommand("log", |log| add_own(log, LogOptions::augment_args))
        });
    let command = help::list_subcommands(own.finish(help::lay_out(command)));
    parsing::adapt(command, program, &|flag| own.adjust(flag))
}

/// Runs a program with these arguments, of which the first is ignored. It starts its own tokio runtime, and logs to
/// standard error unless a `tracing` subscriber is installed.
pub fn main(own: impl CommandLine, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
    parsing::main(own.program(), || {
        let command = command(&own);
        let settings = config_file::resolve(&own, &command, arguments.into_iter().map(Into::into).collect())?;
        parsing::parse(command.clone(), settings.arguments, |matches| {
            run(own, command, &matches, &settings.warnings)
        })
    })
}

fn run(mut own: impl CommandLine, command: Command, matches: &ArgMatches, warnings: &[String]) -> Result {
    let program = own.program();
    let name = matches.subcommand_name().unwrap_or_default();
    let mut flags = matches;
    while let Some((_, inner)) = flags.subcommand() {
        flags = inner;
    }
    // The nodes of a demo speak plaintext, and have no password. A variable may be meant for another cluster.
    let has_flag =
        |id| flags.try_contains_id(id).is_ok() && flags.value_source(id) == Some(ValueSource::CommandLine);
    if name == "demo" && has_flag("password_file") {
        return Err(Failure::usage(format!(
            "a demo has no password; remove --password-file, or use '{program} serve'"
        )));
    }
    let certificates = if LOCAL.contains(&name) || name == "demo" { None } else { certificates(flags)? };
    let protocol = (!LOCAL.contains(&name)).then(|| own.log_in(certificates.clone(), flags)).transpose()?;
    let protocol = || protocol.expect("the subcommand is not local");
    match own.run(matches) {
        Some(outcome) => return outcome,
        None if name == "serve" => return serve::run(own, flags, warnings),
        None if name == "demo" => return demo::run(parse(flags)?, own.demo(flags)?, protocol()),
        None => {}
    }
    match parse(matches)? {
        Action::Admin(action) => action.run(protocol(), certificates.as_ref()),
        Action::Placement(action) => {
            parsing::unit_warnings(flags).iter().for_each(|warning| eprint_line!("warning: {warning}"));
            action.run(protocol())
        }
        Action::Archive(action) => match *action {
            ArchiveCommand::List(source) => list::list(&source),
            ArchiveCommand::Verify => verify::run(program, &parse(flags)?, own.backups(flags)),
            ArchiveCommand::Log => log::run(program, &parse(flags)?, &own.search(flags)?),
        },
        Action::Backup(action) => backup::run(&action, program, &*own.backups(flags)),
        Action::Config(action) => config_file::run(own, &action, &command),
        #[cfg(feature = "tls")]
        Action::Certs(options) => {
            let (listeners, clients) = own.tls_advice();
            certs::run(&options, program, listeners, &clients)
        }
        Action::About(action) => action.run(program, command),
    }
}

fn parse<T: FromArgMatches>(matches: &ArgMatches) -> Result<T> {
    T::from_arg_matches(matches).map_err(Failure::usage)
}
