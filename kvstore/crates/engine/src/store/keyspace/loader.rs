//! Fills a keyspace from a snapshot, one hash slot at a time.

use super::Keyspace;
use crate::{
    spec::hash_slot,
    store::{
        record::{HashedKey, Record, compare},
        slot::HashSlot,
    },
};

/// Builds a hash slot at once from strings that arrive in the order of [`Keyspace::iter`]. Any other order is
/// correct too, but no faster than single writes.
pub(crate) struct Loader<'a> {
    /// Lacks the strings in `pending`.
    pub(crate) keyspace: &'a mut Keyspace,
    slot: u16,
    pending: Vec<Record>,
}

impl<'a> Loader<'a> {
    pub(crate) const fn new(keyspace: &'a mut Keyspace) -> Self {
        Self { keyspace, slot: 0, pending: Vec::new() }
    }

    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8], revision: u64, expires_at: Option<u64>) {
        let Keyspace { max_flat_bytes, disk, .. } = &*self.keyspace;
        if value.len() > *max_flat_bytes || disk.as_ref().is_some_and(|disk| disk.accepts(value.len())) {
            return self.keyspace.insert_with_expiry(key, value, revision, expires_at);
        }
        let slot = hash_slot(key);
        if slot != self.slot {
            self.flush();
            self.slot = slot;
        }
        self.pending.push(Record::new(
            &mut self.keyspace.scratch,
            &HashedKey::of(key),
            [value],
            revision,
            expires_at,
        ));
    }

    pub(crate) fn finish(mut self) {
        self.flush();
        self.keyspace.scratch = Vec::new();
    }

    fn flush(&mut self) {
        let Self { keyspace, slot, pending } = self;
        let Some(first) = pending.first().cloned() else { return };
        if !keyspace.is_empty_slot(*slot) || !pending.is_sorted_by(|a, b| compare(a, b).is_lt()) {
            return pending.drain(..).for_each(|record| keyspace.put_record(record.key(), record.clone()));
        }
        for record in &*pending {
            keyspace.count(record.key(), record.contribution(), None);
        }
        *keyspace.slots.of_mut(first.key()) = HashSlot::from_sorted(pending.drain(..));
    }
}
