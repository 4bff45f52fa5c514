//! The replicated users: names and the text of their rules. The text is opaque here, so releases that
//! understand different rules can share a cluster.

use std::collections::BTreeMap;

use super::digest;

/// The users of a cluster, stored by the first group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// Incremented by every change.
    revision: u64,
    texts: BTreeMap<String, String>,
}

/// The limit for all names and rules together.
const MAX_BYTES: usize = 16 << 20;

impl Users {
    pub(crate) fn new(revision: u64, texts: BTreeMap<String, String>) -> Self {
        Self { revision, texts }
    }

    /// The number of changes so far.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn len(&self) -> usize {
        self.texts.len()
    }

    /// A copy of all names and rules.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        self.texts.clone()
    }

    /// The names and their rules, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.texts.iter().map(|(name, text)| (&name[..], &text[..]))
    }

    /// Stores these users and removes those whose text is empty. Returns false, and changes nothing, if the
    /// result would exceed [`MAX_BYTES`].
    pub(crate) fn change(&mut self, changes: impl IntoIterator<Item = (String, String)>) -> bool {
        let mut texts = self.texts.clone();
        for (name, text) in changes {
            if text.is_empty() { _ = texts.remove(&name) } else { _ = texts.insert(name, text) }
        }
        let bytes: usize = texts.iter().map(|(name, text)| name.len() + text.len()).sum();
        if bytes > MAX_BYTES {
            return false;
        }
        *self = Self { revision: self.revision + 1, texts };
        true
    }

    /// A hash of the users, or 0 if no user was ever stored.
    pub(crate) fn digest(&self) -> u64 {
        if self.revision == 0 {
            return 0;
        }
        let of = |(name, text): (&str, &str)| {
            digest::record_digest(digest::key_hash(name.as_bytes()), text.as_bytes(), 0)
        };
        self.iter().map(of).fold(digest::mix(self.revision), u64::wrapping_add)
    }
}
