//! The containers of values: RDB files and `DUMP` payloads.

use std::io::Read;

use super::{
    error::{RdbError, Result},
    extras::Extras,
    functions::LIBRARY_OPCODE,
    packed::crc64,
    packs::Dialect,
    reader::Reader,
    value::{Value, read_value, skip_module},
};

/// Valkey numbers its own RDB versions from here on. In them, the value types from 22 on differ from Redis'.
const FIRST_VALKEY_VERSION: u16 = 80;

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

/// A streaming RDB reader.
#[derive(Debug)]
pub struct Snapshot<R> {
    reader: Reader<R>,
    is_valkey: bool,
    has_checksum: bool,
    is_aof_base: bool,
    is_aof_preamble: bool,
    is_cluster_shard: bool,
    database: u64,
    /// Descriptions of skipped items that are not keys.
    skipped: Vec<&'static str>,
    libraries: Vec<Vec<u8>>,
    is_at_end: bool,
}

impl<R: Read> Snapshot<R> {
    /// Creates a reader for a bare value, without an RDB header.
    pub fn within(from: R, dialect: Dialect) -> Self {
        Self {
            reader: Reader::new(from, dialect),
            is_valkey: false,
            has_checksum: true,
            is_aof_base: false,
            is_aof_preamble: false,
            is_cluster_shard: false,
            database: 0,
            skipped: Vec::new(),
            libraries: Vec::new(),
            is_at_end: false,
        }
    }

    /// Limits the length of a decompressed string and the total memory use, since a small input can expand to
    /// a very large value.
    pub fn limit(&mut self, max_string_bytes: usize, memory_budget: usize) {
        self.reader.max_string_bytes = max_string_bytes as u64;
        self.reader.memory_budget = memory_budget;
    }

    /// Selects the value types of Redis or Valkey, by the format version at the end of a `DUMP` payload.
    pub const fn set_dump_version(&mut self, version: u16) {
        self.is_valkey = version >= FIRST_VALKEY_VERSION;
    }

    /// The remaining memory budget, in bytes.
    pub const fn memory_budget(&self) -> usize {
        self.reader.memory_budget
    }

    /// Reads and validates the RDB header.
    pub fn open(from: R) -> Result<Self> {
        let mut snapshot = Self::within(from, Dialect::Redis);
        let head: [u8; 9] = snapshot.reader.take().map_err(|error| match error {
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
        self.reader.read_bytes
    }

    /// Removes and returns the description of a skipped item that is not a key, such as a function library.
    pub fn take_skipped(&mut self) -> Option<&'static str> {
        self.skipped.pop()
    }

    /// Removes and returns the sources of the function libraries read so far, which then no longer count as
    /// skipped.
    pub fn take_libraries(&mut self) -> Vec<Vec<u8>> {
        self.skipped.retain(|what| *what != FUNCTION_LIBRARY);
        std::mem::take(&mut self.libraries)
    }

    /// Reads the next key. Returns `None` at the end of the file, after verifying the checksum.
    pub fn key(&mut self) -> Result<Option<Key>> {
        Ok(self.whole_key()?.map(|(key, _)| key))
    }

    /// Like [`key`](Self::key), with the rest of a stream's state.
    pub fn whole_key(&mut self) -> Result<Option<(Key, Extras)>> {
        let mut deadline = None;
        while !self.is_at_end {
            match self.reader.byte()? {
                // The LRU idle time and the LFU frequency of the next key.
                248 => _ = self.reader.length()?,
                249 => _ = self.reader.byte()?,
                // Auxiliary fields.
                250 => match (&self.reader.string()?[..], &self.reader.string()?[..]) {
                    (b"aof-base", b"1") => self.is_aof_base = true,
                    (b"aof-preamble", b"1") => self.is_aof_preamble = true,
                    (b"slot-info", _) => self.is_cluster_shard = true,
                    _ => {}
                },
                // Size hints for a database and for a hash slot.
                251 => self.reader.skip_lengths(2)?,
                244 => {
                    self.reader.skip_lengths(3)?;
                    self.is_cluster_shard = true;
                }
                252 => deadline = Some(u64::from_le_bytes(self.reader.take()?)),
                253 => deadline = Some(u64::from(u32::from_le_bytes(self.reader.take()?)) * 1_000),
                254 => self.database = self.reader.length()?,
                255 => self.end()?,
                LIBRARY_OPCODE => {
                    self.libraries.push(self.reader.string()?);
                    self.skipped.push(FUNCTION_LIBRARY);
                }
                247 => {
                    self.reader.skip_lengths(3)?;
                    skip_module(&mut self.reader)?;
                    self.skipped.push("module's auxiliary data");
                }
                243 if self.is_valkey => {
                    return Err(self.reader.newer("an unfinished hash slot migration (opcode 243)".into()));
                }
                // Metadata that modules have attached to the next key.
                243 => {
                    self.reader.each(|reader| reader.take::<4>().and_then(|_| skip_module(reader)))?;
                    if !self.skipped.contains(&KEY_METADATA) {
                        self.skipped.push(KEY_METADATA);
                    }
                }
                kind if kind < 200 => {
                    let name = self.reader.string()?;
                    let (value, extras) = self.whole_value(kind).map_err(|error| match error {
                        RdbError::Newer { at, what } => {
                            let key: String = name.escape_ascii().take(80).map(char::from).collect();
                            RdbError::Newer { at, what: format!("{what} (key '{key}')") }
                        }
                        error => error,
                    })?;
                    return Ok(Some((Key { database: self.database, name, deadline, value }, extras)));
                }
                code => return Err(self.reader.newer(format!("opcode {code}"))),
            }
        }
        Ok(None)
    }

    /// Reads a value of the RDB type `kind`.
    pub fn value(&mut self, kind: u8) -> Result<Value> {
        read_value(&mut self.reader, kind, self.is_valkey, None)
    }

    /// Like [`value`](Self::value), with the rest of a stream's state.
    pub fn whole_value(&mut self, kind: u8) -> Result<(Value, Extras)> {
        let mut extras = Extras::default();
        Ok((read_value(&mut self.reader, kind, self.is_valkey, Some(&mut extras))?, extras))
    }

    fn end(&mut self) -> Result<()> {
        let expected = self.reader.checksum;
        let found = if self.has_checksum { u64::from_le_bytes(self.reader.take()?) } else { 0 };
        // With `rdbchecksum no`, Redis writes a zero checksum.
        if found != 0 && found != expected {
            return Err(self.reader.damaged("the checksum does not match"));
        }
        self.is_at_end = true;
        Ok(())
    }
}

/// How [`Snapshot::take_skipped`] describes a function library.
pub const FUNCTION_LIBRARY: &str = "function library";

const KEY_METADATA: &str = "modules' metadata on keys";

/// Decodes the reply to `DUMP`: a type, a value, the RDB version and a checksum.
pub fn read_whole_dump(payload: &[u8]) -> Result<(Value, Extras)> {
    let truncated = || RdbError::Cut { at: payload.len() as u64 };
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(truncated)?;
    let (value, version) = checked.split_last_chunk().ok_or_else(truncated)?;
    let mut dump = Snapshot::within(value, Dialect::Redis);
    if crc64(0, checked) != u64::from_le_bytes(*checksum) {
        return Err(dump.reader.damaged("the checksum does not match"));
    }
    dump.set_dump_version(u16::from_le_bytes(*version));
    let kind = dump.reader.byte()?;
    dump.whole_value(kind)
}
