//! `archive`: inspects a continuous backup.

use clap::Subcommand;

use crate::{
    backup::ReplayMachines,
    common::{
        cli::{
            archive::{SourceOptions, list},
            runtime::block_on,
        },
        failure::Result,
        restore::{
            log::{self, LogOptions},
            verify::{self, VerifyOptions},
        },
    },
    data_dir::DataDir,
    definition::Definition,
    state::describe_matching,
};

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveCommand {
    /// Show the slots and times that can be restored
    List(SourceOptions),
    /// Replay the archive, and compare the state with the digests that the cluster recorded
    Verify(VerifyOptions),
    /// Find commands, and the point just before them for 'serve --restore-to'
    Log {
        /// Only commands whose text contains this
        #[arg(long, value_name = "TEXT")]
        contains: Option<String>,
        #[command(flatten)]
        options: LogOptions,
    },
}

pub(super) fn run<R: 'static>(service: &Definition<R>, command: &ArchiveCommand) -> Result {
    let (program, open) = (service.program, service.state.open_machine());
    match command {
        ArchiveCommand::List(source) => list(source),
        ArchiveCommand::Verify(options) => block_on(verify::run(program, options, move |scratch| {
            Ok(ReplayMachines::temporary(open, DataDir::new(program, scratch)))
        })),
        ArchiveCommand::Log { contains, options } => log::run(program, options, |command| {
            describe_matching(command, contains.as_deref().unwrap_or_default()).into_iter().collect()
        }),
    }
}
