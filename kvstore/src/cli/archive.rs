//! What `kvstore` adds to `archive verify` and `archive log`.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use clap::Args;
use kvstore_engine::op;
use paxos::{ApplyCommand, sessions::Command};

use crate::{backup::logged::Call, settings::size};

#[derive(Debug, Args)]
pub(super) struct ReplayOptions {
    /// Keep at most this many bytes of values in memory, and the others in --scratch-dir; 0: all in memory
    #[arg(long, env = "KVSTORE_VALUE_CACHE", value_parser = size::parse, default_value = "0", value_name = "SIZE")]
    value_cache: u64,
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

impl Filter {
    pub(super) fn describe(&self, command: &ApplyCommand) -> Vec<String> {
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
