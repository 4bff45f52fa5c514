//! Taking writes back.

use super::{Keyspace, Record};

/// What a write has replaced.
#[derive(Clone, Debug)]
pub(super) enum Replaced {
    /// The record of this key, or none.
    Record(Box<[u8]>, Option<Record>),
    /// Everything.
    All(Box<Keyspace>),
    /// Nothing: a span begins here within another one.
    Nothing,
}

/// So many of the last keys of a span are recognized when they are written again.
const RECENT_KEYS: usize = 16;

/// So many writes had been noted when a span began; `None` if it was the first to need that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Mark(Option<usize>);

impl Mark {
    pub(in crate::machine) const OUTERMOST: Self = Self(None);
    pub(in crate::machine) const BEGINNING: Self = Self(Some(0));
}

impl Keyspace {
    /// Notes what each write replaces from now on.
    pub(in crate::machine) fn begin(&mut self) -> Mark {
        let mark = Mark(self.replaced.as_ref().map(Vec::len));
        match &mut self.replaced {
            Some(replaced) => replaced.push(Replaced::Nothing),
            None => self.replaced = Some(Vec::new()),
        }
        mark
    }

    /// Whether what writes replace is noted.
    pub(in crate::machine) fn is_noted(&self) -> bool {
        self.replaced.is_some()
    }

    /// Notes what the next write to this key replaces, if somebody may want it back. Once a span is enough, and each time makes
    /// the write copy a part of the value.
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

    /// What was written since then stays.
    pub(in crate::machine) fn keep(&mut self, since: Mark) {
        if since == Mark::OUTERMOST {
            for replaced in self.replaced.take().into_iter().flatten() {
                if let Replaced::All(before) = replaced {
                    before.let_go();
                }
            }
        }
    }

    /// Takes back what was written since then.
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
