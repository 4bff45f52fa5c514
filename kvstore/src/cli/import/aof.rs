//! Replays an append-only file (AOF) in memory, and imports the keys that result.
//!
//! Sending its commands to the target would be wrong in several ways: a key whose first TTL has passed would
//! vanish before the command that extends it, a retried `INCR` would count twice, `RENAME` could span two
//! groups, and `FLUSHALL` would delete the target's own keys.

use std::{
    fmt,
    io::{BufRead, Read},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use kvstore_engine::Replay;

use super::{
    report::printable,
    sink::{Sink, read_keys, skip_dangling_pending, unix_millis},
};
use crate::{
    rdb::{self, Key, Snapshot},
    resp::{Value, is, number},
};

const MAX_LINE_BYTES: u64 = 1 << 10;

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

/// A command and its position in the file.
struct Command {
    offset: u64,
    name: Vec<u8>,
    args: Vec<Vec<u8>>,
}

impl Aof {
    pub(super) fn new() -> Self {
        Self { dataset: Replay::new(unix_millis()), database: 0, has_commands: false }
    }

    pub(super) const fn has_commands(&self) -> bool {
        self.has_commands
    }

    /// Applies one file: an optional RDB preamble, then commands.
    pub(super) fn replay(&mut self, mut from: impl BufRead, sink: &mut Sink) -> Result<Option<LostTail>> {
        let mut offset = 0;
        if matches!(from.fill_buf()?, [b'R' | b'V', ..]) {
            let mut preamble = Snapshot::open(&mut from)?;
            for source in read_keys(&mut preamble, sink, |sink, key| self.load(key, sink))? {
                let loaded = self.dataset.execute(0, b"FUNCTION", &[b"LOAD", b"REPLACE", &source]);
                loaded.map_err(|error| anyhow!("cannot load a function library: {error}"))?;
            }
            offset = preamble.read_bytes();
        }
        self.database = 0;
        let mut reader = CommandReader { from, offset, truncated_at: None };
        let mut transaction: Option<(u64, Vec<Command>)> = None;
        while let Some(command) = reader.next()? {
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
            None => reader.truncated_at.map(|offset| LostTail::Command { offset }),
        })
    }

    /// Imports the dataset.
    pub(super) fn finish(self, sink: &mut Sink) -> Result<()> {
        self.dataset.libraries().try_for_each(|source| sink.add_library(source))?;
        self.dataset.keys().try_for_each(|key| sink.add(key))
    }

    fn load(&mut self, key: Key, sink: &mut Sink) -> Result<()> {
        let (Ok(database), rdb::Value::String(_) | rdb::Value::Parts(_)) =
            (u8::try_from(key.database), &key.value)
        else {
            // The sink reports why it cannot be stored.
            return sink.add(key);
        };
        if let rdb::Value::Parts(parts) = &key.value {
            skip_dangling_pending(&key.name, parts, &mut sink.report);
        }
        let loaded = self.dataset.load(database, &key);
        loaded.map_err(|error| anyhow!("cannot load key {}: {error}", printable(&key.name)))
    }

    /// Any failure is fatal: Redis only logs commands that succeeded, and later ones depend on their effects.
    fn apply(&mut self, Command { offset, name, args }: &Command) -> Result<()> {
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let applied = match (&name.to_ascii_uppercase()[..], &args[..]) {
            (b"SELECT", [number]) => self.select(number),
            // These change no key. Redis logs a script's text with its first use, even after `SCRIPT LOAD`.
            (b"PING" | b"PUBLISH" | b"SCRIPT", _) => Ok(()),
            (b"HSETEX", [key, rest @ ..]) => self.hsetex(key, rest),
            (b"HGETDEL", [key, _, _, fields @ ..]) => {
                self.execute(b"HDEL", &[&[*key], fields].concat()).map(drop)
            }
            (b"MSETEX", [count, rest @ ..]) => self.msetex(count, rest),
            // The condition held, or the command would not have been logged.
            (b"SET", [key, value, options @ ..]) => {
                let mut args = vec![*key, *value];
                let mut options = options.iter();
                while let Some(option) = options.next() {
                    if ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|condition| is(option, condition)) {
                        options.next();
                    } else {
                        args.push(option);
                    }
                }
                self.execute(name, &args).map(drop)
            }
            _ => self.execute(name, &args).map(drop),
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

    /// `MSETEX count key value... options` of Redis 8 and Valkey 9.
    fn msetex(&mut self, count: &[u8], args: &[&[u8]]) -> Result<()> {
        let count = number::integer(count).and_then(|count| usize::try_from(count).ok()?.checked_mul(2));
        let (pairs, options) =
            count.and_then(|count| args.split_at_checked(count)).context("invalid key count")?;
        let options: Vec<_> =
            options.iter().copied().filter(|option| !is(option, "NX") && !is(option, "XX")).collect();
        pairs.chunks(2).try_for_each(|pair| self.execute(b"SET", &[pair, &options].concat()).map(drop))
    }

    /// Redis 8 and Valkey 9 log `HINCRBYFLOAT` as `HSETEX`, with `KEEPTTL` or an absolute expiry time.
    fn hsetex(&mut self, key: &[u8], args: &[&[u8]]) -> Result<()> {
        let (options, fields) =
            args.split_at(args.iter().position(|arg| is(arg, "FIELDS")).unwrap_or_default());
        // The conditions held, or the command would not have been logged.
        let options: Vec<_> =
            options.iter().filter(|option| !is(option, "FNX") && !is(option, "FXX")).collect();
        let pairs = fields.get(2..).unwrap_or_default().as_chunks();
        ensure!(
            !pairs.0.is_empty() && pairs.1.is_empty(),
            "expected FIELDS, a count, and fields with values"
        );
        for [field, value] in pairs.0 {
            let expires_at = match options[..] {
                [] => None,
                [option, time] if is(option, "PXAT") => Some(time.to_vec()),
                [option] if is(option, "KEEPTTL") => {
                    let mut reply = self.execute(b"HPEXPIRETIME", &[key, b"FIELDS", b"1", field])?.into();
                    match Value::take(&mut reply)? {
                        Some(Value::Array(times)) => match times[..] {
                            [Value::Integer(time @ 0..)] => Some(time.to_string().into_bytes()),
                            _ => None,
                        },
                        _ => None,
                    }
                }
                _ => bail!("unsupported option"),
            };
            self.execute(b"HSET", &[key, field, value])?;
            if let Some(time) = expires_at {
                self.execute(b"HPEXPIREAT", &[key, &time, b"FIELDS", b"1", field])?;
            }
        }
        Ok(())
    }

    fn execute(&mut self, name: &[u8], args: &[&[u8]]) -> Result<&[u8]> {
        self.dataset.execute(self.database, name, args).map_err(|error| anyhow!(error))
    }
}

/// Reads the commands of an AOF. Unlike the parser for clients, it accepts annotations and rejects inline
/// commands, so that corruption is not mistaken for a command.
struct CommandReader<R> {
    from: R,
    offset: u64,
    /// The offset of the incomplete command at the end of the file, if there is one.
    truncated_at: Option<u64>,
}

impl<R: BufRead> CommandReader<R> {
    /// The next complete command.
    fn next(&mut self) -> Result<Option<Command>> {
        // Annotations such as `#TS:1700000000`, and blank lines.
        while let [b'#' | b'\r' | b'\n', ..] = self.from.fill_buf()? {
            self.offset += self.from.skip_until(b'\n')? as u64;
        }
        if self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let offset = self.offset;
        let command = self.command().with_context(|| {
            format!("the command at byte {offset} is corrupt ('redis-check-aof --fix' cuts the file there)")
        })?;
        if command.is_none() {
            self.truncated_at = Some(offset);
        }
        Ok(command)
    }

    /// Like the methods below, returns `None` if the file ends before the item is complete.
    fn command(&mut self) -> Result<Option<Command>> {
        let offset = self.offset;
        let Some(count) = self.length(b'*')? else { return Ok(None) };
        ensure!(count > 0, "it has no name");
        let Some(name) = self.bulk()? else { return Ok(None) };
        let args: Option<Vec<_>> = (1..count).map(|_| self.bulk()).collect::<Result<_>>()?;
        Ok(args.map(|args| Command { offset, name, args }))
    }

    fn bulk(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(length) = self.length(b'$')? else { return Ok(None) };
        // Grows with the data, so that a corrupt length cannot force a large allocation.
        let mut bytes = Vec::with_capacity(length.min(MAX_LINE_BYTES) as usize + 2);
        self.offset += self.from.by_ref().take(length + 2).read_to_end(&mut bytes)? as u64;
        if (bytes.len() as u64) < length + 2 {
            return Ok(None);
        }
        ensure!(bytes.ends_with(b"\r\n"), "expected CRLF after an argument of {length} bytes");
        bytes.truncate(length as usize);
        Ok(Some(bytes))
    }

    fn length(&mut self, prefix: u8) -> Result<Option<u64>> {
        let mut line = Vec::new();
        self.offset += self.from.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? as u64;
        if !line.ends_with(b"\n") && self.from.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let digits = line.strip_prefix(&[prefix]).and_then(|rest| rest.strip_suffix(b"\r\n"));
        let length = digits.and_then(number::integer).and_then(|length| u64::try_from(length).ok());
        let expected = char::from(prefix);
        length.map(Some).with_context(|| {
            format!("expected '{expected}', a length and CRLF, found '{}'", printable(&line))
        })
    }
}
