//! The removal of expired keys, hash fields and idempotent IDs.

use super::Keyspace;
use crate::store::{kind::Kind, prefetch::PREFETCH_BATCH, record::Record, tables::Tables};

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
