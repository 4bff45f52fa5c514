//! The undo log, with which a failed script or transaction rolls back its writes to one database.

use std::collections::HashSet;

use crate::store::record::Record;

/// How many of the scope's latest entries are searched to see whether a key is already saved. Once the log
/// has this many entries, further keys are also recorded in a set.
const RECENT_KEYS: usize = 16;

/// Inactive outside of any scope. Scopes nest. `K` is the keyspace.
#[derive(Clone, Debug, Default)]
pub(super) struct UndoLog<K> {
    entries: Option<Vec<Undo<K>>>,
    /// Keys that the innermost scope has saved. Filled only once `entries` is too long to search.
    saved_keys: HashSet<Box<[u8]>>,
}

#[derive(Clone, Debug)]
pub(super) enum Undo<K> {
    /// The previous record of a key, or `None` if the key did not exist.
    Record(Box<[u8]>, Option<Record>),
    /// The whole keyspace before it was cleared.
    All(Box<K>),
    /// Marks the start of a nested scope.
    Scope,
}

/// A savepoint: the length of the undo log when a scope began, or `None` for the outermost scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(Option<usize>);

impl Mark {
    pub(crate) const OUTERMOST: Self = Self(None);
    pub(crate) const BEGINNING: Self = Self(Some(0));
}

impl<K> UndoLog<K> {
    pub(super) const fn is_active(&self) -> bool {
        self.entries.is_some()
    }

    pub(super) fn begin(&mut self) -> Mark {
        self.saved_keys = HashSet::new();
        let mark = Mark(self.entries.as_ref().map(Vec::len));
        match &mut self.entries {
            Some(entries) => entries.push(Undo::Scope),
            None => self.entries = Some(Vec::new()),
        }
        mark
    }

    /// Whether a write to `key` must save its record first. One version per scope is enough, and each saved
    /// version forces the next write to copy part of the value.
    #[inline]
    pub(super) fn needs(&self, key: &[u8]) -> bool {
        let Some(entries) = &self.entries else { return false };
        let mut recent = entries.iter().rev().take(RECENT_KEYS).map_while(|undo| match undo {
            Undo::Record(key, _) => Some(&**key),
            Undo::All(_) | Undo::Scope => None,
        });
        !recent.any(|saved| saved == key) && !self.saved_keys.contains(key)
    }

    /// Adds an entry to an active log.
    pub(super) fn push(&mut self, undo: Undo<K>) {
        let entries = self.entries.get_or_insert_default();
        match &undo {
            Undo::Record(key, _) if entries.len() >= RECENT_KEYS => _ = self.saved_keys.insert(key.clone()),
            Undo::All(_) => self.saved_keys = HashSet::new(),
            Undo::Record(..) | Undo::Scope => {}
        }
        entries.push(undo);
    }

    /// Ends the scope that began at `since`, and returns its entries, oldest first.
    pub(super) fn end(&mut self, since: Mark) -> Vec<Undo<K>> {
        self.saved_keys = HashSet::new();
        let Some(len) = since.0 else { return self.entries.take().unwrap_or_default() };
        let entries = self.entries.get_or_insert_default();
        entries.split_off(len.min(entries.len()))
    }
}
