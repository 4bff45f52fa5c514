//! The removal of expired keys, hash fields and idempotent IDs, and the postponement of their expiry.

use super::Keyspace;
use crate::store::{
    kind::Kind, lag::Lag, prefetch::PREFETCH_BATCH, record::Record, tables::Tables, tier::Pins,
};

/// The result of [`Keyspace::remove_expired`].
#[derive(Debug, Default)]
pub(crate) struct Expired {
    /// The number of keys and fields removed.
    pub(crate) count: usize,
    /// The number of idempotent IDs removed.
    messages: usize,
    pub(crate) keys: Vec<Box<[u8]>>,
    /// The hashes that lost fields.
    pub(crate) hashes: Vec<Box<[u8]>>,
}

impl Keyspace {
    /// The earliest expiry time of any key or hash field.
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        self.expiry_index.first()
    }

    /// Makes the live keys that `lag` spares expire `by` milliseconds later. `postpone_fields` does so for the fields of a hash.
    /// Their TTLs stay the same, and so do their revisions.
    pub(crate) fn postpone(&mut self, lag: Lag, by: u64, postpone_fields: impl Fn(&mut Tables)) {
        let pins = Pins::default();
        let is_spared = |key: &&[u8]| self.get(key).is_some_and(|record| lag.spares(record));
        let keys: Vec<Box<[u8]>> = self.expiry_index.keys(&pins).filter(is_spared).map(Box::from).collect();
        let current = self.revision;
        for key in keys {
            let Some(record) = self.get(&key).cloned() else { continue };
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

    /// Removes up to `limit` expired keys and hash fields, earliest first. `remove_fields` removes at most
    /// the given number of expired fields from a hash, or IDs from a stream, and returns how many it removed.
    pub(crate) fn remove_expired(
        &mut self,
        limit: usize,
        remove_fields: impl Fn(Kind, &mut Tables, usize) -> usize,
    ) -> Expired {
        let mut expired = Expired::default();
        let mut due = self.expiry_index.take(self.clock, limit).into_iter();
        for at in 0..due.len() {
            if at % PREFETCH_BATCH == 0 {
                self.prefetch(due.as_slice().iter().map(|key| &**key));
            }
            let key = due.next().unwrap_or_default();
            let left = limit - expired.count - expired.messages;
            match (left > 0).then(|| self.get(&key).map(|it| (it.kind(), it.revision()))) {
                None => {}
                Some(None) => {
                    self.unlink(&key);
                    expired.count += 1;
                    expired.keys.push(key);
                    continue;
                }
                Some(Some((kind @ Kind::Stream, revision))) => {
                    // No client can see this change, so it must not fail a `WATCH` or a comparison of revisions.
                    let current = std::mem::replace(&mut self.revision, revision);
                    expired.messages += self.modify(&key, kind, |tables| remove_fields(kind, tables, left));
                    self.revision = current;
                }
                Some(Some((kind, _))) => {
                    expired.count += self.modify(&key, kind, |tables| remove_fields(kind, tables, left));
                    expired.hashes.push(key.clone());
                }
            }
            // If the key has anything left to expire, the index needs it again for a later tick.
            let next = self.stored(&key).and_then(Record::next_expiry);
            self.expiry_index.update(&key, None, next);
        }
        expired
    }
}
