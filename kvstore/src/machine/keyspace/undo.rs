//! The undo log, which allows writes to be rolled back.

use super::{Keyspace, Record};

/// An undo log entry.
#[derive(Clone, Debug)]
pub(super) enum Replaced {
    /// The previous record of a key, or `None` if the key did not exist.
    Record(Box<[u8]>, Option<Record>),
    /// The whole keyspace before it was cleared.
    All(Box<Keyspace>),
    /// Marks the start of a nested scope.
    Nothing,
}

/// Repeated writes to a key are deduplicated against this many of the scope's latest entries.
const RECENT_KEYS: usize = 16;

/// A savepoint: the length of the undo log when a scope began, or `None` for the outermost scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Mark(Option<usize>);

impl Mark {
    pub(in crate::machine) const OUTERMOST: Self = Self(None);
    pub(in crate::machine) const BEGINNING: Self = Self(Some(0));
}

impl Keyspace {
    /// Begins a scope whose writes can be rolled back.
    pub(in crate::machine) fn begin(&mut self) -> Mark {
        let mark = Mark(self.replaced.as_ref().map(Vec::len));
        match &mut self.replaced {
            Some(replaced) => replaced.push(Replaced::Nothing),
            None => self.replaced = Some(Vec::new()),
        }
        mark
    }

    /// Whether the undo log is active.
    pub(in crate::machine) fn is_noted(&self) -> bool {
        self.replaced.is_some()
    }

    /// Saves the current record of `key` if the undo log is active. Once per scope is enough, and every saved
    /// version forces the next write to copy part of the value.
    pub(super) fn note(&mut self, key: &[u8]) {
        let Some(replaced) = &self.replaced else { return };
        let mut recent = replaced.iter().rev().take(RECENT_KEYS).map_while(|replaced| match replaced {
            Replaced::Record(key, _) => Some(&**key),
            Replaced::All(_) | Replaced::Nothing => None,
        });
        if !recent.any(|noted| noted == key) {
            let before = self.stored(key).cloned();
            self.replaced.get_or_insert_default().push(Replaced::Record(key.into(), before));
        }
    }

    /// Commits the writes made after `since`.
    pub(in crate::machine) fn keep(&mut self, since: Mark) {
        if since == Mark::OUTERMOST {
            for replaced in self.replaced.take().into_iter().flatten() {
                if let Replaced::All(before) = replaced {
                    before.let_go();
                }
            }
        }
    }

    /// Rolls back the writes made after `since`.
    pub(in crate::machine) fn undo(&mut self, since: Mark) {
        let mut replaced = self.replaced.take().unwrap_or_default();
        while replaced.len() > since.0.unwrap_or_default()
            && let Some(last) = replaced.pop()
        {
            match last {
                Replaced::Nothing => {}
                Replaced::Record(key, None) => _ = self.take(&key),
                Replaced::Record(key, Some(record)) => self.put_record(&key, record),
                Replaced::All(mut before) => {
                    before.go_on_from(self);
                    *self = *before;
                }
            }
        }
        self.replaced = since.0.map(|_| replaced);
    }
}
