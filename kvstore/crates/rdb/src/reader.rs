//! The primitives of the RDB format: bytes, lengths, strings and sequences.

use std::io::{self, Read};

use super::{
    error::{RdbError, Result},
    packed::{crc64, decompress},
    packs::{Dialect, listpack},
};

/// Redis' maximum string length.
const MAX_STRING_BYTES: u64 = 512 << 20;

/// A decoded length field: either a length or the number of a special string encoding.
enum Length {
    Is(u64),
    Encoding(u8),
}

/// Reads primitives, and tracks the position, the checksum and the memory budget.
#[derive(Debug)]
pub(crate) struct Reader<R: ?Sized> {
    dialect: Dialect,
    pub(crate) checksum: u64,
    pub(crate) read_bytes: u64,
    pub(crate) max_string_bytes: u64,
    pub(crate) memory_budget: usize,
    from: R,
}

/// Lets the decoders of values be compiled once, rather than for each source of bytes.
pub(crate) type AnyReader<'a> = Reader<dyn Read + 'a>;

impl<R> Reader<R> {
    pub(crate) fn new(from: R, dialect: Dialect) -> Self {
        let max_string_bytes = MAX_STRING_BYTES;
        let memory_budget = usize::MAX;
        Self { dialect, checksum: 0, read_bytes: 0, max_string_bytes, memory_budget, from }
    }
}

impl<R: Read + ?Sized> Reader<R> {
    /// Charges the memory budget for `strings` strings with a total length of `bytes`.
    pub(crate) fn reserve(&mut self, strings: usize, bytes: usize) -> Result<()> {
        /// The memory overhead of each string.
        const OVERHEAD_BYTES: usize = 32;
        self.memory_budget =
            self.memory_budget.saturating_sub(strings.saturating_mul(OVERHEAD_BYTES).saturating_add(bytes));
        if self.memory_budget == 0 { Err(RdbError::TooLarge) } else { Ok(()) }
    }

    pub(crate) fn damaged(&self, detail: impl Into<String>) -> RdbError {
        RdbError::Damaged { at: self.read_bytes, detail: detail.into() }
    }

    pub(crate) fn newer(&self, what: String) -> RdbError {
        RdbError::Newer { at: self.read_bytes, what }
    }

    pub(crate) fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => RdbError::Cut { at: self.read_bytes },
            _ => error.into(),
        })?;
        self.checksum = crc64(self.checksum, &bytes);
        self.read_bytes += N as u64;
        Ok(bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    pub(crate) fn bytes(&mut self, length: u64) -> Result<Vec<u8>> {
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

    pub(crate) fn length(&mut self) -> Result<u64> {
        match self.length_or_encoding()? {
            Length::Is(length) => Ok(length),
            Length::Encoding(_) => Err(self.damaged("expected a length, found a string encoding")),
        }
    }

    pub(crate) fn string(&mut self) -> Result<Vec<u8>> {
        self.reserve(1, 0)?;
        let integer = match self.length_or_encoding()? {
            Length::Is(length) => return self.bytes(length),
            Length::Encoding(0) => i64::from(i8::from_le_bytes(self.take()?)),
            Length::Encoding(1) => i64::from(i16::from_le_bytes(self.take()?)),
            Length::Encoding(2) => i64::from(i32::from_le_bytes(self.take()?)),
            Length::Encoding(3) => {
                let packed = self.length()?;
                let length = self.length()?;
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

    pub(crate) fn each<T>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.length()?).map(|_| read(self)).collect()
    }

    /// Reads a string and decodes it with `read` as a compact collection.
    pub(crate) fn packed(&mut self, read: impl Fn(&[u8]) -> Option<Vec<Vec<u8>>>) -> Result<Vec<Vec<u8>>> {
        let pack = self.string()?;
        let elements =
            read(&pack).ok_or_else(|| self.damaged("malformed listpack, ziplist, intset or zipmap"))?;
        self.reserve(elements.len(), 0)?;
        Ok(elements)
    }

    pub(crate) fn listpack(&mut self) -> Result<Vec<Vec<u8>>> {
        let dialect = self.dialect;
        self.packed(|pack| listpack(pack, dialect))
    }

    pub(crate) fn skip_lengths(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(crate) fn skip_string(&mut self) -> Result<()> {
        let mut rest = match self.length_or_encoding()? {
            Length::Is(length) => length,
            Length::Encoding(integer @ 0..=2) => 1 << integer,
            Length::Encoding(3) => {
                let packed = self.length()?;
                self.length()?;
                packed
            }
            Length::Encoding(encoding) => {
                return Err(self.newer(format!("a string with encoding {encoding}")));
            }
        };
        const PIECE: u64 = 64 << 10;
        while rest > 0 {
            rest -= self.bytes(rest.min(PIECE))?.len() as u64;
        }
        Ok(())
    }
}
