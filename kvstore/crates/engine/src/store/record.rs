//! A key with its value and metadata.

mod reading;
mod stub;

use std::{borrow::Cow, cmp::Ordering, fmt, mem, ops::Range, sync::OnceLock};

use triomphe::Arc;

pub(crate) use self::reading::Part;
use self::stub::Packed;
use super::{
    chunks::Chunks,
    digest::{key_hash, mix, record_digest},
    kind::Kind,
    string::{MAX_FLAT_BYTES, StringRef},
    table::Table,
    tables::{self, Tables, TablesRef},
    tier::{Blob, Buffer, Pins},
};

/// The table of a hash that indexes its fields by expiry time. Its keys start with that time, big-endian.
pub(crate) const FIELD_EXPIRY_TABLE: usize = 1;

/// The table of a stream whose first key may be [`MESSAGE_EXPIRY_PREFIX`] and the time, big-endian, at which idempotent
/// IDs are to be removed.
pub(crate) const MESSAGE_EXPIRY_TABLE: usize = 2;
pub(crate) const MESSAGE_EXPIRY_PREFIX: [u8; 8] = [0; 8];

/// The number of key hash bits in a scan position. With the hash slot, a cursor has 53 bits, so clients that
/// use doubles for all numbers can represent it exactly.
pub(crate) const POSITION_BITS: u32 = 39;

/// The number of cache lines prefetched per record. The hardware prefetcher loads the rest.
const PREFETCHED_LINES: usize = 8;

const CACHE_LINE_BYTES: usize = 64;

/// Record layout: revision, digest, a word with the value's kind and the key's length, the expiry time if
/// there is one, the key, and the value.
const REVISION: usize = 0;

const DIGEST: usize = 8;

const KEY_BYTES: usize = 16;

const HEADER_BYTES: usize = 20;

const EXPIRY_BYTES: usize = 8;

/// Flags are stored in the high bits of the key length, which no key is long enough to need.
const HAS_EXPIRY: u32 = 1 << 31;

const KIND_AT: u32 = 28;

const LENGTH_BITS: u32 = (1 << KIND_AT) - 1;

/// A key and its value. A small string or collection is stored with its key in a single allocation, which
/// snapshots share. This keeps the memory touched by an overwrite small, which matters because cache misses
/// dominate its cost.
#[derive(Clone)]
pub struct Record {
    /// Records are ordered by key hash, so a lookup reads the bytes of only the matching record.
    pub(super) hash: u64,
    stored: Stored,
}

#[derive(Clone)]
enum Stored {
    /// The header, key and value in one allocation.
    Inline(Arc<[u8]>),
    /// A value that is too large to copy on every write, or that is in a blob.
    Large(Arc<Large>),
}

const _: () = assert!(size_of::<Record>() == 24, "a hash slot holds many records");

#[derive(Clone)]
struct Large {
    /// The header and the key.
    head: Box<[u8]>,
    body: Body,
}

#[derive(Clone)]
enum Body {
    Tables(Vec<Table>),
    Chunks(Box<Chunks>),
    /// A string in one blob, and the result of [`Record::value`] once that has been called.
    String(Blob, OnceLock<Buffer>),
    Packed(Packed),
}

/// A collection with more rows than this is slow to free, so it is dropped on a background thread. Shared
/// rows are not counted, because every script or transaction that writes to a collection drops its previous
/// version.
const MAX_ROWS_DROPPED_INLINE: usize = 50_000;

/// A string with more unshared chunks than this is dropped on a background thread.
const MAX_CHUNKS_DROPPED_INLINE: usize = 8_192;

impl Drop for Large {
    fn drop(&mut self) {
        let is_slow = match &self.body {
            Body::Tables(tables) => {
                tables.iter().any(|table| table.owns_more_rows_than(MAX_ROWS_DROPPED_INLINE))
            }
            Body::Chunks(chunks) => chunks.owned_chunks() > MAX_CHUNKS_DROPPED_INLINE,
            Body::String(..) | Body::Packed(_) => false,
        };
        if is_slow {
            let body = mem::replace(&mut self.body, Body::Tables(Vec::new()));
            // If spawning fails, the closure and the value are dropped on this thread.
            let _ = std::thread::Builder::new().name("drop-value".into()).spawn(move || drop(body));
        }
    }
}

