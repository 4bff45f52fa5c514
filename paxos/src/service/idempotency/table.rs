//! The retained keys. They follow from the log alone, unlike their replies, which a replica may lack.
//!
//! ```text
//! section = ""                                             without keys
//!         | "PSVK", (length u64, records in CBOR)*, 0 u64  little-endian; releases up to 0.2.4 refuse it
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    sync::{Arc, Mutex},
    vec::Vec,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{
    key::{Keyed, Refusal},
    usage::{MAX_KEY_BYTES, Usage},
};
use crate::support::{
    hash::{mix, of_bytes},
    unwind::lock,
};

const MAGIC: [u8; 4] = *b"PSVK";
/// Whether a command is executed depends on it, so it cannot change.
const RECORD_BYTES: usize = 200;
/// Beyond this, the replies of the keys that expire first are dropped.
const MAX_REPLY_BYTES: usize = 256 << 20;
const RECORDS_PER_CHUNK: usize = 1_024;

/// An expiry time without the table's `postponed_ms`, and a number that makes it unique.
type Expiry = (u64, u64);

#[derive(Serialize, Deserialize)]
struct Stored(ByteBuf, u64, u64, Option<ByteBuf>);

pub(in crate::service) struct Record {
    key: Arc<[u8]>,
    digest: u64,
    expiry: Expiry,
    reply: Mutex<Option<ByteBuf>>,
}

impl Record {
    fn hash(&self, postponed_ms: u64) -> u64 {
        mix(mix(of_bytes(&self.key), self.digest), self.expiry.0 + postponed_ms)
    }

    fn take_reply(&self) -> usize {
        lock(&self.reply).take().map_or(0, |reply| reply.len())
    }
}

pub(in crate::service) enum Admission {
    First(Arc<Record>),
    Repeat(Arc<Record>),
    Refused(Refusal),
}

#[derive(Default)]
pub(in crate::service) struct Keys {
    by_key: BTreeMap<Arc<[u8]>, Arc<Record>>,
    by_expiry: BTreeMap<Expiry, Arc<Record>>,
    with_reply: BTreeSet<Expiry>,
    added: u64,
    /// The sum of the corrections since the table was loaded.
    postponed_ms: u64,
    key_bytes: usize,
    reply_bytes: usize,
    digest: u64,
    usage: Arc<Mutex<Usage>>,
}

impl Keys {
    /// Follows this table.
    pub(in crate::service) fn usage(&self) -> Arc<Mutex<Usage>> {
        self.usage.clone()
    }

    /// Zero without keys.
    pub(in crate::service) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(in crate::service) fn admit(&mut self, keyed: &Keyed<'_>, time_ms: u64) -> Admission {
        self.expire(time_ms);
        match self.by_key.get(keyed.key) {
            Some(record) if record.digest == keyed.digest => Admission::Repeat(record.clone()),
            Some(_) => Admission::Refused(Refusal::OtherCommand),
            None if self.key_bytes >= MAX_KEY_BYTES => Admission::Refused(Refusal::Full),
            None => Admission::First(self.insert(
                keyed.key,
                keyed.digest,
                (time_ms + keyed.retention_ms).saturating_sub(self.postponed_ms),
            )),
        }
    }

    /// Makes all keys expire later. The time must have advanced by as much.
    #[cold]
    pub(in crate::service) fn postpone(&mut self, by_ms: u64) {
        self.postponed_ms += by_ms;
        self.digest =
            self.by_expiry.values().fold(0, |digest, record| digest ^ record.hash(self.postponed_ms));
        lock(&self.usage).postponed_ms = self.postponed_ms;
    }

    fn insert(&mut self, key: &[u8], digest: u64, expires_ms: u64) -> Arc<Record> {
        self.added += 1;
        let record = Arc::new(Record {
            key: key.into(),
            digest,
            expiry: (expires_ms, self.added),
            reply: Mutex::default(),
        });
        self.key_bytes += RECORD_BYTES + key.len();
        lock(&self.usage).add(expires_ms, RECORD_BYTES + key.len());
        self.digest ^= record.hash(self.postponed_ms);
        self.by_key.insert(record.key.clone(), record.clone());
        self.by_expiry.insert(record.expiry, record.clone());
        record
    }

    /// Call it for each admission, in order, once the run has been executed. Returns the reply for the client.
    pub(in crate::service) fn complete(
        &mut self,
        admission: Admission,
        executed: impl FnOnce() -> Option<Bytes>,
    ) -> Bytes {
        let reply = match admission {
            Admission::First(record) => {
                executed().inspect(|reply| self.keep(&record, ByteBuf::from(&**reply)))
            }
            Admission::Repeat(record) => {
                lock(&record.reply).as_ref().map(|reply| Bytes::copy_from_slice(reply))
            }
            Admission::Refused(refusal) => Some(refusal.encode()),
        };
        reply.unwrap_or_else(|| Refusal::ReplyLost.encode())
    }

    fn keep(&mut self, record: &Record, reply: ByteBuf) {
        if self.by_expiry.contains_key(&record.expiry) {
            self.reply_bytes += reply.len();
            self.with_reply.insert(record.expiry);
        }
        *lock(&record.reply) = Some(reply);
        while self.reply_bytes > MAX_REPLY_BYTES
            && let Some(first) = self.with_reply.pop_first()
        {
            self.reply_bytes -= self.by_expiry.get(&first).map_or(0, |record| record.take_reply());
        }
    }

