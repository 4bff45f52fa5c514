//! The subcommands that are the same in every program.

use std::sync::Arc;

use clap::{Command, Subcommand};
use paxos::plugins::SnapshotPlugin;
use paxos_backends::Backend;

use super::{bootstrap, leader, member, options::ClientOptions, skip, status};
use crate::{
    admin::Protocol,
    failure::{Exit, Failure, Result},
    net::Certificates,
    program::Program,
    terminal,
    terminal::{block_on, print_line},
};

#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// Let empty nodes that wait with --discover form a new cluster
    Bootstrap(bootstrap::BootstrapOptions),
    /// Show the health of a cluster and the state of each node
    Status {
        /// Refresh every second until interrupted
        #[arg(long)]
        watch: bool,
        /// Show every replica, with its log range, log hash and state digest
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
    Snapshot(leader::SnapshotCommand),
    /// List or skip a command that crashes or halts every node
    Skip(skip::SkipOptions),
    /// Show the leader, or transfer leadership
    Leader(leader::LeaderOptions),
}

impl AdminCommand {
    pub(crate) fn run(&self, protocol: Arc<dyn Protocol>, certificates: Option<&Certificates>) -> Result {
        match self {
            Self::Bootstrap(options) => block_on(bootstrap::run(options, &*protocol, certificates)),
            Self::Status { watch, wide, client } => block_on(status::run(client, *watch, *wide, protocol)),
            Self::Member(action) => block_on(member::run(action, protocol)),
            Self::Snapshot(action) => block_on(leader::snapshot(action, protocol)),
            Self::Skip(options) => block_on(skip::run(options, protocol)),
            Self::Leader(options) => block_on(leader::leader(options, protocol)),
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum AboutCommand {
    /// Print a shell completion script
    Completions {
        /// The shell; for bash: source <({program} completions bash)
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// The output directory
        #[arg(default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Print the version and the built-in storage engines
    Version,
}

impl AboutCommand {
    pub(crate) fn run(&self, program: Program, mut command: Command) -> Result {
        let name = command.get_name().to_owned();
        match self {
            Self::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut command, name, &mut script);
                terminal::print_bytes(&script);
            }
            Self::Man { directory } => {
                let written = clap_mangen::generate_to(command, directory);
                written.map_err(|error| Failure::error(format!("{}: {error}", directory.display())))?;
                print_line!("wrote the man pages to {}", directory.display());
            }
            Self::Version => {
                let storage: Vec<_> = Backend::available(program.plugins).map(Backend::name).collect();
                let mut parts = vec![format!("storage: {}", storage.join(", "))];
                parts.extend(
                    program.plugins.of().next().map(|it: &SnapshotPlugin| format!("snapshots: {}", it.name)),
                );
                parts.extend(program.transport().map(|it| format!("transport: {}", it.name)));
                print_line!("{name} {} ({})", command.get_version().unwrap_or_default(), parts.join("; "));
            }
        }
        Ok(Exit::Ok)
    }
}
