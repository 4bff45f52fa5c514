//! The keys whose expiry times move along with a pending step of the clock; see [`lag`](crate::store::lag).

use super::Keyspace;
use crate::store::{kind::Kind, table::Table, tables::Tables, tier::Pins};

/// Lets a step visit only the keys that were written while it was pending. It is derived from the records.
#[derive(Debug)]
pub(super) struct Spared {
    /// The first revision that is spared. Without a lag, no key reaches it.
    since: u64,
    /// The keys with anything to expire that have been written since then. A rollback may have given one its old revision again.
    keys: Table,
}

impl Default for Spared {
    fn default() -> Self {
        Self { since: u64::MAX, keys: Table::default() }
    }
}

/// A cloned keyspace is only read, so it needs no keys.
impl Clone for Spared {
    fn clone(&self) -> Self {
        Self { since: self.since, ..Self::default() }
    }
}

impl Spared {
    /// Notes that `key` was written or removed at `revision`.
    #[inline]
    pub(super) fn note(&mut self, key: &[u8], revision: u64, can_expire: bool) {
        if revision >= self.since {
            self.update(key, can_expire);
        }
    }

    #[cold]
    fn update(&mut self, key: &[u8], can_expire: bool) {
        if can_expire {
            self.keys.set(key, &[]);
        } else {
            self.keys.unset(key);
        }
    }
}

impl Keyspace {
    pub(in crate::store) fn spare_from(&mut self, since: Option<u64>) {
        let since = since.unwrap_or(u64::MAX);
        if since != self.spared.since {
            self.spared = Spared { since, ..Spared::default() };
        }
    }

    /// Visits all keys that have anything to expire.
    pub(in crate::store) fn find_spared(&mut self) {
        let pins = Pins::default();
        let mut keys = Table::default();
        for key in self.expiry_index.keys(&pins) {
            if self.stored(key).is_some_and(|record| record.revision() >= self.spared.since) {
                keys.set(key, &[]);
            }
        }
        self.spared.keys = keys;
    }

    /// Makes the live keys that are spared expire `by` milliseconds later. `postpone_fields` does so for the fields of a hash.
    /// Their TTLs stay the same, and so do their revisions.
    pub(crate) fn postpone(&mut self, by: u64, postpone_fields: impl Fn(&mut Tables)) {
        let pins = Pins::default();
        let keys: Vec<Box<[u8]>> = self.spared.keys.rows(&pins).iter().map(|row| row.key.into()).collect();
        let current = self.revision;
        for key in keys {
            let Some(record) = self.get(&key).filter(|it| it.revision() >= self.spared.since).cloned() else {
                continue;
            };
            self.revision = record.revision();
            if let Some(expires_at) = record.expires_at() {
                self.put_value_of(&record, &key, Some(expires_at.saturating_add(by)));
            }
            if record.kind() == Kind::Hash {
                self.modify(&key, Kind::Hash, &postpone_fields);
            }
        }
        self.revision = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_visits_only_the_expiring_keys_that_were_written_while_it_was_pending() {
        let mut keyspace = Keyspace::default();
        for key in 0..1_000_u32 {
            keyspace.set_with_expiry(&key.to_be_bytes(), b"old", Some(100));
        }
        keyspace.revision = 1;
        keyspace.spare_from(Some(1));
        keyspace.set_with_expiry(b"new", b"", Some(100));
        keyspace.set_with_expiry(b"deleted", b"", Some(100));
        keyspace.remove(b"deleted");
        keyspace.set(b"lasting", b"");
        assert_eq!(keyspace.spared.keys.len(), 1);
        keyspace.find_spared();
        assert_eq!(keyspace.spared.keys.len(), 1);
        keyspace.postpone(5, |_| {});
        assert_eq!(keyspace.get(b"new").unwrap().expires_at(), Some(105));
    }
}
