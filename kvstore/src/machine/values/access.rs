//! Type-checked access to values, for commands.

use super::{
    super::{Record, Refused, State},
    Kind, Tables, Value,
};

/// Copying this many bytes costs one cost unit.
const COPIED_BYTES_IN_A_STEP: usize = 256;

/// The error for a command applied to a key of another type.
pub(in crate::machine) fn wrong_type() -> Refused {
    Refused::new("WRONGTYPE Operation against a key holding the wrong kind of value")
}

impl Record {
    /// Returns the record if it has the given kind, and otherwise `WRONGTYPE`.
    pub(in crate::machine) fn with(&self, kind: Kind) -> Result<&Self, Refused> {
        if self.kind() == kind { Ok(self) } else { Err(wrong_type()) }
    }

    /// The size of a collection that is small enough to pack, which every write copies; otherwise 0. This
    /// depends only on the content, because a collection that has shrunk may still be a tree on this replica
    /// but packed on one restored from a snapshot.
    fn packed_bytes(&self) -> usize {
        let value = self.tables();
        (0..self.kind().tables()).map(|table| value.table(table).leaf_bytes()).sum::<Option<_>>().unwrap_or(0)
    }
}

impl State {
    /// The record of a key, if it exists. Fails if it has another kind.
    pub(in crate::machine) fn find(&self, key: &[u8], kind: Kind) -> Result<Option<&Record>, Refused> {
        self.space.get(key).map(|record| record.with(kind)).transpose()
    }

    /// The string stored at `key`.
    pub(in crate::machine) fn string(&self, key: &[u8]) -> Result<Option<&[u8]>, Refused> {
        Ok(self.find(key, Kind::String)?.map(Record::value))
    }

    /// The collection stored at `key`, or an empty one if the key is missing.
    pub(in crate::machine) fn value(&self, key: &[u8], kind: Kind) -> Result<Value<'_>, Refused> {
        Ok(self.find(key, kind)?.map(Record::tables).unwrap_or_default())
    }

    /// Modifies the collection at `key`, starting from an empty one if the key is missing, and keeps its TTL.
    /// The key is removed if the collection becomes empty. If `work` fails, it must not have changed
    /// anything.
    pub(in crate::machine) fn change<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        work: impl FnOnce(&mut Tables) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        // Until the cluster version enables metering, a command must cost the same as on older releases.
        let copied = if self.is_metered() { Record::packed_bytes } else { Record::inline_bytes };
        let copied = self.find(key, kind)?.map_or(0, copied);
        self.work((copied / COPIED_BYTES_IN_A_STEP) as u64);
        self.space.change(key, kind, work)
    }

    /// Modifies the hash at `key`, starting from an empty one if the key is missing.
    pub(in crate::machine) fn change_hash<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut Tables) -> T,
    ) -> Result<T, Refused> {
        self.change(key, Kind::Hash, |tables| Ok(work(tables)))
    }

    /// Copies the value of `record` to `key`.
    pub(in crate::machine) fn store_copy(&mut self, record: &Record, key: &[u8], deadline: Option<u64>) {
        self.charge_bytes(record.packed_bytes());
        self.space.put_value_of(record, key, deadline);
    }

    /// Replaces the value at `key` with a collection that has no TTL. Removes the key if the collection is
    /// empty.
    pub(in crate::machine) fn store(&mut self, key: &[u8], kind: Kind, tables: Tables) {
        if tables.is_gone(kind) {
            self.space.remove(key);
        } else {
            self.space.put_tables(key, kind, tables, self.space.revision, None);
        }
    }
}
