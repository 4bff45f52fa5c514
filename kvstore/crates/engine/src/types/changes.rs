//! The change stream: its entries, its retention, and the detection of gaps.
//!
//! An ID is `epoch-sequence`. The epoch identifies one uninterrupted recording, and the sequence counts its
//! changes from 1. Entries leave only at the front, so an ID alone shows whether its successor is retained.

use std::{iter, mem};

use kvstore_resp::number::digits;

use super::stream::{Group, Id, Metadata, Stream, StreamMut};
use crate::spec::{CommandError, Outcome, changes::stream_name, put_varint};
use crate::store::{ChangeSettings, ChangeStream, Changes, Kind, Pins, Settings, Staged, Store, Tables};

/// The streams use at most `maxmemory / MEMORY_LIMIT_DIVISOR`. They cannot be evicted, and eviction adds to them.
const MEMORY_LIMIT_DIVISOR: u64 = 4;

/// Trimming removes up to this much more than it must, so that few writes have to trim.
const MAX_TRIM_SLACK_BYTES: usize = 32 << 10;

/// The capacity that the staging buffer keeps between log entries.
const MAX_IDLE_STAGED_BYTES: usize = 64 << 10;

/// The fields of an entry, apart from its revision.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change<'a> {
    pub(crate) event: &'static str,
    pub(crate) database: Option<u8>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
}

impl Change<'_> {
    /// Appends a 32-bit length, and the fields as [`encode_fields`](super::encode_fields) writes them.
    fn encode(self, revision: u64, to: &mut Vec<u8>) {
        let Self { event, database, key, value } = self;
        let fields = 2 + u8::from(database.is_some()) + u8::from(key.is_some()) + u8::from(value.is_some());
        let start = to.len();
        to.extend_from_slice(&[0, 0, 0, 0, 2 * fields]);
        put_field(to, "event", event.as_bytes());
        digits(revision as i64, |text| put_field(to, "revision", text));
        database.inspect(|database| digits((*database).into(), |text| put_field(to, "db", text)));
        key.inspect(|key| put_field(to, "key", key));
        value.inspect(|value| put_field(to, "value", value));
        let (length, fields) = to[start..].split_at_mut(size_of::<u32>());
        length.copy_from_slice(&(fields.len() as u32).to_le_bytes());
    }
}

#[inline]
fn put_field(to: &mut Vec<u8>, name: &str, value: &[u8]) {
    to.push(name.len() as u8);
    to.extend_from_slice(name.as_bytes());
    put_varint(to, value.len() as u64);
    to.extend_from_slice(value);
}

fn staged_entries(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        bytes = rest;
        bytes.split_off(..u32::from_le_bytes(*length) as usize)
    })
}

/// The size of the entries that this group retains. A fifth of its memory is left for the tree that holds them.
fn capacity(store: &Store) -> usize {
    let configured = store.changes.stream.as_ref().map_or(0, |stream| stream.settings.max_memory);
    let total = store.memory_limit().map_or(configured, |limit| configured.min(limit / MEMORY_LIMIT_DIVISOR));
    usize::try_from(total / store.shards.groups() as u64 / 5 * 4).unwrap_or(usize::MAX)
}

/// Adds a change to those of the current log entry, if the stream is on.
pub(crate) fn stage(store: &mut Store, change: Change<'_>) {
    let capacity = capacity(store);
    let revision = store.revision();
    let Some(stream) = &mut store.changes.stream else { return };
    stream.staged.count += 1;
    if stream.staged.bytes.len() <= capacity {
        change.encode(revision, &mut stream.staged.bytes);
    }
}

/// Stages an event of a key, if the settings select it. The key must be in the state that the event left it in,
/// except that an expired key may have been replaced already.
pub(crate) fn stage_key(store: &mut Store, event: &'static str, database: u8, key: &[u8]) {
    let Some(ChangeStream { settings, record, .. }) = store.changes.stream.as_deref() else { return };
    if !settings.selects(key) || key == record.key() {
        return;
    }
    let change = Change { event, database: Some(database), key: Some(key), value: None };
    if settings.max_value_bytes > 0
        && event != "expired"
        && let Some(record) = store.database(database).stored(key)
        && record.kind() == Kind::String
        && record.string_len() as u64 <= settings.max_value_bytes
    {
        let record = record.clone();
        let pins = Pins::default();
        return stage(store, Change { value: Some(&record.string(&pins).read_all()), ..change });
    }
    stage(store, change);
}