impl Record {
    /// Builds a string record using `scratch`, which is empty before and after the call.
    pub(super) fn new<const PARTS: usize>(
        scratch: &mut Vec<u8>,
        name: &HashedKey<'_>,
        value: [&[u8]; PARTS],
        revision: u64,
        expires_at: Option<u64>,
    ) -> Self {
        begin(scratch, name, Kind::String, expires_at);
        let value_at = scratch.len();
        for part in value {
            scratch.extend_from_slice(part);
        }
        seal(scratch, value_at, name.hash, revision, expires_at);
        let record = Self { hash: name.hash, stored: Stored::Inline(Arc::from(&scratch[..])) };
        scratch.clear();
        record
    }

    /// Builds the record of a long string.
    pub(super) fn of_chunks(
        name: &HashedKey<'_>,
        chunks: Chunks,
        revision: u64,
        expires_at: Option<u64>,
    ) -> Self {
        let digest = chunks_digest(key_digest(name.hash, expires_at), chunks.digest(), revision);
        Self::of_body(name, Kind::String, Body::Chunks(Box::new(chunks)), revision, digest, expires_at)
    }

    /// Overwrites part of a string that is stored in chunks. Does nothing to any other record.
    pub(super) fn write_chunks(&mut self, offset: usize, part: &[u8], revision: u64) {
        let key_digest = key_digest(self.hash, self.expires_at());
        if let Stored::Large(large) = &mut self.stored
            && let Large { head, body: Body::Chunks(chunks) } = Arc::make_mut(large)
        {
            chunks.write(offset, part);
            set_head(head, revision, chunks_digest(key_digest, chunks.digest(), revision));
        }
    }

    /// Whether this is a string that is stored in one piece although it is long enough for chunks.
    pub(super) fn is_long_flat_string(&self) -> bool {
        // The first test does not read the record's memory, which keeps a pass over all keys fast.
        self.inline_bytes() > MAX_FLAT_BYTES && self.string_len() > MAX_FLAT_BYTES
    }

    /// Builds a collection record.
    pub(super) fn of_tables(
        scratch: &mut Vec<u8>,
        name: &HashedKey<'_>,
        kind: Kind,
        tables: Tables,
        revision: u64,
        expires_at: Option<u64>,
    ) -> Self {
        begin(scratch, name, kind, expires_at);
        set_head(
            scratch,
            revision,
            tables_digest(key_digest(name.hash, expires_at), kind, tables.sums().1, revision),
        );
        let stored = if tables.are_small() {
            tables.pack(scratch);
            Stored::Inline(Arc::from(&scratch[..]))
        } else {
            Stored::Large(Arc::new(Large {
                head: scratch[..].into(),
                body: Body::Tables(tables.into_tables()),
            }))
        };
        scratch.clear();
        Self { hash: name.hash, stored }
    }

    /// A copy of a collection's tables. For a large collection, the copy shares its nodes with the original.
    pub(super) fn to_tables(&self) -> Tables {
        match self.body() {
            None => Tables::unpack(self.kind(), self.key_and_rest().1),
            Some(Body::Packed(packed)) => Tables::unpack(self.kind(), &packed.blob.load()),
            Some(Body::Tables(tables)) => Tables::of(tables.clone()),
            Some(Body::Chunks(_) | Body::String(..)) => Tables::of(Vec::new()),
        }
    }

    /// Passes a collection's tables to `work`. If it modifies them, the record's revision becomes `revision`.
    pub(super) fn change<T>(
        &mut self,
        scratch: &mut Vec<u8>,
        revision: u64,
        work: impl FnOnce(&mut Tables) -> T,
    ) -> T {
        let hash = self.hash;
        let kind = self.kind();
        let expires_at = self.expires_at();
        // Move the trees out: a second reference would make every write copy its path through them.
        let trees = self.trees_mut().map(|(_, trees)| Tables::of(mem::take(trees)));
        let mut tables = trees.unwrap_or_else(|| self.to_tables());
        let result = work(&mut tables);
        if !tables.is_changed() && matches!(self.body(), Some(Body::Packed(_))) {
            return result;
        }
        let revision = if tables.is_changed() { revision } else { self.revision() };
        match self.trees_mut() {
            Some((head, trees)) if !tables.are_small() => {
                set_head(
                    head,
                    revision,
                    tables_digest(key_digest(hash, expires_at), kind, tables.sums().1, revision),
                );
                *trees = tables.into_tables();
            }
            _ => {
                let name = HashedKey { hash, key: self.key() };
                *self = Self::of_tables(scratch, &name, kind, tables, revision, expires_at);
            }
        }
        result
    }

    /// The header and the tables of a collection that is not packed.
    fn trees_mut(&mut self) -> Option<(&mut [u8], &mut Vec<Table>)> {
        let Stored::Large(large) = &mut self.stored else { return None };
        match Arc::make_mut(large) {
            Large { head, body: Body::Tables(tables) } => Some((head, tables)),
            _ => None,
        }
    }

