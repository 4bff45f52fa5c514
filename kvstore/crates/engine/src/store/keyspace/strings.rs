//! Writes to strings, and the choice of their layout: inline, one blob, or chunks.

use triomphe::Arc;

use super::{Keyspace, MAX_IDLE_SCRATCH_BYTES};
use crate::store::{
    chunks::Chunks,
    record::{HashedKey, Record},
    string::{MAX_FLAT_BYTES, StringRef},
    tier::{Blob, Pins},
};

impl Keyspace {
    /// Stores a string at the current revision, without a TTL.
    pub fn set(&mut self, key: &[u8], value: &[u8]) {
        self.set_with_expiry(key, value, None);
    }

    /// Stores a string at the current revision, with an optional expiry time.
    pub fn set_with_expiry(&mut self, key: &[u8], value: &[u8], expires_at: Option<u64>) {
        self.insert_with_expiry(key, value, self.revision, expires_at);
    }

    /// Replaces the value of a key at the current revision, keeping its TTL.
    pub fn update(&mut self, key: &[u8], value: &[u8]) {
        let expires_at = self.get(key).and_then(Record::expires_at);
        self.set_with_expiry(key, value, expires_at);
    }

    /// Stores a string with an explicit revision.
    pub fn insert(&mut self, key: &[u8], value: &[u8], revision: u64) {
        self.insert_with_expiry(key, value, revision, None);
    }

    /// Stores a string with an explicit revision and expiry time.
    pub fn insert_with_expiry(&mut self, key: &[u8], value: &[u8], revision: u64, expires_at: Option<u64>) {
        if value.len() <= self.max_flat_bytes {
            self.put_flat(key, [value], revision, expires_at);
        } else {
            self.put_chunks(key, Chunks::of(value), revision, expires_at);
        }
    }

    /// Appends to a string, treating a missing key as empty. Returns the new length in bytes.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> usize {
        self.splice(key, None, suffix)
    }

    /// Overwrites part of a string at `offset`, padding with zero bytes if the string is shorter. Returns the
    /// new length in bytes.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, part: &[u8]) -> usize {
        self.splice(key, Some(offset), part)
    }

    /// Writes `part` at `offset`, or appends it if `offset` is `None`. Returns the new length.
    fn splice(&mut self, key: &[u8], offset: Option<usize>, part: &[u8]) -> usize {
        let record = self.get(key);
        let revision = self.revision;
        let pins = Pins::default();
        let string = record.map_or_default(|record| record.string(&pins));
        let offset = offset.unwrap_or(string.len());
        let expires_at = record.and_then(Record::expires_at);
        let len = string.len().max(offset + part.len());
        match string {
            StringRef::Chunked(..) => self.write_chunks(key, offset, part),
            _ if len > self.max_flat_bytes => {
                let mut chunks = Chunks::of(&string.read_all());
                chunks.write(offset, part);
                self.put_chunks(key, chunks, revision, expires_at);
            }
            _ => {
                let before = record.cloned();
                let value =
                    before.as_ref().and_then(|before| before.string(&pins).as_flat()).unwrap_or_default();
                let (head, rest) = value.split_at(offset.min(value.len()));
                let gap = vec![0; offset - head.len()];
                let tail = rest.get(part.len()..).unwrap_or_default();
                self.put_flat(key, [head, &gap, part, tail], revision, expires_at);
            }
        }
        len
    }

    fn write_chunks(&mut self, key: &[u8], offset: usize, part: &[u8]) {
        self.save(key);
        if let Some(record) = self.slots.of_mut(key).get_mut(&HashedKey::of(key)) {
            let before = record.contribution();
            record.write_chunks(offset, part, self.revision);
            self.disk.iter().for_each(|disk| record.seal(disk));
            let contribution = record.contribution();
            self.count(key, contribution, Some(before));
        }
    }

    /// Stores a string. Its layout depends only on its length and the cluster version, so its digest is the
    /// same on a replica that was restored from a snapshot.
    pub(crate) fn put_string(
        &mut self,
        key: &[u8],
        string: StringRef<'_>,
        revision: u64,
        expires_at: Option<u64>,
    ) {
        match string {
            StringRef::Chunked(chunks, _) if chunks.len() > self.max_flat_bytes => {
                self.put_chunks(key, chunks.clone(), revision, expires_at);
            }
            // The digest covers the key and the value together, so the blob is read but not written again.
            StringRef::Blob(blob, pins) if blob.len() <= self.max_flat_bytes => {
                let name = HashedKey::of(key);
                self.put_record(
                    key,
                    Record::of_blob(&name, blob.clone(), pins.get(blob), revision, expires_at),
                );
            }
            _ => self.insert_with_expiry(key, &string.read_all(), revision, expires_at),
        }
    }

    /// Stores long strings in chunks from now on, and converts those that exist.
    pub(in crate::store) fn enable_chunks(&mut self) {
        self.max_flat_bytes = MAX_FLAT_BYTES;
        let long = self.iter().take(self.len() as usize).filter(|record| record.is_long_flat_string());
        // Collecting keys rather than records lets each conversion free its original at once.
        for key in long.map(|record| record.key().to_vec()).collect::<Vec<_>>() {
            if let Some(record) = self.stored(&key).cloned() {
                self.put_string(&key, record.string(&Pins::bulk()), record.revision(), record.expires_at());
            }
        }
    }

    fn put_chunks(&mut self, key: &[u8], chunks: Chunks, revision: u64, expires_at: Option<u64>) {
        self.put_sealed(key, Record::of_chunks(&HashedKey::of(key), chunks, revision, expires_at));
    }

    fn put_flat<const PARTS: usize>(
        &mut self,
        key: &[u8],
        value: [&[u8]; PARTS],
        revision: u64,
        expires_at: Option<u64>,
    ) {
        if let Some(disk) = &self.disk
            && disk.accepts(value.iter().map(|part| part.len()).sum())
        {
            let value = Arc::new(value.concat());
            let blob = Blob::new(disk, value.clone());
            return self
                .put_record(key, Record::of_blob(&HashedKey::of(key), blob, &value, revision, expires_at));
        }
        self.save(key);
        let slot = self.slots.of_mut(key);
        let (contribution, before) =
            slot.put(&mut self.scratch, &HashedKey::of(key), value, revision, expires_at);
        self.scratch.shrink_to(MAX_IDLE_SCRATCH_BYTES);
        self.count(key, contribution, before);
    }
}
