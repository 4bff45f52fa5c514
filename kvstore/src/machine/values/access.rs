//! How operations get at values.

use super::{
    super::{Record, Refused, State},
    Kind, Tables, Value,
};

/// So many bytes are copied in a step.
const COPIED_BYTES_IN_A_STEP: usize = 256;

/// What a client is told whose command is for another kind of value.
pub(in crate::machine) fn wrong_type() -> Refused {
    Refused::new("WRONGTYPE Operation against a key holding the wrong kind of value")
}

impl Record {
    /// Itself, if its value is of this kind.
    pub(in crate::machine) fn with(&self, kind: Kind) -> Result<&Self, Refused> {
        if self.kind() == kind { Ok(self) } else { Err(wrong_type()) }
    }

    /// The bytes of a collection that is small enough to be packed, which each write copies; else 0. It follows from the content
    /// alone: one that has shrunk may still be a tree here, and packed on a replica that was restored from a snapshot.
    fn packed_bytes(&self) -> usize {
        let value = self.tables();
        (0..self.kind().tables()).map(|table| value.table(table).leaf_bytes()).sum::<Option<_>>().unwrap_or(0)
    }
}

impl State {
    /// The record of a key, if it is there; its value must be of this kind.
    pub(in crate::machine) fn find(&self, key: &[u8], kind: Kind) -> Result<Option<&Record>, Refused> {
        self.space.get(key).map(|record| record.with(kind)).transpose()
    }

    /// The string under a key.
    pub(in crate::machine) fn string(&self, key: &[u8]) -> Result<Option<&[u8]>, Refused> {
        Ok(self.find(key, Kind::String)?.map(Record::value))
    }

    /// The collection under a key; an empty one if the key is missing.
    pub(in crate::machine) fn value(&self, key: &[u8], kind: Kind) -> Result<Value<'_>, Refused> {
        Ok(self.find(key, kind)?.map(Record::tables).unwrap_or_default())
    }

    /// Changes the collection under a key, an empty one if the key is missing, and leaves it its deadline. The key is gone if
    /// nothing is left. Who refuses must have changed nothing.
    pub(in crate::machine) fn change<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        work: impl FnOnce(&mut Tables) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        // Below that level a command must cost what it costs on the nodes of an older release.
        let copied = if self.is_metered() { Record::packed_bytes } else { Record::inline_bytes };
        let copied = self.find(key, kind)?.map_or(0, copied);
        self.work((copied / COPIED_BYTES_IN_A_STEP) as u64);
        self.space.change(key, kind, work)
    }

    /// Changes the hash under a key, an empty one if it is missing.
    pub(in crate::machine) fn change_hash<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut Tables) -> T,
    ) -> Result<T, Refused> {
        self.change(key, Kind::Hash, |tables| Ok(work(tables)))
    }

    /// Stores the value of a record under a key.
    pub(in crate::machine) fn store_copy(&mut self, record: &Record, key: &[u8], deadline: Option<u64>) {
        self.charge_bytes(record.packed_bytes());
        self.space.put_value_of(record, key, deadline);
    }

    /// Stores a collection in the place of whatever is there, for ever; removes the key if it is empty.
    pub(in crate::machine) fn store(&mut self, key: &[u8], kind: Kind, tables: Tables) {
        if tables.is_gone(kind) {
            self.space.remove(key);
        } else {
            self.space.put_tables(key, kind, tables, self.space.revision, None);
        }
    }
}
