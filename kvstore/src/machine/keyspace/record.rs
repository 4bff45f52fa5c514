//! One key and what is stored under it.

use std::{cmp::Ordering, fmt};

use triomphe::Arc;

use super::super::{
    digest::{key_hash, mix, record_digest},
    due::next_deadline,
    values::{self, Kind, Table, Tables, Value},
};

/// How many bits of a key's hash say where it stands in a walk. With the hash slot that makes 53 bits: what clients
/// that know floating-point numbers only can hold.
pub(in crate::machine) const PLACE_BITS: u32 = 39;

/// Of longer records the processor fetches the rest by itself.
const LINES_FETCHED_OF_A_RECORD: usize = 8;
const CACHE_LINE_BYTES: usize = 64;

/// Revision, digest, the value's kind and the key's length lie before the key, and the value behind it. If the key has a
/// deadline, that lies between its length and itself.
const REVISION: usize = 0;
const DIGEST: usize = 8;
const KEY_BYTES: usize = 16;
const HEADER_BYTES: usize = 20;
const DEADLINE_BYTES: usize = 8;
/// Of the key's length; a key is far smaller.
const HAS_DEADLINE: u32 = 1 << 31;
const KIND_AT: u32 = 28;
const LENGTH_BITS: u32 = (1 << KIND_AT) - 1;

/// A key and what is stored under it. A string or a small collection is one allocation with its key, which a frozen copy
/// shares: a write to a key that exists touches little memory, and most of its time goes into waiting for that.
#[derive(Clone)]
pub struct Record {
    /// Records are in the order of the keys' hashes, so that a search looks at one record's bytes only: the right one's.
    pub(super) hash: u64,
    stored: Stored,
}

#[derive(Clone)]
enum Stored {
    /// With the value.
    Whole(Arc<[u8]>),
    /// The value is too large to be copied by each write.
    Large(Arc<Large>),
}

const _: () = assert!(size_of::<Record>() == 24, "a hash slot holds many records");

#[derive(Clone)]
struct Large {
    /// What lies in front of the value, and the key.
    head: Box<[u8]>,
    tables: Vec<Table>,
}

/// To give back the memory of more rows than this takes a while: another thread does it. Shared rows do not count, since
/// every script and transaction that writes to a collection drops the version before it.
const MAX_ROWS_DROPPED_AT_ONCE: usize = 50_000;

impl Drop for Large {
    fn drop(&mut self) {
        if self.tables.iter().any(|table| table.owns_more_rows_than(MAX_ROWS_DROPPED_AT_ONCE)) {
            let tables = std::mem::take(&mut self.tables);
            // Without a thread the closure, and with it what it holds, is dropped here.
            let _ = std::thread::Builder::new().name("removed".into()).spawn(move || drop(tables));
        }
    }
}

impl Record {
    /// Puts a record together in `scratch`, which is empty before and after.
    pub(super) fn new<const PARTS: usize>(
        scratch: &mut Vec<u8>,
        name: &Name<'_>,
        value: [&[u8]; PARTS],
        revision: u64,
        deadline: Option<u64>,
    ) -> Self {
        begin(scratch, name, Kind::String, deadline);
        let value_at = scratch.len();
        for part in value {
            scratch.extend_from_slice(part);
        }
        seal(scratch, value_at, name.hash, revision, deadline);
        let record = Self { hash: name.hash, stored: Stored::Whole(Arc::from(&scratch[..])) };
        scratch.clear();
        record
    }

    /// Stores a collection.
    pub(super) fn of_tables(
        scratch: &mut Vec<u8>,
        name: &Name<'_>,
        kind: Kind,
        tables: Tables,
        revision: u64,
        deadline: Option<u64>,
    ) -> Self {
        begin(scratch, name, kind, deadline);
        set_head(scratch, revision, tables_digest(named(name.hash, deadline), kind, &tables, revision));
        let stored = if tables.are_small() {
            tables.pack(scratch);
            Stored::Whole(Arc::from(&scratch[..]))
        } else {
            Stored::Large(Arc::new(Large { head: scratch[..].into(), tables: tables.into_tables() }))
        };
        scratch.clear();
        Self { hash: name.hash, stored }
    }

    /// A copy of the tables of a collection. Those of a large one share their nodes with it.
    pub(super) fn to_tables(&self) -> Tables {
        match &self.stored {
            Stored::Whole(_) => Tables::unpack(self.kind(), self.key_and_rest().1),
            Stored::Large(large) => Tables::of(large.tables.clone()),
        }
    }