    /// A repeat earlier in the run, or a snapshot, may still need the reply of a record that is removed.
    #[inline]
    pub(in crate::service) fn expire(&mut self, time_ms: u64) {
        while let Some(first) =
            self.by_expiry.first_entry().filter(|first| first.key().0 + self.postponed_ms < time_ms)
        {
            let record = first.remove();
            self.by_key.remove(&record.key);
            self.with_reply.remove(&record.expiry);
            self.key_bytes -= RECORD_BYTES + record.key.len();
            lock(&self.usage).remove(record.expiry.0, RECORD_BYTES + record.key.len());
            self.reply_bytes -= lock(&record.reply).as_ref().map_or(0, |reply| reply.len());
            self.digest ^= record.hash(self.postponed_ms);
        }
    }

    pub(in crate::service) fn freeze(&self) -> FrozenKeys {
        FrozenKeys(self.by_expiry.values().cloned().collect(), self.postponed_ms)
    }

    /// Also returns the rest of the snapshot.
    pub(in crate::service) fn read(mut from: impl Read) -> io::Result<(Self, impl Read)> {
        let mut keys = Self::default();
        let mut magic = [0; 4];
        from.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Ok((keys, io::Cursor::new(magic.to_vec()).chain(from)));
        }
        loop {
            let mut length = [0; 8];
            from.read_exact(&mut length)?;
            if length == [0; 8] {
                return Ok((keys, io::Cursor::new(Vec::new()).chain(from)));
            }
            let chunk = io::BufReader::new(from.by_ref().take(u64::from_le_bytes(length)));
            let records: Vec<Stored> = ciborium::from_reader(chunk).map_err(io::Error::other)?;
            for Stored(key, digest, expires_ms, reply) in records {
                let record = keys.insert(&key, digest, expires_ms);
                reply.into_iter().for_each(|reply| keys.keep(&record, reply));
            }
        }
    }
}

/// The records, and how much later they expire.
pub(in crate::service) struct FrozenKeys(Vec<Arc<Record>>, u64);

impl FrozenKeys {
    pub(in crate::service) fn write(self, to: &mut dyn Write) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        to.write_all(&MAGIC)?;
        for records in self.0.chunks(RECORDS_PER_CHUNK) {
            let stored = records.iter().map(|it| {
                Stored(ByteBuf::from(&*it.key), it.digest, it.expiry.0 + self.1, lock(&it.reply).clone())
            });
            let mut bytes = Vec::new();
            ciborium::into_writer(&stored.collect::<Vec<_>>(), &mut bytes).map_err(io::Error::other)?;
            to.write_all(&(bytes.len() as u64).to_le_bytes())?;
            to.write_all(&bytes)?;
        }
        to.write_all(&[0; 8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(keys: &mut Keys, key: u8, time_ms: u64, reply: &'static str) -> Bytes {
        let admission =
            keys.admit(&Keyed { key: &[key], digest: 0, retention_ms: 10, command: &[] }, time_ms);
        keys.complete(admission, || Some(reply.into()))
    }

    #[test]
    fn a_full_table_refuses_new_keys_and_forgets_none_early() {
        let mut keys = Keys { key_bytes: MAX_KEY_BYTES - 1, ..Keys::default() };
        assert_eq!(call(&mut keys, 1, 0, "first"), "first");
        assert_eq!(call(&mut keys, 2, 10, "second"), Refusal::Full.encode());
        assert_eq!(call(&mut keys, 1, 10, "again"), "first");
        assert_eq!(call(&mut keys, 2, 11, "second"), "second");
        keys.expire(22);
        assert_eq!((keys.digest(), keys.reply_bytes), (0, 0));
    }

    #[test]
    fn postponed_keys_keep_their_remaining_time_also_in_a_snapshot() {
        let mut keys = Keys::default();
        call(&mut keys, 1, 0, "first");
        keys.postpone(1_000);
        call(&mut keys, 2, 1_005, "second");
        let mut snapshot = Vec::new();
        keys.freeze().write(&mut snapshot).unwrap();
        let (restored, _) = Keys::read(&snapshot[..]).unwrap();
        assert_eq!(restored.digest(), keys.digest());
        for mut keys in [keys, restored] {
            let replies = [(1, 1_010), (1, 1_011), (2, 1_015), (2, 1_016)]
                .map(|(key, time_ms)| call(&mut keys, key, time_ms, "again"));
            assert_eq!(replies, ["first", "again", "second", "again"]);
        }
    }

    #[test]
    fn a_key_whose_reply_was_dropped_is_not_executed_again() {
        let mut keys = Keys { reply_bytes: MAX_REPLY_BYTES - 6, ..Keys::default() };
        call(&mut keys, 1, 0, "first");
        call(&mut keys, 2, 0, "second");
        assert_eq!(
            [1, 2].map(|key| call(&mut keys, key, 0, "again")),
            [Refusal::ReplyLost.encode(), "second".into()]
        );
    }
}
