//! The snapshots of Redis (from 6 on) and Valkey, read as a stream.
//!
//! A snapshot is its kind and version, then keys with their values and, between them, what holds for those that follow:
//! the database, a deadline. Its end is a checksum over all of it.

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
    packed::{crc64, unpack},
    part::Part,
};

/// Why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RdbError {
    /// It is something else.
    #[error("it is not a snapshot of Redis or Valkey")]
    Foreign,
    /// It ends too early.
    #[error("it is cut off after {at} bytes")]
    Cut {
        /// So many there are.
        at: u64,
    },
    /// It makes no sense.
    #[error("it is damaged at byte {at}: {detail}")]
    Damaged {
        /// Where that was noticed.
        at: u64,
        /// What is wrong.
        detail: String,
    },
    /// A later version has written it.
    #[error("it has something of a later version at byte {at}: {what}")]
    Newer {
        /// Where.
        at: u64,
        /// What.
        what: String,
    },
    /// A value would take more memory than it may.
    #[error("a value is too large")]
    TooLarge,
    /// The system refused something.
    #[error(transparent)]
    Io(#[from] io::Error),
}

type Result<T> = std::result::Result<T, RdbError>;

/// A key of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Key {
    /// The number of its database.
    pub database: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// When it is gone, in milliseconds since 1970.
    pub deadline: Option<u64>,
    /// What is stored under it.
    pub value: Value,
}

/// What is stored under a key.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A collection.
    Parts(Vec<Part>),
    /// Something else, which has been passed over: what it is.
    Other(&'static str),
}

/// The longest string that Redis stores.
const MAX_STRING_BYTES: u64 = 512 << 20;

/// How the payloads of `DUMP` and `RESTORE` are written and read: all replicas of a group must do it alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Dialect {
    /// As Redis does.
    Redis,
    /// Lengths in listpacks take as few bytes as possible; Redis spends one more on 16 383, 2 097 151 and 268 435 455.
    Shortest,
}

impl Dialect {
    /// How many bytes it takes to say behind an element of a listpack that it has this length.
    fn back_length_bytes(self, length: usize) -> usize {
        let length = length + usize::from(self == Self::Redis && length > 127);
        1 + [127, 16_383, 2_097_151, 268_435_455].iter().filter(|most| length > **most).count()
    }
}

/// Reads a snapshot.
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
    /// What is not a key, and has been passed over.
    passed_over: Vec<&'static str>,
    is_at_end: bool,
    dialect: Dialect,
    max_string_bytes: u64,
    /// How much more memory what is read may take.
    room: usize,
}

/// How long something is, or in which form it follows.
enum Length {
    Is(u64),
    Form(u8),
}

impl<R: Read> Snapshot<R> {
    /// Reads the middle of a snapshot: a value.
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
            passed_over: Vec::new(),
            is_at_end: false,
            dialect,
            max_string_bytes: MAX_STRING_BYTES,
            room: usize::MAX,
        }
    }

    /// Refuses longer strings, and what takes more memory as a whole: a few packed bytes can stand for very many.
    #[doc(hidden)]
    pub fn limit(&mut self, max_string_bytes: usize, room: usize) {
        (self.max_string_bytes, self.room) = (max_string_bytes as u64, room);
    }

    /// How much of that memory is left.
    #[doc(hidden)]
    pub const fn room(&self) -> usize {
        self.room
    }

    /// Accounts for so many strings with so many bytes in all.
    fn reserve(&mut self, strings: usize, bytes: usize) -> Result<()> {
        /// What a string takes in memory beside its bytes.
        const OVERHEAD_BYTES: usize = 32;
        self.room = self.room.saturating_sub(strings.saturating_mul(OVERHEAD_BYTES).saturating_add(bytes));
        if self.room == 0 { Err(RdbError::TooLarge) } else { Ok(()) }
    }

    /// Begins to read.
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

    /// How much has been read.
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
        self.passed_over.pop()
    }

    /// The next key; none at the end, when the checksum was right.
    pub fn key(&mut self) -> Result<Option<Key>> {
        let mut deadline = None;
        while !self.is_at_end {
            match self.byte()? {
                // How long ago the next key was used, and how often.
                248 => _ = self.length()?,
                249 => _ = self.byte()?,
                // Auxiliary fields.
                250 => match (&self.string()?[..], &self.string()?[..]) {
                    (b"aof-base", b"1") => self.is_aof_base = true,
                    (b"aof-preamble", b"1") => self.is_aof_preamble = true,
                    (b"slot-info", _) => self.is_cluster_shard = true,
                    _ => {}
                },
                // How much there is of a database, and of a hash slot.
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
                    self.passed_over.push(FUNCTION_LIBRARY);
                }
                247 => {
                    self.skip_lengths(3)?;
                    self.skip_module()?;
                    self.passed_over.push("module's own data");
                }
                kind if kind < 200 => {
                    let name = self.string()?;
                    let value = self.value(kind)?;
                    return Ok(Some(Key { database: self.database, name, deadline, value }));
                }
                code => return Err(self.newer(format!("code {code}"))),
            }
        }
        Ok(None)
    }

    fn end(&mut self) -> Result<()> {
        let expected = self.checksum;
        let found = if self.has_checksum { u64::from_le_bytes(self.take()?) } else { 0 };
        // Redis can be told to compute none.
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
            return Err(self.damaged("a string is too long"));
        }
        // What is not there is not allocated.
        let mut bytes = Vec::with_capacity(length.min(4 << 10) as usize);
        let read = (&mut self.from).take(length).read_to_end(&mut bytes)? as u64;
        self.checksum = crc64(self.checksum, &bytes);
        self.read_bytes += read;
        if read < length { Err(RdbError::Cut { at: self.read_bytes }) } else { Ok(bytes) }
    }

    fn length_or_form(&mut self) -> Result<Length> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Is(first.into()),
            1 => Length::Is(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            3 => Length::Form(first & 0x3f),
            _ if first == 0x80 => Length::Is(u32::from_be_bytes(self.take()?).into()),
            _ if first == 0x81 => Length::Is(u64::from_be_bytes(self.take()?)),
            _ => return Err(self.damaged("a length is none")),
        })
    }

    fn length(&mut self) -> Result<u64> {
        match self.length_or_form()? {
            Length::Is(length) => Ok(length),
            Length::Form(_) => Err(self.damaged("a length is none")),
        }
    }

    fn string(&mut self) -> Result<Vec<u8>> {
        self.reserve(1, 0)?;
        let integer = match self.length_or_form()? {
            Length::Is(length) => return self.bytes(length),
            Length::Form(0) => i64::from(i8::from_le_bytes(self.take()?)),
            Length::Form(1) => i64::from(i16::from_le_bytes(self.take()?)),
            Length::Form(2) => i64::from(i32::from_le_bytes(self.take()?)),
            Length::Form(3) => {
                let (packed, length) = (self.length()?, self.length()?);
                if length > MAX_STRING_BYTES {
                    return Err(self.damaged("a string is too long"));
                }
                if length > self.max_string_bytes {
                    return Err(RdbError::TooLarge);
                }
                self.reserve(0, length as usize)?;
                let packed = self.bytes(packed)?;
                return unpack(&packed, length as usize)
                    .ok_or_else(|| self.damaged("a packed string is none"));
            }
            Length::Form(form) => return Err(self.newer(format!("a string of form {form}"))),
        };
        Ok(integer.to_string().into_bytes())
    }
}

/// How [`Snapshot::take_skipped`] describes a function library.
pub const FUNCTION_LIBRARY: &str = "library of functions";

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
