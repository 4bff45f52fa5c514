//! A streaming reader for the RDB files of Redis (6 and later) and Valkey.
//!
//! An RDB file starts with a magic string and a version. Keys and their values follow, interleaved with
//! opcodes that apply to the keys after them, such as the database number or an expiry time. The file ends
//! with a checksum of everything before it.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

#[doc(hidden)]
pub mod packed;
mod packs;
pub mod part;
mod value;
#[doc(hidden)]
pub mod write;

use std::io::{self, Read};

use self::{
    packed::{crc64, decompress},
    part::Part,
};

/// An error from reading an RDB file or a `DUMP` payload.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RdbError {
    /// The input does not start with an RDB header.
    #[error("it is not an RDB file of Redis or Valkey")]
    Foreign,
    /// The input is truncated.
    #[error("it is truncated after {at} bytes")]
    Cut {
        /// The number of bytes read.
        at: u64,
    },
    /// The input is corrupt.
    #[error("it is damaged at byte {at}: {detail}")]
    Damaged {
        /// The byte offset at which the corruption was detected.
        at: u64,
        /// What was invalid.
        detail: String,
    },
    /// The input uses an opcode, type or encoding from a newer RDB version.
    #[error("it uses an unsupported feature of a newer RDB version at byte {at}: {what}")]
    Newer {
        /// The byte offset at which it was found.
        at: u64,
        /// A description of the unsupported item.
        what: String,
    },
    /// A value would exceed the memory limit.
    #[error("a value is too large")]
    TooLarge,
    /// Reading from the source failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

type Result<T> = std::result::Result<T, RdbError>;

/// A key and its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Key {
    /// The database number.
    pub database: u64,
    /// The key name.
    pub name: Vec<u8>,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
    /// The value.
    pub value: Value,
}

/// The value of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A list, set, sorted set, hash or stream.
    Parts(Vec<Part>),
    /// A value of an unsupported type, which was skipped. Holds a description of the type.
    Other(&'static str),
}

/// Redis' maximum string length.
const MAX_STRING_BYTES: u64 = 512 << 20;

/// The listpack encoding in `DUMP` and `RESTORE` payloads. All replicas of a group must use the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Dialect {
    /// The encoding that Redis uses.
    Redis,
    /// Back-lengths use as few bytes as possible. Redis uses one more byte for the lengths 16,383, 2,097,151
    /// and 268,435,455.
    Shortest,
}

impl Dialect {
    /// The size of the back-length that follows a listpack element of `length` bytes.
    fn back_length_bytes(self, length: usize) -> usize {
        let length = length + usize::from(self == Self::Redis && length > 127);
        1 + [127, 16_383, 2_097_151, 268_435_455].iter().filter(|most| length > **most).count()
    }
}

/// A streaming RDB reader.
#[derive(Debug)]
pub struct Snapshot<R> {
    from: R,
    checksum: u64,
    read_bytes: u64,
    is_valkey: bool,
    has_checksum: bool,
    is_aof_base: bool,
    is_aof_preamble: bool,
    is_cluster_shard: bool,
    database: u64,
    /// Descriptions of skipped items that are not keys.
    skipped: Vec<&'static str>,
    is_at_end: bool,
    dialect: Dialect,
    max_string_bytes: u64,
    /// The remaining memory budget, in bytes.
    memory_budget: usize,
}

/// A decoded length field: either a length or the number of a special string encoding.
enum Length {
    Is(u64),
    Encoding(u8),
}

impl<R: Read> Snapshot<R> {
    /// Creates a reader for a bare value, without an RDB header.
    #[doc(hidden)]
    pub fn within(from: R, dialect: Dialect) -> Self {
        Self {
            from,
            checksum: 0,
            read_bytes: 0,
            is_valkey: false,
            has_checksum: true,
            is_aof_base: false,
            is_aof_preamble: false,
            is_cluster_shard: false,
            database: 0,
            skipped: Vec::new(),
            is_at_end: false,
            dialect,
            max_string_bytes: MAX_STRING_BYTES,
            memory_budget: usize::MAX,
        }
    }

    /// Limits the length of a decompressed string and the total memory use, since a small input can expand to
    /// a very large value.
    #[doc(hidden)]
    pub fn limit(&mut self, max_string_bytes: usize, memory_budget: usize) {
        (self.max_string_bytes, self.memory_budget) = (max_string_bytes as u64, memory_budget);
    }

