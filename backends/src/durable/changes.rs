//! What a commit changes, in memory that is used again and again.

use paxos::{GroupId, Slot};

/// Memory for records beyond this many bytes is not kept from one commit to the next.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// Where a record is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Key {
    /// The one record about the store.
    Store,
    /// The record of a group.
    Group(GroupId),
    /// The record of a slot.
    Slot(GroupId, Slot),
}

/// What a commit does to each key, in order: a new record, or none any more. Of several changes of a key the last one
/// counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// With the lengths of the records.
    keys: Vec<(Key, Option<usize>)>,
    /// One behind the other.
    records: Vec<u8>,
}

impl Changes {
    /// Gives a key the record that `encode` appends. Returns what that returns.
    pub(crate) fn put<T>(&mut self, key: Key, encode: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let begin = self.records.len();
        let encoded = encode(&mut self.records);
        self.keys.push((key, Some(self.records.len() - begin)));
        encoded
    }

    pub(crate) fn remove(&mut self, key: Key) {
        self.keys.push((key, None));
    }

    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.keys.shrink_to(MAX_KEPT_BYTES / size_of::<(Key, Option<usize>)>());
        self.records.clear();
        self.records.shrink_to(MAX_KEPT_BYTES);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key, Option<&[u8]>)> {
        let mut rest = &self.records[..];
        self.keys.iter().map(move |(key, bytes)| {
            let record = bytes.map(|bytes| {
                let (record, behind) = rest.split_at(bytes);
                rest = behind;
                record
            });
            (*key, record)
        })
    }
}

#[cfg(feature = "wal")]
impl Changes {
    /// Gives a key this record, or none.
    pub(crate) fn set(&mut self, key: Key, record: Option<&[u8]>) {
        match record {
            Some(record) => self.put(key, |records| records.extend_from_slice(record)),
            None => self.remove(key),
        }
    }

    /// The keys, each with the length of its record.
    pub(crate) fn keys(&self) -> &[(Key, Option<usize>)] {
        &self.keys
    }

    /// All records, one behind the other.
    pub(crate) fn records(&self) -> &[u8] {
        &self.records
    }
}
