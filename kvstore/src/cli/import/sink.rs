//! Where the readers of all sources put their keys.

use std::{
    collections::BTreeSet,
    io::Read,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
use kvstore_engine::{DATABASES, hash_slot};

use super::report::Report;
use crate::{
    backup::export::Entry,
    rdb::{Key, Snapshot, Value, extras::Extras},
};

/// Takes the keys that belong in the target, and counts them in the report. Blocks while the
/// target is behind.
pub(super) trait Consumer: Send {
    /// A key that was decoded from the RDB format.
    fn key(&mut self, key: Key, extras: &Extras, report: &mut Report) -> Result<()>;
    /// A key whose value is a string or the commands that build a whole collection.
    fn entry(&mut self, entry: &Entry, report: &mut Report) -> Result<()>;
    fn library(&mut self, source: &[u8]) -> Result<()>;
    fn flush(&mut self) -> Result<()>;
}

/// Receives keys on the thread that reads the source, and filters them for a [`Consumer`].
pub(super) struct Sink {
    pub(super) report: Report,
    /// While a shard is being read, the hash slots that other shards own. Any keys that this shard has in
    /// those slots are stale copies that no client sees, and must not overwrite the owner's keys.
    pub(super) foreign_slots: BTreeSet<u16>,
    /// Whether expired keys are stored too, because a later command of the source may extend their TTLs.
    pub(super) keeps_expired: bool,
    consumer: Box<dyn Consumer>,
    is_closed: bool,
    /// The sources of the function libraries added so far.
    libraries: BTreeSet<Vec<u8>>,
}

impl Sink {
    pub(super) fn new(consumer: impl Consumer + 'static) -> Self {
        Self {
            report: Report::default(),
            foreign_slots: BTreeSet::new(),
            keeps_expired: false,
            consumer: Box::new(consumer),
            is_closed: false,
            libraries: BTreeSet::new(),
        }
    }

    /// Adds a key that was decoded from the RDB format.
    pub(super) fn add(&mut self, key: Key, extras: &Extras) -> Result<()> {
        if let Value::Other(what) = key.value {
            self.report.skip(what, &key.name);
            return Ok(());
        }
        if !self.admits(key.database, &key.name, key.deadline) {
            return Ok(());
        }
        self.consumer.key(key, extras, &mut self.report).inspect_err(|_| self.is_closed = true)
    }

    /// Adds a key whose value is a string or the commands that build a whole collection.
    pub(super) fn add_encoded(&mut self, entry: &Entry) -> Result<()> {
        if !self.admits(entry.database, &entry.key, entry.deadline) {
            return Ok(());
        }
        self.consumer.entry(entry, &mut self.report).inspect_err(|_| self.is_closed = true)
    }

    /// Adds a function library, which replaces one with the same name.
    pub(super) fn add_library(&mut self, source: &[u8]) -> Result<()> {
        // Every shard of a Redis Cluster usually has the same libraries.
        if !self.libraries.insert(source.to_vec()) {
            return Ok(());
        }
        self.consumer.library(source).inspect_err(|_| self.is_closed = true)?;
        self.report.libraries += 1;
        Ok(())
    }

    /// Hands the keys so far to the target.
    pub(super) fn flush(&mut self) -> Result<()> {
        self.consumer.flush().inspect_err(|_| self.is_closed = true)
    }

    /// Whether the target has failed, so that reading on is pointless.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether a key belongs in the target. If not, reports why.
    fn admits(&mut self, database: u64, key: &[u8], expires_at: Option<u64>) -> bool {
        if !self.keeps_expired && expires_at.is_some_and(|expires_at| expires_at <= unix_millis()) {
            self.report.expired += 1;
        } else if database >= DATABASES.into() {
            self.report.skip(format!("key in database {database}; only 0 to {} exist", DATABASES - 1), key);
        } else if !self.foreign_slots.is_empty() && self.foreign_slots.contains(&hash_slot(key)) {
            self.report.skip("key on a shard that does not own its hash slot", key);
        } else {
            return true;
        }
        false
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
    mut add: impl FnMut(&mut Sink, Key, &Extras) -> Result<()>,
) -> Result<Vec<Vec<u8>>> {
    while let Some((key, extras)) = snapshot.whole_key()? {
        add(sink, key, &extras)?;
    }
    let libraries = snapshot.take_libraries();
    while let Some(what) = snapshot.take_skipped() {
        sink.report.skip(what, b"");
    }
    Ok(libraries)
}

pub(super) fn unix_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