    /// Lets `work` write to the tables of a collection; if it does, the record gets this revision.
    pub(super) fn change<T>(
        &mut self,
        scratch: &mut Vec<u8>,
        revision: u64,
        work: impl FnOnce(&mut Tables) -> T,
    ) -> T {
        let (hash, kind, deadline) = (self.hash, self.kind(), self.deadline());
        let mut tables = match &mut self.stored {
            Stored::Whole(_) => self.to_tables(),
            // No copy may be left here, or each write would copy the nodes on its way.
            Stored::Large(large) => Tables::of(std::mem::take(&mut Arc::make_mut(large).tables)),
        };
        let done = work(&mut tables);
        let revision = if tables.is_changed() { revision } else { self.revision() };
        match &mut self.stored {
            Stored::Large(large) if !tables.are_small() => {
                let digest = tables_digest(named(hash, deadline), kind, &tables, revision);
                let large = Arc::make_mut(large);
                set_head(&mut large.head, revision, digest);
                large.tables = tables.into_tables();
            }
            _ => {
                let name = Name { hash, key: self.key() };
                *self = Self::of_tables(scratch, &name, kind, tables, revision, deadline);
            }
        }
        done
    }

    /// Stores another value in the same memory, if it takes as much as the present one and no frozen copy has that too.
    pub(super) fn overwrite(&mut self, value: &[u8], revision: u64, deadline: Option<u64>) -> bool {
        let is_alike = self.kind() == Kind::String
            && value.len() == self.value().len()
            && deadline.is_some() == self.deadline().is_some();
        let Stored::Whole(bytes) = &mut self.stored else {
            return false;
        };
        let Some(bytes) = Arc::get_mut(bytes).filter(|_| is_alike) else {
            return false;
        };
        let value_at = bytes.len() - value.len();
        bytes[value_at..].copy_from_slice(value);
        if let Some(deadline) = deadline {
            bytes[HEADER_BYTES..HEADER_BYTES + DEADLINE_BYTES].copy_from_slice(&deadline.to_le_bytes());
        }
        seal(bytes, value_at, self.hash, revision, deadline);
        true
    }

    /// What lies in front of the value, and the value if it is there.
    fn bytes(&self) -> &[u8] {
        match &self.stored {
            Stored::Whole(bytes) => bytes,
            Stored::Large(large) => &large.head,
        }
    }

    fn number(&self, at: usize) -> u64 {
        let bytes = self.bytes().get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    }

    /// The key's length, the value's kind, and whether there is a deadline.
    fn facts(&self) -> u32 {
        let bytes = self.bytes().get(KEY_BYTES..HEADER_BYTES);
        bytes.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_le_bytes)
    }

    fn key_and_rest(&self) -> (&[u8], &[u8]) {
        let facts = self.facts();
        let key_at = HEADER_BYTES + if facts & HAS_DEADLINE == 0 { 0 } else { DEADLINE_BYTES };
        let rest = self.bytes().get(key_at..).unwrap_or_default();
        rest.split_at_checked((facts & LENGTH_BITS) as usize).unwrap_or_default()
    }

    /// What kind of value it has.
    pub fn kind(&self) -> Kind {
        Kind::of((self.facts() >> KIND_AT & 7) as u8).unwrap_or_default()
    }

    /// Until when it is there, in milliseconds since 1970 by the group's clock; for ever without one.
    pub fn deadline(&self) -> Option<u64> {
        (self.facts() & HAS_DEADLINE != 0).then(|| self.number(HEADER_BYTES))
    }

    /// Whether its time is over.
    pub fn is_gone(&self, clock: u64) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= clock)
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        self.key_and_rest().0
    }

    /// The value, if it is a string; else nothing.
    pub fn value(&self) -> &[u8] {
        if self.kind() == Kind::String { self.key_and_rest().1 } else { &[] }
    }

    /// The value, if it is a collection.
    pub(in crate::machine) fn tables(&self) -> Value<'_> {
        match &self.stored {
            Stored::Whole(_) if self.kind() == Kind::String => Value::default(),
            Stored::Whole(_) => Value::packed(self.key_and_rest().1),
            Stored::Large(large) => Value::tables(&large.tables),
        }
    }

    /// How many bytes it has if its value lies in one piece with its key; else 0.
    pub(in crate::machine) fn inline_bytes(&self) -> usize {
        match &self.stored {
            Stored::Whole(bytes) => bytes.len(),
            Stored::Large(_) => 0,
        }
    }

    /// How many bytes the value has.
    pub(crate) fn value_bytes(&self) -> usize {
        match &self.stored {
            Stored::Whole(_) if self.kind() == Kind::String => self.value().len(),
            Stored::Whole(_) => values::packed_bytes(self.key_and_rest().1),
            Stored::Large(large) => values::sums(&large.tables).0,
        }
    }

    /// How much memory it takes, its place in a hash slot included.
    pub fn memory_bytes(&self) -> usize {
        /// The count of an [`Arc`].
        const COUNT_BYTES: usize = 8;
        size_of::<Self>() + COUNT_BYTES + HEADER_BYTES + self.key().len() + self.value_bytes()
    }

    /// The revision of the command that wrote it last.
    pub fn revision(&self) -> u64 {
        self.number(REVISION)
    }

    /// Something of each of the first cache lines: all of them are needed, since what takes a record's place takes its
    /// memory too, as a rule.
    pub(super) fn first_bytes(&self) -> u8 {
        let lines = self.bytes().iter().step_by(CACHE_LINE_BYTES);
        lines.take(LINES_FETCHED_OF_A_RECORD).fold(0, |sum, byte| sum ^ byte)
    }

    /// This record's part of the sums over all records.
    pub(super) fn sums(&self) -> Sums {
        let deadline = self.deadline();
        Sums {
            digest: self.number(DIGEST),
            bytes: (self.key().len() + self.value_bytes()) as u64,
            with_deadline: u64::from(deadline.is_some()),
            deadline: deadline.unwrap_or_default(),
            due: next_deadline(self),
        }
    }

    /// Where it stands in a walk over its hash slot; few records, if any, stand at the same place.
    pub(in crate::machine) const fn place(&self) -> u64 {
        self.hash >> (64 - PLACE_BITS)
    }
}