    /// `None` if the value is stored inline.
    fn body(&self) -> Option<&Body> {
        match &self.stored {
            Stored::Inline(_) => None,
            Stored::Large(large) => Some(&large.body),
        }
    }

    /// Overwrites a string in place, if the record's size is unchanged and no snapshot shares it. Returns
    /// whether it did.
    pub(super) fn overwrite(&mut self, value: &[u8], revision: u64, expires_at: Option<u64>) -> bool {
        let has_same_layout = self.kind() == Kind::String
            && value.len() == self.string_len()
            && expires_at.is_some() == self.expires_at().is_some();
        let Stored::Inline(bytes) = &mut self.stored else {
            return false;
        };
        let Some(bytes) = Arc::get_mut(bytes).filter(|_| has_same_layout) else {
            return false;
        };
        let value_at = bytes.len() - value.len();
        bytes[value_at..].copy_from_slice(value);
        if let Some(expires_at) = expires_at {
            bytes[HEADER_BYTES..HEADER_BYTES + EXPIRY_BYTES].copy_from_slice(&expires_at.to_le_bytes());
        }
        seal(bytes, value_at, self.hash, revision, expires_at);
        true
    }

    /// The header and the key, followed by the value if it is stored inline.
    fn bytes(&self) -> &[u8] {
        match &self.stored {
            Stored::Inline(bytes) => bytes,
            Stored::Large(large) => &large.head,
        }
    }

    fn number(&self, at: usize) -> u64 {
        let bytes = self.bytes().get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    }

