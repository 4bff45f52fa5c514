//! The state of a group's change stream.
//!
//! The stream is a record outside the databases, so flushes, `SWAPDB`, eviction, scans and backups never reach
//! it. It is always in memory, so recording a change never waits for the disk.

use super::{
    digest::{key_hash, mix},
    kind::Kind,
    record::{HashedKey, Record},
    settings::Settings,
    tables::Tables,
};
use crate::spec::glob;

/// Which changes a cluster records, and how many it keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeSettings {
    /// Glob patterns, separated by single spaces. Empty if the stream is off.
    pub(crate) patterns: String,
    /// For the streams of all groups together.
    pub(crate) max_memory: u64,
    /// 0 if no values are recorded.
    pub(crate) max_value_bytes: u64,
}

impl ChangeSettings {
    /// The name of the setting that selects keys.
    pub const KEYS: &str = "change-stream-keys";
    /// The name of the setting that limits retention.
    pub const MAX_MEMORY: &str = "change-stream-max-memory";
    /// The name of the setting that selects values.
    pub const MAX_VALUE: &str = "change-stream-max-value";
    /// The default of [`MAX_MEMORY`](Self::MAX_MEMORY).
    pub const DEFAULT_MAX_MEMORY: &str = "67108864";

    /// Extracts them from the settings of the first group.
    pub fn of(settings: &Settings) -> Self {
        let number = |name, default| settings.get(name).unwrap_or(default).parse().unwrap_or_default();
        Self {
            patterns: settings.get(Self::KEYS).unwrap_or_default().into(),
            max_memory: number(Self::MAX_MEMORY, Self::DEFAULT_MAX_MEMORY),
            max_value_bytes: number(Self::MAX_VALUE, "0"),
        }
    }

    /// The operands of [`CONFIGURE_CHANGES`](crate::op::CONFIGURE_CHANGES). `revision` is that of the
    /// [`Settings`].
    pub fn operands(&self, revision: u64, group: usize) -> Vec<String> {
        let numbers = [revision, group as u64, self.max_memory, self.max_value_bytes];
        numbers.iter().map(u64::to_string).chain([self.patterns.clone()]).collect()
    }

    pub(crate) const fn is_on(&self) -> bool {
        !self.patterns.is_empty()
    }

    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        let mut patterns = self.patterns.as_bytes().split(|byte| *byte == b' ');
        patterns.any(|pattern| pattern == b"*" || glob::matches(pattern, key))
    }
}

/// A group's change stream, and the state that outlives it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// The revision of the first group's settings that is in effect. 0 if the stream was never configured.
    pub(crate) settings_revision: u64,
    /// The first half of all IDs in the current stream, or in the last one.
    pub(crate) epoch: u64,
    pub(crate) stream: Option<Box<ChangeStream>>,
}

impl Changes {
    /// The stream, if `key` is its name.
    #[inline]
    pub(crate) fn named(&self, key: &[u8]) -> Option<&Record> {
        self.stream.as_ref().map(|stream| &stream.record).filter(|record| record.key() == key)
    }

    pub(super) fn footprint(&self) -> u64 {
        self.stream.as_ref().map_or(0, |stream| stream.record.footprint())
    }

    /// 0 if the stream was never configured.
    pub(super) fn digest(&self) -> u64 {
        if self.settings_revision == 0 {
            return 0;
        }
        let stream = self.stream.iter().flat_map(|stream| {
            let ChangeSettings { patterns, max_memory, max_value_bytes } = &stream.settings;
            [
                key_hash(patterns.as_bytes()),
                *max_memory,
                *max_value_bytes,
                stream.record.contribution().digest,
            ]
        });
        stream.chain([self.settings_revision, self.epoch]).fold(2, |digest, number| mix(digest ^ number))
    }

    pub(super) fn mark(&self) -> Option<ChangesMark> {
        let ChangeStream { record, staged, .. } = self.stream.as_deref()?;
        Some(ChangesMark { record: record.clone(), staged_bytes: staged.bytes.len(), staged: staged.count })
    }

    pub(super) fn rollback(&mut self, mark: Option<ChangesMark>) {
        if let (Some(stream), Some(mark)) = (&mut self.stream, mark) {
            stream.record = mark.record;
            stream.staged.bytes.truncate(mark.staged_bytes);
            stream.staged.count = mark.staged;
        }
    }
}

/// A change stream that is on.
#[derive(Clone, Debug)]
pub(crate) struct ChangeStream {
    pub(crate) settings: ChangeSettings,
    pub(crate) record: Record,
    pub(crate) staged: Staged,
}

impl ChangeStream {
    pub(crate) fn new(settings: ChangeSettings, name: &[u8], tables: Tables, revision: u64) -> Self {
        let record =
            Record::of_tables(&mut Vec::new(), &HashedKey::of(name), Kind::Stream, tables, revision, None);
        Self { settings, record, staged: Staged::default() }
    }

    pub(crate) fn modify<T>(&mut self, revision: u64, work: impl FnOnce(&mut Tables) -> T) -> T {
        self.record.change(&mut Vec::new(), revision, work)
    }
}

/// The encoded changes of the current log entry. They join the stream when the entry ends, so this is empty
/// between entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Staged {
    pub(crate) bytes: Vec<u8>,
    /// Includes the changes that were left out of `bytes` because the stream cannot retain that many.
    pub(crate) count: u64,
}

/// The stream's part of a savepoint.
#[derive(Debug)]
pub(super) struct ChangesMark {
    /// A script or transaction can change the consumer groups.
    record: Record,
    staged_bytes: usize,
    staged: u64,
}