/// Writes what lies in front of a value, and the key.
fn begin(scratch: &mut Vec<u8>, name: &Name<'_>, kind: Kind, deadline: Option<u64>) {
    scratch.extend_from_slice(&[0; HEADER_BYTES]);
    if let Some(deadline) = deadline {
        scratch.extend_from_slice(&deadline.to_le_bytes());
    }
    scratch.extend_from_slice(name.key);
    // A command is far smaller than 256 MiB.
    let facts = name.key.len() as u32
        | u32::from(kind.number()) << KIND_AT
        | if deadline.is_some() { HAS_DEADLINE } else { 0 };
    scratch[KEY_BYTES..HEADER_BYTES].copy_from_slice(&facts.to_le_bytes());
}

/// Writes the revision, and the digest, of a record whose value is a string and stands at its end.
fn seal(bytes: &mut [u8], value_at: usize, key_hash: u64, revision: u64, deadline: Option<u64>) {
    let digest = record_digest(named(key_hash, deadline), &bytes[value_at..], revision);
    set_head(bytes, revision, digest);
}

/// The digest of a record whose value is a collection.
fn tables_digest(named: u64, kind: Kind, tables: &Tables, revision: u64) -> u64 {
    let (_, content) = tables.sums();
    record_digest(named ^ mix(kind.number().into()), &content.to_le_bytes(), revision)
}

/// The part of a digest that comes from the key and its deadline.
fn named(key_hash: u64, deadline: Option<u64>) -> u64 {
    deadline.map_or(key_hash, |deadline| key_hash ^ mix(!deadline))
}

fn set_head(bytes: &mut [u8], revision: u64, digest: u64) {
    bytes[REVISION..DIGEST].copy_from_slice(&revision.to_le_bytes());
    bytes[DIGEST..KEY_BYTES].copy_from_slice(&digest.to_le_bytes());
}

/// What a record adds to the sums over all records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) digest: u64,
    /// Of key and value.
    pub(super) bytes: u64,
    /// 1 if it has a deadline.
    pub(super) with_deadline: u64,
    /// 0 if it has none.
    pub(super) deadline: u64,
    /// When it is gone, or the first of its fields.
    pub(super) due: Option<u64>,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("key", &self.key().escape_ascii().to_string())
            .field("value", &self.value().escape_ascii().to_string())
            .field("revision", &self.revision())
            .finish()
    }
}

/// What records are ordered by.
pub(super) trait Named {
    fn hash(&self) -> u64;
    fn key(&self) -> &[u8];
}

impl Named for Record {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn key(&self) -> &[u8] {
        self.key()
    }
}

/// A key that is looked for.
#[derive(Clone, Copy)]
pub(super) struct Name<'a> {
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
}

impl<'a> Name<'a> {
    pub(super) fn of(key: &'a [u8]) -> Self {
        Self { hash: key_hash(key), key }
    }
}

impl Named for Name<'_> {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn key(&self) -> &[u8] {
        self.key
    }
}

pub(super) fn compare(one: &impl Named, other: &impl Named) -> Ordering {
    one.hash().cmp(&other.hash()).then_with(|| one.key().cmp(other.key()))
}

impl Ord for Record {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other)
    }
}

impl PartialOrd for Record {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Record {}