    /// The header word that holds the key length, the value's kind and the `HAS_EXPIRY` flag.
    fn layout(&self) -> u32 {
        let bytes = self.bytes().get(KEY_BYTES..HEADER_BYTES);
        bytes.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_le_bytes)
    }

    fn key_and_rest(&self) -> (&[u8], &[u8]) {
        let layout = self.layout();
        let key_at = HEADER_BYTES + if layout & HAS_EXPIRY == 0 { 0 } else { EXPIRY_BYTES };
        let rest = self.bytes().get(key_at..).unwrap_or_default();
        rest.split_at_checked((layout & LENGTH_BITS) as usize).unwrap_or_default()
    }

    /// The data type of the value.
    pub fn kind(&self) -> Kind {
        Kind::from_number((self.layout() >> KIND_AT & 7) as u8).unwrap_or_default()
    }

    /// The expiry time in Unix milliseconds on the group's clock, or `None` if the key has no TTL.
    pub fn expires_at(&self) -> Option<u64> {
        (self.layout() & HAS_EXPIRY != 0).then(|| self.number(HEADER_BYTES))
    }

    /// Whether the key has expired at time `clock`.
    pub fn is_expired(&self, clock: u64) -> bool {
        self.expires_at().is_some_and(|expires_at| expires_at <= clock)
    }

    /// The earliest expiry time of the key, a hash's fields or a stream's idempotent IDs.
    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.expires_at().into_iter().chain(self.next_field_expiry()).min()
    }

    fn next_field_expiry(&self) -> Option<u64> {
        let (table, prefix): (_, &[u8]) = match self.kind() {
            Kind::Hash => (FIELD_EXPIRY_TABLE, &[]),
            Kind::Stream => (MESSAGE_EXPIRY_TABLE, &MESSAGE_EXPIRY_PREFIX),
            _ => return None,
        };
        let pins = Pins::default();
        let first = match self.body() {
            Some(Body::Packed(packed)) => return Some(packed.field_expiry).filter(|time| *time > 0),
            Some(Body::Tables(tables)) => tables.get(table)?.first_key(&pins),
            _ => self.tables(&pins).table(table).at(0)?.key,
        };
        first.strip_prefix(prefix)?.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        self.key_and_rest().0
    }

    /// The value of a string. Empty for a collection.
    ///
    /// If the string is stored in chunks or on disk, the record keeps a copy in memory until its next write.
    /// [`read_string`](Self::read_string) keeps no copy.
    pub fn value(&self) -> &[u8] {
        match self.body() {
            Some(Body::Chunks(chunks)) => chunks.contiguous(),
            Some(Body::String(blob, copy)) => copy.get_or_init(|| blob.load()),
            _ => self.inline_string(),
        }
    }

    /// The value of a string that is stored with its key. Otherwise empty.
    #[inline]
    fn inline_string(&self) -> &[u8] {
        if self.kind() == Kind::String { self.key_and_rest().1 } else { &[] }
    }

    /// The length of a string, or 0 for a collection.
    pub fn string_len(&self) -> usize {
        self.string(&Pins::default()).len()
    }

    /// The part of `range` that lies within a string. Empty for a collection.
    ///
    /// A value on disk is read without adding it to the cache. See
    /// [`catch_disk_errors`](crate::catch_disk_errors) for failures.
    pub fn read_string(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        match self.body() {
            None => StringRef::Flat(self.inline_string()).read(range),
            Some(_) => self.string(&Pins::bulk()).read(range).into_owned().into(),
        }
    }

    /// The value of a string. Empty for a collection.
    #[inline]
    pub(crate) fn string<'a>(&'a self, pins: &'a Pins) -> StringRef<'a> {
        match self.body() {
            Some(Body::Chunks(chunks)) => StringRef::Chunked(chunks, pins),
            Some(Body::String(blob, _)) => StringRef::Blob(blob, pins),
            _ => StringRef::Flat(self.inline_string()),
        }
    }

    /// The tables of a collection. Empty for a string.
    pub(crate) fn tables<'a>(&'a self, pins: &'a Pins) -> TablesRef<'a> {
        match self.body() {
            _ if self.kind() == Kind::String => TablesRef::default(),
            Some(Body::Tables(tables)) => TablesRef::tables(tables, pins),
            Some(Body::Packed(packed)) => TablesRef::packed(pins.get(&packed.blob)),
            _ => TablesRef::packed(self.key_and_rest().1),
        }
    }

    /// Calls `read` for each leaf of the first table, with the positions of its rows, and chains the results.
    /// Holds one leaf at a time, and adds none to the cache.
    pub(crate) fn read_leaves<T>(
        &self,
        read: fn(TablesRef<'_>, Range<usize>) -> Vec<T>,
    ) -> impl Iterator<Item = T> {
        let tree = if let Some(Body::Tables(tables)) = self.body() { tables.first() } else { None };
        let packed = tree.is_none().then(|| self.element_count());
        let mut end = 0;
        tree.into_iter().flat_map(Table::leaf_lengths).chain(packed).flat_map(move |rows| {
            end += rows;
            read(self.tables(&Pins::bulk()), end - rows..end)
        })
    }

    // The sizes below never read a blob, and are the same whether or not the value is in one.

    /// The size of the record in bytes if its value is a flat string or a packed collection, and otherwise 0.
    pub(crate) fn inline_bytes(&self) -> usize {
        match self.body() {
            None => self.bytes().len(),
            Some(Body::String(blob, _) | Body::Packed(Packed { blob, .. })) => {
                self.bytes().len() + blob.len()
            }
            Some(Body::Tables(_) | Body::Chunks(_)) => 0,
        }
    }

    /// The size of a collection that is small enough to pack, which every write copies; otherwise 0. This
    /// depends only on the content, because a collection that has shrunk may still be a tree on this replica
    /// but packed on one restored from a snapshot.
    pub(crate) fn packed_bytes(&self) -> usize {
        if let Some(Body::Packed(packed)) = self.body() {
            return packed.value_bytes as usize;
        }
        let pins = Pins::default();
        let tables = self.tables(&pins);
        (0..self.kind().tables())
            .map(|table| tables.table(table).leaf_bytes())
            .sum::<Option<_>>()
            .unwrap_or(0)
    }

    /// The number of elements, members, fields or entries of a collection, including expired fields.
    pub(crate) fn element_count(&self) -> usize {
        match self.body() {
            Some(Body::Packed(packed)) => packed.elements as usize,
            _ => self.tables(&Pins::default()).table(0).len(),
        }
    }

    /// The size of the value in bytes.
    pub(crate) fn value_bytes(&self) -> usize {
        match self.body() {
            None if self.kind() == Kind::String => self.key_and_rest().1.len(),
            None => tables::packed_bytes(self.key_and_rest().1),
            Some(Body::Tables(tables)) => tables::sums(tables).0,
            Some(Body::Chunks(chunks)) => chunks.len(),
            Some(Body::String(blob, _)) => blob.len(),
            Some(Body::Packed(packed)) => packed.value_bytes as usize,
        }
    }

    /// The memory used by the record, including its entry in the hash slot.
    pub fn memory_bytes(&self) -> usize {
        /// The reference count of an [`Arc`].
        const COUNT_BYTES: usize = 8;
        size_of::<Self>() + COUNT_BYTES + HEADER_BYTES + self.key().len() + self.value_bytes()
    }

    /// The revision of the last command that wrote the key.
    pub fn revision(&self) -> u64 {
        self.number(REVISION)
    }

    /// Prefetches the record's first cache lines by reading one byte from each. All of these lines are
    /// needed, because an overwrite usually reuses the record's memory.
    pub(super) fn first_bytes(&self) -> u8 {
        let lines = self.bytes().iter().step_by(CACHE_LINE_BYTES);
        lines.take(PREFETCHED_LINES).fold(0, |sum, byte| sum ^ byte)
    }

    /// This record's contribution to the keyspace totals.
    pub(super) fn contribution(&self) -> Contribution {
        let expires_at = self.expires_at();
        Contribution {
            digest: self.number(DIGEST),
            bytes: (self.key().len() + self.value_bytes()) as u64,
            footprint: self.footprint(),
            expiring_keys: u64::from(expires_at.is_some()),
            expiry_time: expires_at.unwrap_or_default(),
            next_expiry: self.next_expiry(),
        }
    }

    /// The record's scan position within its hash slot. Collisions are possible but rare.
    pub(crate) const fn position(&self) -> u64 {
        self.hash >> (64 - POSITION_BITS)
    }
}

