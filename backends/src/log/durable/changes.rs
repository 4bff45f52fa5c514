//! The changes of one commit, in buffers that are reused across commits.

use paxos::{GroupId, Slot};

/// The maximum buffer capacity retained between commits.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// The key of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Key {
    /// The single record that describes the store.
    Store,
    Group(GroupId),
    Slot(GroupId, Slot),
}

/// The puts and deletes of one commit, in order. If a key changes more than once, the last change wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Each key with the length of its record, or `None` for a delete.
    keys: Vec<(Key, Option<usize>)>,
    /// The records, concatenated.
    records: Vec<u8>,
}

impl Changes {
    /// Sets `key` to the record that `encode` appends, and returns the result of `encode`.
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

    /// The total length of the records.
    pub(super) fn record_bytes(&self) -> usize {
        self.keys.iter().filter_map(|(_, bytes)| *bytes).sum()
    }
}

#[cfg(feature = "wal")]
impl Changes {
    /// Sets `key` to `record`, or deletes it if `record` is `None`.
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

    /// All records, concatenated.
    pub(crate) fn records(&self) -> &[u8] {
        &self.records
    }
}