/// Moves the staged changes into the stream. If they alone exceed its capacity, they only use up their IDs.
pub(crate) fn commit(store: &mut Store) {
    let capacity = capacity(store);
    let revision = store.revision();
    let Some(stream) = store.changes.stream.as_mut().filter(|stream| stream.staged.count > 0) else { return };
    let Staged { mut bytes, count } = mem::take(&mut stream.staged);
    stream.modify(revision, |tables| {
        let mut writer = StreamMut(tables);
        let mut metadata = writer.view().metadata();
        let epoch = metadata.last.millis();
        if bytes.len() > capacity {
            writer.trim(usize::MAX);
        } else {
            for (fields, sequence) in staged_entries(&bytes).zip(metadata.added + 1..) {
                writer.push_entry(Id::new(epoch, sequence), fields);
                trim_to(&mut writer, capacity);
            }
        }
        metadata.added += count;
        metadata.last = Id::new(epoch, metadata.added);
        writer.set_metadata(&metadata);
    });
    bytes.clear();
    bytes.shrink_to(MAX_IDLE_STAGED_BYTES);
    stream.staged.bytes = bytes;
}

/// Applies a capacity that may have been lowered.
pub(crate) fn trim(store: &mut Store) {
    let capacity = capacity(store);
    let revision = store.revision();
    if let Some(stream) = &mut store.changes.stream {
        stream.modify(revision, |tables| trim_to(&mut StreamMut(tables), capacity));
    }
}

fn trim_to(writer: &mut StreamMut<'_>, capacity: usize) {
    let Some(excess @ 1..) = writer.entries_bytes().checked_sub(capacity) else { return };
    let entries = writer.view().entries();
    let mut left = excess + MAX_TRIM_SLACK_BYTES.min(capacity / 16);
    let oldest = entries.sizes(0..entries.len()).take_while(|size| {
        let is_needed = left > 0;
        left = left.saturating_sub(*size);
        is_needed
    });
    let count = oldest.count();
    writer.trim(count);
}

/// Starts, stops or adjusts the stream. `now` is in Unix milliseconds.
pub(crate) fn configure(store: &mut Store, settings: ChangeSettings, name: &str, now: u64) {
    let revision = store.revision();
    match &mut store.changes {
        Changes { stream, .. } if !settings.is_on() => *stream = None,
        Changes { stream: Some(stream), .. } => {
            if mem::replace(&mut stream.settings, settings.clone()).patterns != settings.patterns {
                let value = Some(settings.patterns.as_bytes());
                stage(store, Change { event: "patterns", value, ..Change::default() });
            }
            trim(store);
        }
        Changes { stream, epoch, .. } => {
            *epoch = now.max(epoch.saturating_add(1));
            let mut tables = Tables::new(Kind::Stream);
            let mut metadata = Metadata::default();
            metadata.last = Id::new(*epoch, 0);
            StreamMut(&mut tables).set_metadata(&metadata);
            *stream = Some(Box::new(ChangeStream::new(settings, name.as_bytes(), tables, revision)));
        }
    }
}

/// Gives all groups of a restored cluster new streams, as the first group's settings require. A position in
/// the history that was left behind is then a gap. `now` is in Unix milliseconds.
pub fn restart(groups: &mut [Store], now: u64) {
    let Some(stored) = groups.first().map(|first| first.settings().clone()) else { return };
    let settings = ChangeSettings::of(&stored);
    for (group, store) in groups.iter_mut().enumerate() {
        let earliest = store.changes.epoch.max(store.now()).saturating_add(1);
        store.changes = Changes::default();
        if settings.is_on()
            && store.behavior().has_change_stream
            && let Some(name) = stream_name(store.shards, group)
        {
            store.changes.settings_revision = stored.revision();
            configure(store, settings.clone(), &name, now.max(earliest));
        }
    }
}

