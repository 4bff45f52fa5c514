//! Writes to collections.

use super::{Keyspace, MAX_IDLE_SCRATCH_BYTES};
use crate::store::{
    kind::Kind,
    record::{HashedKey, Record},
    tables::Tables,
};

impl Keyspace {
    /// Stores a collection.
    pub(crate) fn put_tables(
        &mut self,
        key: &[u8],
        kind: Kind,
        tables: Tables,
        revision: u64,
        expires_at: Option<u64>,
    ) {
        let record =
            Record::of_tables(&mut self.scratch, &HashedKey::of(key), kind, tables, revision, expires_at);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.put_sealed(key, record);
    }

    /// Modifies a collection at the current revision, starting from an empty one if the key is missing. A
    /// collection that becomes empty is removed.
    pub(crate) fn modify<T>(&mut self, key: &[u8], kind: Kind, work: impl FnOnce(&mut Tables) -> T) -> T {
        let name = HashedKey::of(key);
        let clock = self.clock;
        let revision = self.revision;
        self.save(key);
        let record = self.slots.of_mut(key).get_mut(&name).filter(|record| !record.is_expired(clock));
        let Some(record) = record else {
            let mut tables = Tables::new(kind);
            let result = work(&mut tables);
            if tables.is_changed() && !tables.is_void(kind) {
                self.put_tables(key, kind, tables, revision, None);
            }
            return result;
        };
        let before = record.contribution();
        let (result, is_void) =
            record.change(&mut self.scratch, revision, |tables| (work(tables), tables.is_void(kind)));
        self.disk.iter().for_each(|disk| record.seal(disk));
        let contribution = record.contribution();
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, contribution, Some(before));
        if is_void {
            self.take(key);
        }
        result
    }
}
