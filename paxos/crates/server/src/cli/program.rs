//! Parses the command line and runs a subcommand.

use std::{ffi::OsString, process::ExitCode, sync::Arc};

use clap::{Arg, ArgMatches, Args as _, Command, FromArgMatches as _, Subcommand};

use super::{
    archive, backup,
    credentials::Credentials,
    demo,
    extensions::Extensions,
    serve::{self, Rules, ServeOptions},
};
#[cfg(feature = "tls")]
use crate::common::cli::certs;
use crate::{
    admin::Http,
    common::{
        cli::{
            self, AboutCommand, AdminCommand, backup::BackupCommand, command_line, config,
            placement::PlacementCommand, runtime::block_on,
        },
        failure::{Failure, Result},
    },
    definition::Definition,
};

const ENDPOINTS_HELP: &str = "The --http or --tls-http addresses of one or more nodes: host:port, which uses TLS if \
    --tls-ca is set, http://host:port or https://host:port";

#[derive(Debug, Subcommand)]
enum Action {
    /// Run one node of a cluster
    Serve(Box<ServeOptions>),
    /// Run a local cluster to experiment with
    Demo(demo::Options),
    #[command(flatten)]
    Admin(AdminCommand),
    /// Show where the shards are, or change the policy
    #[command(subcommand)]
    Placement(Box<PlacementCommand>),
    /// Inspect the continuous backup that 'serve --archive' writes
    #[command(subcommand)]
    Archive(Box<archive::ArchiveCommand>),
    /// Save, verify or inspect a backup, which 'serve --restore' turns into a new cluster
    #[command(subcommand)]
    Backup(Box<BackupCommand>),
    /// Write, check and show configuration files
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create a CA and certificates for testing TLS
    #[cfg(feature = "tls")]
    Certs(certs::CertsOptions),
    #[command(flatten)]
    About(AboutCommand),
}

fn command<R: 'static>(service: &Definition<R>, extensions: &Extensions<R>) -> Command {
    let own = extensions
        .subcommands
        .iter()
        .flat_map(|it| it.command.get_subcommands())
        .map(|it| it.clone().display_order(0));
    let flags = || extensions.flags.iter().map(|it| &it.command);
    let command = Action::augment_subcommands(Credentials::augment_args(Command::new(service.program.name)))
        .about(None)
        .long_about(None)
        .version(service.version)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(own)
        .mut_subcommand("placement", |placement| placement.hide(service.state.shards() == 0))
        .mut_subcommand("serve", |serve| {
            serve
                .next_help_heading("Service")
                .args(flags().flat_map(Command::get_arguments))
                .groups(flags().flat_map(Command::get_groups))
        });
    command_line::adapt(command, service.program, &|flag: Arg| match flag.get_long() {
        Some("endpoints") => {
            flag.help(ENDPOINTS_HELP).default_value("127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203")
        }
        Some("sharded") => flag.hide(true),
        Some("import") => flag.hide(!service.state.can_import()),
        _ => flag,
    })
}

pub(crate) fn main<R: Clone + Send + Sync + 'static>(
    service: Definition<R>,
    extensions: Extensions<R>,
    arguments: Vec<OsString>,
) -> ExitCode {
    command_line::main(service.program, || {
        let command = command(&service, &extensions);
        let resolved = config::resolve(&Rules::of(&service), &command, arguments)?;
        command_line::parse(command.clone(), resolved.arguments, |matches| {
            run(service, extensions, command, &matches, &resolved.warnings)
        })
    })
}

fn run<R: Clone + Send + Sync + 'static>(
    service: Definition<R>,
    extensions: Extensions<R>,
    command: Command,
    matches: &ArgMatches,
    warnings: &[String],
) -> Result {
    let (program, (name, flags)) = (service.program, matches.subcommand().expect("a subcommand is required"));
    let http = || Credentials::from_arg_matches(matches).map_err(Failure::usage)?.load(program);
    if let Some(own) =
        extensions.subcommands.into_iter().find(|it| it.command.find_subcommand(name).is_some())
    {
        return (own.run)(matches, http()?);
    }
    match Action::from_arg_matches(matches).map_err(Failure::usage)? {
        Action::Serve(options) => {
            let service = extensions
                .flags
                .into_iter()
                .try_fold(service, |service, own| (own.configure)(service, flags))?;
            serve::run(service, &options, http()?, warnings)
        }
        Action::Demo(demo::Options { cluster, flags }) => {
            let http = Arc::new(Http { program, password: None, certificates: None });
            block_on(cli::demo::run(cluster, demo::Service { program, flags }, http))
        }
        Action::Admin(action) => {
            http().and_then(|http| action.run(Arc::new(http.clone()), http.certificates.as_ref()))
        }
        Action::Placement(action) => block_on(action.run(Arc::new(http()?))),
        Action::Archive(action) => archive::run(&service, &action),
        Action::Backup(action) => block_on(backup::run(&service, &action, http()?)),
        Action::Config(action) => config::run(&Rules::of(&service), &action, &command),
        #[cfg(feature = "tls")]
        Action::Certs(options) => {
            let clients = format!(
                "  curl --cacert DIR/ca.crt https://HOST:PORT/\n  {program} status --endpoints HOST:PORT --tls-ca DIR/ca.crt\n\
                 A handle in another process also needs client.crt and client.key."
            );
            certs::run(&options, program, "--tls-listen HOST:PORT --tls-http HOST:PORT", &clients)
        }
        Action::About(action) => action.run(program, command),
    }
}
