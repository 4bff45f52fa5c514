//! Turns the keys of a source into batches of commands for the target.

use std::{
    collections::BTreeSet,
    io::Read,
    mem,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
use bytes::BytesMut;
use kvstore_engine::{DATABASES, hash_slot};

use super::{
    report::Report,
    target::{Batch, KeyCommands},
};
use crate::{
    backup::export::{self, Contents, Entry},
    rdb::{
        Key, Snapshot, Value,
        part::{self, Part},
    },
    resp::{Limits, Parser},
};

const MAX_BATCH_KEYS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Receives keys on the thread that reads the source. Blocks while the target is behind.
pub(super) struct Sink {
    pub(super) report: Report,
    /// While a shard is being read, the hash slots that other shards own. Any keys that this shard has in
    /// those slots are stale copies that no client sees, and must not overwrite the owner's keys.
    pub(super) foreign_slots: BTreeSet<u16>,
    /// Whether expired keys are stored too, because a later command of the source may extend their TTLs.
    pub(super) keeps_expired: bool,
    output: Box<dyn FnMut(Batch) -> Result<()> + Send>,
    is_closed: bool,
    batch: Batch,
    batch_bytes: usize,
    /// The sources of the function libraries added so far.
    libraries: BTreeSet<Vec<u8>>,
}

impl Sink {
    pub(super) fn new(output: impl FnMut(Batch) -> Result<()> + Send + 'static) -> Self {
        Self {
            report: Report::default(),
            foreign_slots: BTreeSet::new(),
            keeps_expired: false,
            output: Box::new(output),
            is_closed: false,
            batch: Batch::default(),
            batch_bytes: 0,
            libraries: BTreeSet::new(),
        }
    }

    /// Adds a key that was decoded from the RDB format.
    pub(super) fn add(&mut self, Key { database, name, deadline, value }: Key) -> Result<()> {
        let value = match value {
            Value::String(value) => Contents::String(value),
            Value::Parts(parts) => {
                skip_dangling_pending(&name, &parts, &mut self.report);
                let mut commands = BytesMut::new();
                let parts = parts.into_iter().flat_map(Part::split);
                let count = parts.map(|part| part::encode([&part], &name, &mut commands)).sum();
                Contents::Made { commands, count, is_more: false }
            }
            Value::Other(what) => {
                self.report.skip(what, &name);
                return Ok(());
            }
        };
        self.add_encoded(&Entry { database, key: name, value, deadline })
    }

    /// Adds a key whose value is a string or the commands that build a whole collection.
    pub(super) fn add_encoded(&mut self, key: &Entry) -> Result<()> {
        let Some(commands) = self.commands(key) else { return Ok(()) };
        self.push(key.database, commands)?;
        self.report.imported += 1;
        Ok(())
    }

    /// Adds a function library, which replaces one with the same name.
    pub(super) fn add_library(&mut self, source: &[u8]) -> Result<()> {
        // Every shard of a Redis Cluster usually has the same libraries.
        if !self.libraries.insert(source.to_vec()) {
            return Ok(());
        }
        self.push(self.batch.database, KeyCommands { bytes: export::load_library(source), count: 1 })?;
        self.report.libraries += 1;
        Ok(())
    }

    fn push(&mut self, database: u64, commands: KeyCommands) -> Result<()> {
        let is_full = self.batch.keys.len() >= MAX_BATCH_KEYS || self.batch_bytes >= MAX_BATCH_BYTES;
        if is_full || self.batch.database != database {
            self.flush()?;
        }
        self.batch_bytes += commands.bytes.len();
        self.batch.database = database;
        self.batch.keys.push(commands);
        Ok(())
    }

    /// Hands the current batch to the target.
    pub(super) fn flush(&mut self) -> Result<()> {
        if self.batch.keys.is_empty() {
            return Ok(());
        }
        self.batch_bytes = 0;
        (self.output)(mem::take(&mut self.batch)).inspect_err(|_| self.is_closed = true)
    }

    /// Whether the target has failed, so that reading on is pointless.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// The commands that store a key. If the key has expired or is skipped, reports that and returns `None`.
    fn commands(&mut self, Entry { database, key, value, deadline }: &Entry) -> Option<KeyCommands> {
        if !self.keeps_expired && deadline.is_some_and(|expires_at| expires_at <= unix_millis()) {
            self.report.expired += 1;
            return None;
        }
        if *database >= DATABASES.into() {
            self.report.skip(format!("key in database {database}; only 0 to {} exist", DATABASES - 1), key);
            return None;
        }
        if !self.foreign_slots.is_empty() && self.foreign_slots.contains(&hash_slot(key)) {
            self.report.skip("key on a shard that does not own its hash slot", key);
            return None;
        }
        let mut bytes = BytesMut::new();
        let (count, what) = match value {
            Contents::String(value) => (export::write_any_string(&mut bytes, key, value, *deadline), "key"),
            Contents::Made { commands, count, is_more } => (
                count + export::write_collection(&mut bytes, key, commands, *deadline, *is_more),
                "collection with a part",
            ),
        };
        let limit = Limits::default().max_command_bytes;
        if bytes.len() > limit && Parser::default().parse(&mut bytes).is_err() {
            self.report.skip(format!("{what} longer than {limit} bytes"), key);
            return None;
        }
        Some(KeyCommands { bytes, count })
    }
}

/// Adds the keys and function libraries of a snapshot to `sink`.
pub(super) fn read_snapshot(snapshot: &mut Snapshot<impl Read>, sink: &mut Sink) -> Result<()> {
    read_keys(snapshot, sink, Sink::add)?.iter().try_for_each(|source| sink.add_library(source))
}

/// Passes every key of a snapshot to `add`, returns its function libraries, and reports what else it holds.
pub(super) fn read_keys(
    snapshot: &mut Snapshot<impl Read>,
    sink: &mut Sink,
    mut add: impl FnMut(&mut Sink, Key) -> Result<()>,
) -> Result<Vec<Vec<u8>>> {
    while let Some(key) = snapshot.key()? {
        add(sink, key)?;
    }
    let libraries = snapshot.take_libraries();
    while let Some(what) = snapshot.take_skipped() {
        sink.report.skip(what, b"");
    }
    Ok(libraries)
}

/// Reports a stream's pending entries whose messages were deleted: `XCLAIM` cannot recreate them.
pub(super) fn skip_dangling_pending(key: &[u8], parts: &[Part], report: &mut Report) {
    let pending = parts.iter().filter_map(|part| match part {
        Part::Pending { id, .. } => Some(id),
        _ => None,
    });
    let mut dangling: BTreeSet<_> = pending.collect();
    for part in parts {
        if let Part::Entry(id, _) = part {
            dangling.remove(id);
        }
    }
    if !dangling.is_empty() {
        report.skip("stream's pending entries for messages that were deleted or trimmed", key);
    }
}

pub(super) fn unix_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
