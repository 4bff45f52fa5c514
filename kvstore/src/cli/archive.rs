//! `archive`: inspects a continuous backup.

use clap::Subcommand;
use paxos_server::common::{
    cli::archive::{SourceOptions, list},
    failure::Result,
};

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveCommand {
    /// Show the slots and times that can be restored
    List(SourceOptions),
}

pub(super) fn run(command: &ArchiveCommand) -> Result {
    match command {
        ArchiveCommand::List(source) => list(source),
    }
}