    /// The remaining memory budget, in bytes.
    #[doc(hidden)]
    pub const fn memory_budget(&self) -> usize {
        self.memory_budget
    }

    /// Charges the memory budget for `strings` strings with a total length of `bytes`.
    fn reserve(&mut self, strings: usize, bytes: usize) -> Result<()> {
        /// The memory overhead of each string.
        const OVERHEAD_BYTES: usize = 32;
        self.memory_budget =
            self.memory_budget.saturating_sub(strings.saturating_mul(OVERHEAD_BYTES).saturating_add(bytes));
        if self.memory_budget == 0 { Err(RdbError::TooLarge) } else { Ok(()) }
    }

    /// Reads and validates the RDB header.
    pub fn open(from: R) -> Result<Self> {
        let mut snapshot = Self::within(from, Dialect::Redis);
        let head: [u8; 9] = snapshot.take().map_err(|error| match error {
            RdbError::Cut { .. } => RdbError::Foreign,
            error => error,
        })?;
        snapshot.is_valkey = head.starts_with(b"VALKEY");
        let version = if snapshot.is_valkey { &head[6..] } else { &head[5..] };
        if !(snapshot.is_valkey || head.starts_with(b"REDIS")) || !version.iter().all(u8::is_ascii_digit) {
            return Err(RdbError::Foreign);
        }
        snapshot.has_checksum = snapshot.is_valkey || version >= &b"0005"[..];
        Ok(snapshot)
    }

    /// Whether the auxiliary fields read so far mark this as the base file of a multi-part AOF.
    pub const fn is_aof_base(&self) -> bool {
        self.is_aof_base
    }

    /// Whether the auxiliary fields read so far mark this as the start of an AOF of any kind.
    pub const fn is_aof_preamble(&self) -> bool {
        self.is_aof_base || self.is_aof_preamble
    }

    /// Whether hash slot metadata was read, which recent versions write in cluster mode.
    pub const fn is_cluster_shard(&self) -> bool {
        self.is_cluster_shard
    }