/// Whether a group's stream differs from what `stored`, the first group's settings, require, and these are newer.
pub fn is_outdated(store: &Store, stored: &Settings) -> bool {
    let required = Some(ChangeSettings::of(stored)).filter(ChangeSettings::is_on);
    store.changes.settings_revision < stored.revision()
        && store.changes.stream.as_ref().map(|stream| &stream.settings) != required.as_ref()
}

/// The name of a group's stream and the ID of its last change, unless it is off.
pub fn position(store: &Store) -> Option<(String, String)> {
    let record = &store.changes.stream.as_ref()?.record;
    let last = Stream::of(record.tables(&Pins::default())).metadata().last;
    Some((String::from_utf8_lossy(record.key()).into(), last.to_string()))
}

/// The ID before the oldest change that a group's stream retains, unless the stream is off or has another `name`.
pub fn start(store: &Store, name: &[u8]) -> Option<String> {
    let pins = Pins::default();
    let stream =
        Stream::of(store.changes.stream.as_ref().filter(|it| it.record.key() == name)?.record.tables(&pins));
    Some(before_oldest(stream).to_string())
}

pub(crate) fn before_oldest(stream: Stream<'_>) -> Id {
    Id::new(stream.metadata().last.millis(), trimmed(stream))
}

/// How far a consumer group is behind.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConsumerLag {
    /// The consumer group.
    pub name: String,
    /// The changes that it has not received.
    pub changes: u64,
    /// Whether it gets `-GAP`.
    pub has_gap: bool,
}

/// The first `max` consumer groups of a group's stream.
pub fn consumer_lags(store: &Store, max: usize) -> Vec<ConsumerLag> {
    let (Some(changes), pins) = (&store.changes.stream, Pins::default()) else { return Vec::new() };
    let stream = Stream::of(changes.record.tables(&pins));
    let describe = |(name, group): (&[u8], Group)| ConsumerLag {
        name: name.escape_ascii().to_string(),
        changes: lag(stream, &group),
        has_gap: check_group(stream, &group).is_err(),
    };
    stream.groups().take(max).map(describe).collect()
}

/// The changes that `group` has not received, including those that are no longer retained.
pub(crate) fn lag(stream: Stream<'_>, group: &Group) -> u64 {
    let Metadata { last, added, .. } = stream.metadata();
    added.saturating_sub(if group.last.millis() == last.millis() { group.last.number() } else { 0 })
}

fn trimmed(stream: Stream<'_>) -> u64 {
    stream.metadata().added - stream.entries().len() as u64
}

/// Fails unless the stream has every change after `position`. `0-0` asks for whatever is retained.
pub(crate) fn check_position(stream: Stream<'_>, position: Id) -> Outcome {
    let last = stream.metadata().last;
    if position == Id::MIN {
        Ok(())
    } else if position.millis() != last.millis() {
        Err(gap(&format!(
            "{position} is not a position in this change stream: the stream was off, or the cluster was restored"
        )))
    } else if position.number() < trimmed(stream) {
        Err(gap(&format!("the changes after {position} are no longer retained")))
    } else {
        Ok(())
    }
}

/// Fails unless the stream has every change that `group` has yet to receive or to acknowledge. This also bounds
/// the pending entries of a group that never acknowledges.
pub(crate) fn check_group(stream: Stream<'_>, group: &Group) -> Outcome {
    check_position(stream, group.last)?;
    match stream.pending(group.owner, Id::MIN, Id::MAX).next() {
        Some(oldest) if !stream.contains(oldest.id()) => {
            Err(gap(&format!("the unacknowledged change {} is no longer retained", oldest.id())))
        }
        _ => Ok(()),
    }
}

pub(crate) fn gap(reason: &str) -> CommandError {
    CommandError::Verbatim(format!(
        "GAP {reason}; get a new position from KV.CHANGES, and copy the keys again"
    ))
}
