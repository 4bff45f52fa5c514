//! Replays an append-only file (AOF) on a private dataset, and imports the keys that result.
//!
//! Sending its commands to the target would be wrong in several ways: a key whose first TTL has passed would
//! vanish before the command that extends it, a retried `INCR` would count twice, `RENAME` could span two
//! groups, and `FLUSHALL` would delete the target's own keys.

use std::{fmt, io::BufRead};

use anyhow::{Context, Result, anyhow, ensure};
use kvstore_engine::{ClusterVersion, Replay, ValueCache};

use super::{
    command_reader::{Command, CommandReader},
    report::printable,
    rewrite::{depends_on_server, rewrite},
    sink::{Sink, read_keys, unix_millis},
};
use crate::{
    rdb::{self, Key, Snapshot, extras::Extras},
    resp::{is, number},
};

/// The dataset that the files replayed so far describe.
pub(super) struct Aof {
    dataset: Replay,
    database: u8,
    has_commands: bool,
}

/// The truncated end of a file, as left by a crash. It is not applied; Redis discards it too.
#[derive(Debug)]
pub(super) enum LostTail {
    Command { offset: u64 },
    Transaction { offset: u64, commands: usize },
}

impl fmt::Display for LostTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command { offset } => write!(f, "the rest of the command at byte {offset}"),
            Self::Transaction { offset, commands } => {
                write!(f, "the EXEC for the MULTI at byte {offset} (commands discarded: {commands})")
            }
        }
    }
}

impl Aof {
    /// Without `cache`, all values stay in memory.
    pub(super) fn new(cache: Option<&ValueCache>) -> Result<Self> {
        let mut dataset = Replay::new(unix_millis());
        if let Some(cache) = cache {
            dataset.spill_to(cache, 0)?;
        }
        Ok(Self { dataset, database: 0, has_commands: false })
    }

    pub(super) const fn has_commands(&self) -> bool {
        self.has_commands
    }

    /// Applies one file: an optional RDB preamble, then commands.
    pub(super) fn replay(&mut self, mut from: impl BufRead, sink: &mut Sink) -> Result<Option<LostTail>> {
        let mut offset = 0;
        if matches!(from.fill_buf()?, [b'R' | b'V', ..]) {
            let mut preamble = Snapshot::open(&mut from)?;
            for source in read_keys(&mut preamble, sink, |sink, key, extras| self.load(key, extras, sink))? {
                let loaded = self.dataset.execute(0, b"FUNCTION", &[b"LOAD", b"REPLACE", &source]);
                loaded.map_err(|error| anyhow!("cannot load a function library: {error}"))?;
            }
            offset = preamble.read_bytes();
        }
        self.database = 0;
        let mut reader = CommandReader::new(from, offset);
        let mut transaction: Option<(u64, Vec<Command>)> = None;
        let advice = |error| anyhow!("{error:#} ('redis-check-aof --fix' cuts the file there)");
        while let Some(command) = reader.next().map_err(advice)? {
            self.has_commands = true;
            if is(&command.name, "MULTI") {
                ensure!(transaction.is_none(), "nested MULTI at byte {}", command.offset);
                transaction = Some((command.offset, Vec::new()));
            } else if is(&command.name, "EXEC") {
                let (_, queued) = transaction
                    .take()
                    .with_context(|| format!("EXEC without MULTI at byte {}", command.offset))?;
                queued.iter().try_for_each(|command| self.apply(command))?;
            } else if let Some((_, queued)) = &mut transaction {
                queued.push(command);
            } else {
                self.apply(&command)?;
            }
        }
        Ok(match transaction {
            Some((offset, queued)) => Some(LostTail::Transaction { offset, commands: queued.len() }),
            None => reader.truncated_at().map(|offset| LostTail::Command { offset }),
        })
    }

    /// Imports the dataset.
    pub(super) fn finish(self, sink: &mut Sink) -> Result<()> {
        sink.report.is_replayed = true;
        self.dataset.libraries().try_for_each(|source| sink.add_library(source))?;
        self.dataset.whole_keys().try_for_each(|read| {
            let (key, extras) = read.context("cannot read a value in --spool-dir")?;
            sink.add(key, &extras)
        })
    }

    fn load(&mut self, key: Key, extras: &Extras, sink: &mut Sink) -> Result<()> {
        let (Ok(database), rdb::Value::String(_) | rdb::Value::Parts(_)) =
            (u8::try_from(key.database), &key.value)
        else {
            // The sink reports why it cannot be stored.
            return sink.add(key, extras);
        };
        let name = key.name.clone();
        let loaded = self.dataset.load_whole(database, key, extras);
        loaded.map_err(|error| anyhow!("cannot load key {}: {error}", printable(&name)))
    }

    /// Any failure is fatal: Redis only logs commands that succeeded, and later ones depend on their effects.
    fn apply(&mut self, command: &Command) -> Result<()> {
        let Command { offset, name, .. } = command;
        let words = command.words();
        let applied = match (&name.to_ascii_uppercase()[..], &words[1..]) {
            (b"SELECT", [number]) => self.select(number),
            _ if depends_on_server(&words) => {
                Err(anyhow!("only the server that ran it can repeat its result"))
            }
            _ => rewrite(&words, ClusterVersion::NEWEST).iter().try_for_each(|command| self.execute(command)),
        };
        applied.map_err(|error| {
            anyhow!(
                "cannot replay {} at byte {offset}: {error}; nothing was imported. Start Redis on this \
                 append-only file and import from its URL",
                printable(name)
            )
        })
    }

    fn select(&mut self, database: &[u8]) -> Result<()> {
        let number = number::integer(database).and_then(|number| u8::try_from(number).ok());
        self.database =
            number.with_context(|| format!("database {} is out of range", printable(database)))?;
        Ok(())
    }

    fn execute(&mut self, command: &[&[u8]]) -> Result<()> {
        let Some((name, args)) = command.split_first() else { return Ok(()) };
        self.dataset.execute(self.database, name, args).map(drop).map_err(|error| anyhow!(error))
    }
}