/// Writes the header and the key.
fn begin(scratch: &mut Vec<u8>, name: &HashedKey<'_>, kind: Kind, expires_at: Option<u64>) {
    scratch.extend_from_slice(&[0; HEADER_BYTES]);
    if let Some(expires_at) = expires_at {
        scratch.extend_from_slice(&expires_at.to_le_bytes());
    }
    scratch.extend_from_slice(name.key);
    // The key length fits in 28 bits, because commands are far smaller than 256 MiB.
    let layout = name.key.len() as u32
        | u32::from(kind.number()) << KIND_AT
        | if expires_at.is_some() { HAS_EXPIRY } else { 0 };
    scratch[KEY_BYTES..HEADER_BYTES].copy_from_slice(&layout.to_le_bytes());
}

/// Writes the revision and digest of a string record whose value starts at `value_at`.
fn seal(bytes: &mut [u8], value_at: usize, key_hash: u64, revision: u64, expires_at: Option<u64>) {
    let digest = record_digest(key_digest(key_hash, expires_at), &bytes[value_at..], revision);
    set_head(bytes, revision, digest);
}

/// The digest of a string record that is stored in chunks.
fn chunks_digest(key_digest: u64, content: u128, revision: u64) -> u64 {
    record_digest(!key_digest, &content.to_le_bytes(), revision)
}

/// The digest of a collection record.
fn tables_digest(key_digest: u64, kind: Kind, content: u64, revision: u64) -> u64 {
    record_digest(key_digest ^ mix(kind.number().into()), &content.to_le_bytes(), revision)
}

/// The contribution of the key and its expiry time to a digest.
fn key_digest(key_hash: u64, expires_at: Option<u64>) -> u64 {
    expires_at.map_or(key_hash, |expires_at| key_hash ^ mix(!expires_at))
}

fn set_head(bytes: &mut [u8], revision: u64, digest: u64) {
    bytes[REVISION..DIGEST].copy_from_slice(&revision.to_le_bytes());
    bytes[DIGEST..KEY_BYTES].copy_from_slice(&digest.to_le_bytes());
}

/// A record's contribution to the keyspace totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Contribution {
    pub(super) digest: u64,
    /// The combined size of the key and the value.
    pub(super) bytes: u64,
    pub(super) footprint: u64,
    /// 1 if the key has a TTL, and otherwise 0.
    pub(super) expiring_keys: u64,
    /// The expiry time, or 0 if the key has no TTL.
    pub(super) expiry_time: u64,
    /// See [`Record::next_expiry`].
    pub(super) next_expiry: Option<u64>,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("key", &self.key().escape_ascii().to_string())
            .field("value", &self.inline_string().escape_ascii().to_string())
            .field("revision", &self.revision())
            .finish()
    }
}

/// The sort key of a record: its key hash, then its key.
pub(super) trait SortKey {
    fn hash(&self) -> u64;
    fn key(&self) -> &[u8];
}

impl SortKey for Record {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn key(&self) -> &[u8] {
        self.key()
    }
}

/// A lookup key and its hash.
#[derive(Clone, Copy)]
pub(super) struct HashedKey<'a> {
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
}

impl<'a> HashedKey<'a> {
    pub(super) fn of(key: &'a [u8]) -> Self {
        Self { hash: key_hash(key), key }
    }
}

impl SortKey for HashedKey<'_> {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn key(&self) -> &[u8] {
        self.key
    }
}

pub(super) fn compare(one: &impl SortKey, other: &impl SortKey) -> Ordering {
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