    /// The number of bytes read so far.
    pub const fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// The former name of [`take_skipped`](Self::take_skipped).
    #[deprecated = "renamed to `take_skipped`"]
    pub fn take_passed_over(&mut self) -> Option<&'static str> {
        self.take_skipped()
    }

    /// Removes and returns the description of a skipped item that is not a key, such as a function library.
    pub fn take_skipped(&mut self) -> Option<&'static str> {
        self.skipped.pop()
    }

    /// Reads the next key. Returns `None` at the end of the file, after verifying the checksum.
    pub fn key(&mut self) -> Result<Option<Key>> {
        let mut deadline = None;
        while !self.is_at_end {
            match self.byte()? {
                // The LRU idle time and the LFU frequency of the next key.
                248 => _ = self.length()?,
                249 => _ = self.byte()?,
                // Auxiliary fields.
                250 => match (&self.string()?[..], &self.string()?[..]) {
                    (b"aof-base", b"1") => self.is_aof_base = true,
                    (b"aof-preamble", b"1") => self.is_aof_preamble = true,
                    (b"slot-info", _) => self.is_cluster_shard = true,
                    _ => {}
                },
                // Size hints for a database and for a hash slot.
                251 => self.skip_lengths(2)?,
                244 => {
                    self.skip_lengths(3)?;
                    self.is_cluster_shard = true;
                }
                252 => deadline = Some(u64::from_le_bytes(self.take()?)),
                253 => deadline = Some(u64::from(u32::from_le_bytes(self.take()?)) * 1_000),
                254 => self.database = self.length()?,
                255 => self.end()?,
                245 => {
                    self.skip_string()?;
                    self.skipped.push(FUNCTION_LIBRARY);
                }
                247 => {
                    self.skip_lengths(3)?;
                    self.skip_module()?;
                    self.skipped.push("module's auxiliary data");
                }
                kind if kind < 200 => {
                    let name = self.string()?;
                    let value = self.value(kind)?;
                    return Ok(Some(Key { database: self.database, name, deadline, value }));
                }
                code => return Err(self.newer(format!("opcode {code}"))),
            }
        }
        Ok(None)
    }

    fn end(&mut self) -> Result<()> {
        let expected = self.checksum;
        let found = if self.has_checksum { u64::from_le_bytes(self.take()?) } else { 0 };
        // With `rdbchecksum no`, Redis writes a zero checksum.
        if found != 0 && found != expected {
            return Err(self.damaged("the checksum does not match"));
        }
        self.is_at_end = true;
        Ok(())
    }

    fn damaged(&self, detail: impl Into<String>) -> RdbError {
        RdbError::Damaged { at: self.read_bytes, detail: detail.into() }
    }

    fn newer(&self, what: String) -> RdbError {
        RdbError::Newer { at: self.read_bytes, what }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => RdbError::Cut { at: self.read_bytes },
            _ => error.into(),
        })?;
        self.checksum = crc64(self.checksum, &bytes);
        self.read_bytes += N as u64;
        Ok(bytes)
    }

    fn byte(&mut self) -> Result<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    fn bytes(&mut self, length: u64) -> Result<Vec<u8>> {
        if length > MAX_STRING_BYTES {
            return Err(self.damaged("a string exceeds 512 MiB"));
        }
        // The length is untrusted, so allocate only as data arrives.
        let mut bytes = Vec::with_capacity(length.min(4 << 10) as usize);
        let read = (&mut self.from).take(length).read_to_end(&mut bytes)? as u64;
        self.checksum = crc64(self.checksum, &bytes);
        self.read_bytes += read;
        if read < length { Err(RdbError::Cut { at: self.read_bytes }) } else { Ok(bytes) }
    }

    fn length_or_encoding(&mut self) -> Result<Length> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Is(first.into()),
            1 => Length::Is(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            3 => Length::Encoding(first & 0x3f),
            _ if first == 0x80 => Length::Is(u32::from_be_bytes(self.take()?).into()),
            _ if first == 0x81 => Length::Is(u64::from_be_bytes(self.take()?)),
            _ => return Err(self.damaged("invalid length encoding")),
        })
    }

    fn length(&mut self) -> Result<u64> {
        match self.length_or_encoding()? {
            Length::Is(length) => Ok(length),
            Length::Encoding(_) => Err(self.damaged("expected a length, found a string encoding")),
        }
    }

    fn string(&mut self) -> Result<Vec<u8>> {
        self.reserve(1, 0)?;
        let integer = match self.length_or_encoding()? {
            Length::Is(length) => return self.bytes(length),
            Length::Encoding(0) => i64::from(i8::from_le_bytes(self.take()?)),
            Length::Encoding(1) => i64::from(i16::from_le_bytes(self.take()?)),
            Length::Encoding(2) => i64::from(i32::from_le_bytes(self.take()?)),
            Length::Encoding(3) => {
                let (packed, length) = (self.length()?, self.length()?);
                if length > MAX_STRING_BYTES {
                    return Err(self.damaged("a compressed string expands to more than 512 MiB"));
                }
                if length > self.max_string_bytes {
                    return Err(RdbError::TooLarge);
                }
                self.reserve(0, length as usize)?;
                let packed = self.bytes(packed)?;
                return decompress(&packed, length as usize)
                    .ok_or_else(|| self.damaged("invalid LZF-compressed string"));
            }
            Length::Encoding(encoding) => {
                return Err(self.newer(format!("a string with encoding {encoding}")));
            }
        };
        Ok(integer.to_string().into_bytes())
    }
}

/// How [`Snapshot::take_skipped`] describes a function library.
pub const FUNCTION_LIBRARY: &str = "function library";

/// Decodes the reply to `DUMP`: a type, a value, the RDB version and a checksum.
pub fn read_dump(payload: &[u8]) -> Result<Value> {
    const FIRST_VALKEY_VERSION: u16 = 80;
    let truncated = || RdbError::Cut { at: payload.len() as u64 };
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(truncated)?;
    let (value, version) = checked.split_last_chunk().ok_or_else(truncated)?;
    let mut reader = Snapshot::within(value, Dialect::Redis);
    if crc64(0, checked) != u64::from_le_bytes(*checksum) {
        return Err(reader.damaged("the checksum does not match"));
    }
    reader.is_valkey = u16::from_le_bytes(*version) >= FIRST_VALKEY_VERSION;
    let kind = reader.byte()?;
    reader.value(kind)
}

#[cfg(test)]
mod tests;
