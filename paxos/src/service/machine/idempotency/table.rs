//! The retained keys. They follow from the log alone, unlike their replies, which a replica may lack.
//!
//! ```text
//! section = ""                                             without keys
//!         | "PSVK", (length u64, records in CBOR)*, 0 u64  little-endian; releases up to 0.2.4 refuse it
//! record  = [key, [tag: hash of the command's bytes] digest, expiry time, reply]      0.2.5 skips the tag
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    mem,
    sync::{Arc, Mutex},
    vec::Vec,
};

use ciborium::tag::Captured;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{
    key::{Keyed, Refusal},
    usage::{MAX_KEY_BYTES, Usage},
};
use crate::{
    support::{
        hash::{mix, of_bytes},
        unwind::lock,
    },
    typed::fingerprint,
    types::{ProposalId, Slot},
};

const MAGIC: [u8; 4] = *b"PSVK";
/// Whether a command is executed depends on it, so it cannot change.
const RECORD_BYTES: usize = 200;
/// Beyond this, the replies of the keys that expire first are dropped.
const MAX_REPLY_BYTES: usize = 256 << 20;
/// A larger reply counts four times, so that a few hundred requests cannot occupy all of that.
const LARGE_REPLY_BYTES: usize = 64 << 10;
/// A snapshot copies about this much at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// Keeps a hash apart from the CBOR tags that have a meaning.
const TAG: u64 = 1 << 63;

/// An expiry time without the table's `postponed_ms`, and a number that makes it unique.
type Expiry = (u64, u64);

/// A command in the log.
type Origin = (Slot, ProposalId);

#[derive(Serialize, Deserialize)]
struct Stored(ByteBuf, Captured<u64>, u64, Option<ByteBuf>);

pub(crate) struct Record {
    key: Arc<[u8]>,
    /// The [fingerprint of the command's type](fingerprint::of_type).
    digest: u64,
    /// That [of its bytes](fingerprint::of_bytes), with [`TAG`]. A snapshot of 0.2.5 lacks it, so it is not part of the digest.
    bytes_hash: Option<u64>,
    /// Under which a database keeps the reply. `None` if a snapshot or a checkpoint has that.
    origin: Option<Origin>,
    expiry: Expiry,
    reply: Mutex<Option<ByteBuf>>,
}

impl Record {
    fn hash(&self, postponed_ms: u64) -> u64 {
        mix(mix(of_bytes(&self.key), self.digest), self.expiry.0 + postponed_ms)
    }

    /// Only the reply depends on this, because neither a repeat nor another command is executed. So releases may disagree.
    fn is_repeated_by(&self, keyed: &Keyed<'_>, has_unstable_order: fn(&[u8]) -> bool) -> bool {
        let has_same_bytes = self.bytes_hash.unwrap_or(self.digest | TAG) == bytes_hash(keyed);
        has_same_bytes
            || (self.digest == keyed.digest
                && (self.bytes_hash.is_none() || has_unstable_order(keyed.command)))
    }

    fn take_reply(&self) -> usize {
        lock(&self.reply).take().map_or(0, |reply| weight(&reply))
    }
}

const fn weight(reply: &[u8]) -> usize {
    if reply.len() > LARGE_REPLY_BYTES { 4 * reply.len() } else { reply.len() }
}

fn bytes_hash(keyed: &Keyed<'_>) -> u64 {
    fingerprint::of_bytes(keyed.command) | TAG
}

pub(crate) enum Admission {
    First(Arc<Record>),
    Repeat(Arc<Record>),
    Refused(Refusal),
}

#[derive(Default)]
pub(crate) struct Keys {
    by_key: BTreeMap<Arc<[u8]>, Arc<Record>>,
    by_expiry: BTreeMap<Expiry, Arc<Record>>,
    with_reply: BTreeSet<Expiry>,
    released: Vec<Origin>,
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
    pub(crate) fn usage(&self) -> Arc<Mutex<Usage>> {
        self.usage.clone()
    }

