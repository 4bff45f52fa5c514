//! The payload of `FUNCTION DUMP`: an opcode and the source of each library, the RDB version, and a checksum.

use bytes::BufMut;

use super::{packed::crc64, packs::Dialect, reader::Reader, write};

/// Precedes the source of a library, both in a payload and in an RDB file.
pub(crate) const LIBRARY_OPCODE: u8 = 245;

/// The RDB version of Redis 7.0, which introduced functions.
const VERSION: u16 = 10;

/// Why a payload cannot be decoded. The first three texts are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The payload is truncated, or its checksum does not match.
    #[error("DUMP payload version or checksum are wrong")]
    Checksum,
    /// The payload holds something else, such as the value of a key.
    #[error("given type is not a function")]
    NotAFunction,
    /// A source is not a valid RDB string.
    #[error("can not read data from payload")]
    Malformed,
    /// The sources exceed the given limit.
    #[error("the libraries in the payload are too large")]
    TooLarge,
}

/// Encodes the sources of libraries.
pub fn encode<'a>(sources: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for source in sources {
        payload.push(LIBRARY_OPCODE);
        write::string(&mut payload, source);
    }
    payload.put_u16_le(VERSION);
    payload.put_u64_le(crc64(0, &payload));
    payload
}

/// Decodes a payload of any RDB version. Decompression may allocate about `max_bytes`.
pub fn decode(payload: &[u8], max_bytes: usize) -> Result<Vec<Vec<u8>>, PayloadError> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(PayloadError::Checksum)?;
    let (libraries, [_, _]) = checked.split_last_chunk().ok_or(PayloadError::Checksum)?;
    if crc64(0, checked) != u64::from_le_bytes(*checksum) {
        return Err(PayloadError::Checksum);
    }
    let mut reader = Reader::new(libraries, Dialect::Redis);
    let mut sources = Vec::new();
    reader.memory_budget = max_bytes;
    while let Ok(opcode) = reader.byte() {
        if opcode != LIBRARY_OPCODE {
            return Err(PayloadError::NotAFunction);
        }
        match reader.string() {
            Ok(source) => sources.push(source),
            Err(_) if reader.memory_budget == 0 => return Err(PayloadError::TooLarge),
            Err(_) => return Err(PayloadError::Malformed),
        }
    }
    Ok(sources)
}
