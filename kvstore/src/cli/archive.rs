//! `archive`: inspects a continuous backup.

use std::{ffi::OsString, io, os::unix::ffi::OsStrExt as _, path::Path};

use clap::{Args, Subcommand};
use kvstore_blobs::Engine;
use kvstore_engine::op;
use paxos::{ApplyCommand, plugins::Plugins, sessions::Command};
use paxos_server::common::{
    cli::{
        archive::{SourceOptions, list},
        runtime::block_on,
    },
    failure::Result,
    restore::{
        log::{self, LogOptions},
        verify::{self, VerifyOptions},
    },
};

use crate::{
    backup::{ReplayMachines, logged::Call},
    program::KVSTORE,
    settings::size,
    values::ValueStore,
};

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveCommand {
    /// Show the slots and times that can be restored
    List(SourceOptions),
    /// Replay the archive, and compare the state with the digests that the cluster recorded
    Verify {
        /// Keep at most this many bytes of values in memory, and the others in --scratch-dir; 0: all in memory
        #[arg(long, env = "KVSTORE_VALUE_CACHE", value_parser = size::parse, default_value = "0", value_name = "SIZE")]
        value_cache: u64,
        #[command(flatten)]
        options: VerifyOptions,
    },
    /// Find commands, and the point just before them for 'serve --restore-to'
    Log {
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        options: LogOptions,
    },
}

#[derive(Debug, Args)]
pub(super) struct Filter {
    /// Only these commands, such as flushall,del
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = logged_name)]
    command: Vec<String>,
    /// Only commands that name this key, or flush or swap a database. It may be a pattern, as in KEYS
    #[arg(long)]
    key: Option<OsString>,
}

pub(super) fn run(command: &ArchiveCommand, plugins: Plugins) -> Result {
    match *command {
        ArchiveCommand::List(ref source) => list(source),
        ArchiveCommand::Verify { value_cache, ref options } => {
            block_on(verify::run(KVSTORE, options, move |scratch| machines(scratch, value_cache, plugins)))
        }
        ArchiveCommand::Log { ref filter, ref options } => {
            log::run(KVSTORE, options, |it| filter.describe(it))
        }
    }
}

fn machines(scratch: &Path, value_cache: u64, plugins: Plugins) -> io::Result<ReplayMachines> {
    let engine = Engine::available(plugins).next().unwrap_or(Engine::Fjall);
    let store = (value_cache > 0).then(|| ValueStore::open(engine, scratch, value_cache)).transpose()?;
    Ok(ReplayMachines::new(store.map(|store| store.cache)))
}

impl Filter {
    fn describe(&self, command: &ApplyCommand) -> Vec<String> {
        let Some(Command::Call(_, operation) | Command::Bare(operation)) = Command::decode(&command.payload)
        else {
            return Vec::new();
        };
        Call::all_in(&operation).iter().filter(|call| self.selects(call)).map(Call::summary).collect()
    }

    fn selects(&self, call: &Call<'_>) -> bool {
        (self.command.is_empty() || self.command.iter().any(|name| name == call.name))
            && self.key.as_ref().is_none_or(|pattern| call.touches(pattern.as_bytes()))
    }
}

/// A misspelled name must not look like a command that was never sent.
fn logged_name(text: &str) -> Result<String, &'static str> {
    let operation = op::named(text.trim().as_bytes()).filter(|operation| operation.is_write());
    // An alias such as `UNLINK` is logged as the command whose opcode it shares.
    let logged = operation.and_then(|operation| op::by_opcode(operation.code));
    logged.map(|operation| operation.command.name.into()).ok_or("it is not a command that changes data")
}