    /// Zero without keys.
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn admit(
        &mut self,
        keyed: &Keyed<'_>,
        origin: Origin,
        time_ms: u64,
        has_unstable_order: fn(&[u8]) -> bool,
    ) -> Admission {
        self.expire(time_ms);
        match self.by_key.get(keyed.key) {
            Some(record) if record.is_repeated_by(keyed, has_unstable_order) => {
                Admission::Repeat(record.clone())
            }
            Some(_) => Admission::Refused(Refusal::OtherCommand),
            None if self.key_bytes >= MAX_KEY_BYTES => Admission::Refused(Refusal::Full),
            None => Admission::First(self.insert(
                keyed.key,
                Captured(Some(bytes_hash(keyed)), keyed.digest),
                (time_ms + keyed.retention_ms).saturating_sub(self.postponed_ms),
                Some(origin),
            )),
        }
    }

    /// The commands whose replies have been dropped since the last call, if there are any.
    #[inline]
    pub(crate) fn take_released(&mut self) -> Option<Vec<Origin>> {
        (!self.released.is_empty()).then(|| mem::take(&mut self.released))
    }

    /// Makes all keys expire later. The time must have advanced by as much.
    #[cold]
    pub(crate) fn postpone(&mut self, by_ms: u64) {
        self.postponed_ms += by_ms;
        self.digest =
            self.by_expiry.values().fold(0, |digest, record| digest ^ record.hash(self.postponed_ms));
        lock(&self.usage).postponed_ms = self.postponed_ms;
    }

