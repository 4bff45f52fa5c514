//! Remembers which scripts have the `no-writes` flag, so that `EVALSHA` can run them without a log entry. An
//! unknown script is treated as a write, which is correct for all scripts.

use std::{
    collections::BTreeSet,
    sync::{PoisonError, RwLock},
};

use crate::lua::{self, sha1};

/// The set is cleared when it reaches this size.
const MAX_SCRIPTS: usize = 1_000;

/// The SHA-1 digests of read-only scripts.
#[derive(Debug, Default)]
pub(crate) struct ReadOnlyScripts(RwLock<BTreeSet<String>>);

impl ReadOnlyScripts {
    /// Returns whether the script is read-only, and if so remembers it.
    pub(crate) fn observe(&self, source: &[u8]) -> bool {
        let is_read_only =
            source.starts_with(b"#!") && lua::Flags::of(source).is_ok_and(|flags| flags.no_writes);
        if is_read_only {
            let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
            if known.len() >= MAX_SCRIPTS {
                known.clear();
            }
            known.insert(sha1::hex(source));
        }
        is_read_only
    }

    pub(crate) fn contains(&self, sha: &[u8]) -> bool {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        !known.is_empty() && known.contains(&*String::from_utf8_lossy(sha).to_lowercase())
    }
}