    fn insert(
        &mut self,
        key: &[u8],
        Captured(bytes_hash, digest): Captured<u64>,
        expires_ms: u64,
        origin: Option<Origin>,
    ) -> Arc<Record> {
        self.added += 1;
        let record = Arc::new(Record {
            key: key.into(),
            digest,
            bytes_hash,
            origin,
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
    pub(crate) fn complete(
        &mut self,
        admission: Admission,
        executed: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Vec<u8> {
        let reply = match admission {
            Admission::First(record) => {
                executed().inspect(|reply| self.keep(&record, ByteBuf::from(&**reply)))
            }
            Admission::Repeat(record) => lock(&record.reply).as_ref().map(|reply| reply.to_vec()),
            Admission::Refused(refusal) => Some(refusal.encode()),
        };
        reply.unwrap_or_else(|| Refusal::ReplyLost.encode())
    }

    /// Likewise for a first call whose reply is at hand.
    pub(crate) fn keep(&mut self, record: &Record, reply: ByteBuf) {
        if self.by_expiry.contains_key(&record.expiry) {
            self.reply_bytes += weight(&reply);
            self.with_reply.insert(record.expiry);
        }
        *lock(&record.reply) = Some(reply);
        while self.reply_bytes > MAX_REPLY_BYTES
            && let Some(first) = self.with_reply.pop_first()
        {
            let Some(record) = self.by_expiry.get(&first) else { continue };
            self.reply_bytes -= record.take_reply();
            self.released.extend(record.origin);
        }
    }

    /// A repeat earlier in the run, or a snapshot, may still need the reply of a record that is removed.
    #[inline]
    pub(crate) fn expire(&mut self, time_ms: u64) {
        while let Some(first) =
            self.by_expiry.first_entry().filter(|first| first.key().0 + self.postponed_ms < time_ms)
        {
            let record = first.remove();
            self.by_key.remove(&record.key);
            self.with_reply.remove(&record.expiry);
            self.released.extend(record.origin);
            self.key_bytes -= RECORD_BYTES + record.key.len();
            lock(&self.usage).remove(record.expiry.0, RECORD_BYTES + record.key.len());
            self.reply_bytes -= lock(&record.reply).as_ref().map_or(0, |reply| weight(reply));
            self.digest ^= record.hash(self.postponed_ms);
        }
    }

    pub(crate) fn freeze(&self) -> FrozenKeys {
        FrozenKeys(self.by_expiry.values().cloned().collect(), self.postponed_ms)
    }

    /// Also returns the rest of the snapshot.
    pub(crate) fn read(mut from: impl Read) -> io::Result<(Self, impl Read)> {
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
            let chunk = io::BufReader::new((&mut from as &mut dyn Read).take(u64::from_le_bytes(length)));
            let records: Vec<Stored> = ciborium::from_reader(chunk).map_err(io::Error::other)?;
            for Stored(key, digest, expires_ms, reply) in records {
                let record = keys.insert(&key, digest, expires_ms, None);
                reply.into_iter().for_each(|reply| keys.keep(&record, reply));
            }
        }
    }
}

/// The records, and how much later they expire.
pub(crate) struct FrozenKeys(Vec<Arc<Record>>, u64);

impl FrozenKeys {
    pub(crate) fn write(self, to: &mut dyn Write) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        to.write_all(&MAGIC)?;
        let mut records = self.0.into_iter();
        while records.len() > 0 {
            let mut chunk = Vec::new();
            let mut size = 0;
            while size < CHUNK_BYTES
                && let Some(it) = records.next()
            {
                let reply = lock(&it.reply).clone();
                size += RECORD_BYTES + it.key.len() + reply.as_ref().map_or(0, |reply| reply.len());
                let digests = Captured(it.bytes_hash, it.digest);
                chunk.push(Stored(ByteBuf::from(&*it.key), digests, it.expiry.0 + self.1, reply));
            }
            let mut bytes = Vec::with_capacity(size);
            ciborium::into_writer(&chunk, &mut bytes).map_err(io::Error::other)?;
            to.write_all(&(bytes.len() as u64).to_le_bytes())?;
            to.write_all(&bytes)?;
        }
        to.write_all(&[0; 8])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use serde::de::DeserializeOwned;

    use super::*;

    fn call(keys: &mut Keys, key: u8, time_ms: u64, reply: &str) -> bytes::Bytes {
        let keyed = Keyed { key: &[key], digest: 0, retention_ms: 10, command: &[] };
        let admission = keys.admit(&keyed, (Slot(key.into()), ProposalId::default()), time_ms, |_| false);
        keys.complete(admission, || Some(reply.into())).into()
    }

    fn through_snapshot(keys: &Keys) -> Keys {
        let mut snapshot = Vec::new();
        keys.freeze().write(&mut snapshot).unwrap();
        Keys::read(&snapshot[..]).unwrap().0
    }

    /// Whether `second` counts as a retry of `first`, which must not depend on a snapshot in between.
    fn is_retry<C: Serialize + DeserializeOwned>(first: &impl Serialize, second: &C) -> bool {
        fn admit<C: Serialize + DeserializeOwned>(keys: &mut Keys, command: &impl Serialize) -> Admission {
            let digest = fingerprint::of_type(command).unwrap();
            let command = &fingerprint::encode(command).unwrap();
            let keyed = Keyed { key: b"key", digest, retention_ms: 10, command };
            keys.admit(&keyed, Origin::default(), 0, fingerprint::has_unstable_order::<C>)
        }
        let mut keys = Keys::default();
        admit::<C>(&mut keys, first);
        let [restored, kept] = [through_snapshot(&keys), keys]
            .map(|mut keys| matches!(admit::<C>(&mut keys, second), Admission::Repeat(_)));
        assert_eq!(restored, kept);
        kept
    }

    /// Is serialized like a `Vec<u8>`, through a temporary one.
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(
        from = "Vec<u8>",
        into = "Vec<u8>",
        bound = "T: Clone + FromIterator<u8> + IntoIterator<Item = u8>"
    )]
    struct Converted<T>(T);

    impl<T: FromIterator<u8>> From<Vec<u8>> for Converted<T> {
        fn from(list: Vec<u8>) -> Self {
            Self(list.into_iter().collect())
        }
    }

    impl<T: IntoIterator<Item = u8>> From<Converted<T>> for Vec<u8> {
        fn from(converted: Converted<T>) -> Self {
            converted.0.into_iter().collect()
        }
    }

    #[test]
    fn a_retry_has_the_same_value_whatever_its_types() {
        let list = |it: [u8; 2]| Converted(Vec::from(it));
        let set = || (0..50).collect::<HashSet<u8>>();
        let map = || (0..50).map(|key| (key, 0)).collect::<HashMap<u8, u8>>();
        assert!(is_retry(&([1, 2], set(), map()), &(list([1, 2]), set(), map())));
        assert!(!is_retry(&[1, 2], &[2, 1]) && !is_retry(&list([1, 2]), &list([2, 1])));
        assert!(!is_retry(&(set(), [1, 2]), &(set(), [2, 1])));
        assert!(!is_retry(&Ok::<u8, u8>(0), &Err::<u8, u8>(0)));
        for _ in 0..20 {
            assert!(is_retry(&Converted(HashSet::from([1, 2])), &Converted(HashSet::from([1, 2]))));
        }
    }

    #[test]
    fn release_0_2_6_reads_a_record_and_the_reverse() {
        type Released = (ByteBuf, u64, u64, Option<ByteBuf>);
        let mut bytes = Vec::new();
        ciborium::into_writer(&Stored(ByteBuf::new(), Captured(Some(TAG | 2), 7), 8, None), &mut bytes)
            .unwrap();
        let released: Released = ciborium::from_reader(&bytes[..]).unwrap();
        assert_eq!(released, (ByteBuf::new(), 7, 8, None));
        bytes.clear();
        ciborium::into_writer(&released, &mut bytes).unwrap();
        assert_eq!(ciborium::from_reader::<Stored, _>(&bytes[..]).unwrap().1, Captured(None, 7));
    }

    #[test]
    fn a_snapshot_copies_few_replies_at_a_time() {
        struct Bounded;
        impl Write for Bounded {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                assert!(bytes.len() < 2 * CHUNK_BYTES);
                Ok(bytes.len())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let reply = &"x".repeat(100_000);
        let mut keys = Keys::default();
        (0..20).for_each(|key| _ = call(&mut keys, key, 0, reply));
        keys.freeze().write(&mut Bounded).unwrap();
        assert_eq!(through_snapshot(&keys).reply_bytes, 20 * weight(reply.as_bytes()));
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
        assert_eq!(keys.take_released().unwrap().iter().map(|it| it.0.0).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn postponed_keys_keep_their_remaining_time_also_in_a_snapshot() {
        let mut keys = Keys::default();
        call(&mut keys, 1, 0, "first");
        keys.postpone(1_000);
        call(&mut keys, 2, 1_005, "second");
        let restored = through_snapshot(&keys);
        assert_eq!(restored.digest(), keys.digest());
        for mut keys in [keys, restored] {
            let replies = [(1, 1_010), (1, 1_011), (2, 1_015), (2, 1_016)]
                .map(|(key, time_ms)| call(&mut keys, key, time_ms, "again"));
            assert_eq!(replies, ["first", "again", "second", "again"]);
        }
    }

    #[test]
    fn a_large_reply_counts_four_times_until_it_expires() {
        let mut keys = Keys::default();
        call(&mut keys, 1, 0, &"x".repeat(LARGE_REPLY_BYTES));
        call(&mut keys, 2, 0, &"x".repeat(LARGE_REPLY_BYTES + 1));
        assert_eq!(keys.reply_bytes, 5 * LARGE_REPLY_BYTES + 4);
        keys.expire(u64::MAX);
        assert_eq!(keys.reply_bytes, 0);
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
        assert_eq!(keys.take_released().unwrap(), [(Slot(1), ProposalId::default())]);
    }
}
