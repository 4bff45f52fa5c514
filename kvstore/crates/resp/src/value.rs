//! Parses replies into values, for the `kvstore` client.

use bytes::{Buf, Bytes, BytesMut};

use super::{number::integer, parse::ProtocolError};

/// Internal type byte for a map from strings to arrays. Replaced once the client's RESP version is known.
pub const LISTS: u8 = b'<';
/// Internal type byte for an array of pairs. Replaced once the client's RESP version is known.
pub const PAIRS: u8 = b'&';
/// Internal type byte for an array that may contain null arrays. Replaced once the client's RESP version is
/// known.
pub const GAPS: u8 = b'^';

/// A server reply in RESP2 or RESP3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A null of any kind.
    Null,
    /// A simple string, such as `OK`.
    Simple(String),
    /// An error code followed by a message.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// An aggregate. A map is flattened into alternating keys and values.
    Array(Vec<Value>),
}

/// Maximum nesting depth of a reply.
const MAX_DEPTH: usize = 16;
const MAX_BULK_BYTES: usize = 512 << 20;
const MAX_LINE_BYTES: usize = 64 << 10;

impl Value {
    /// Removes one reply from the front of `buffer`. Returns `None` if the reply is incomplete.
    pub fn take(buffer: &mut BytesMut) -> Result<Option<Self>, ProtocolError> {
        let mut position = 0;
        let Some(value) = read(buffer, &mut position, 0)? else {
            return Ok(None);
        };
        buffer.advance(position);
        Ok(Some(value))
    }

    /// Converts a string, error or integer to text. Nulls and arrays yield an empty string.
    pub fn to_text(&self) -> String {
        match self {
            Self::Simple(text) | Self::Error(text) => text.clone(),
            Self::Integer(value) => value.to_string(),
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Null | Self::Array(_) => String::new(),
        }
    }
}

/// The length in bytes of the first reply in `buffer`, or `None` if it is incomplete or malformed.
pub fn first_bytes(buffer: &[u8]) -> Option<usize> {
    let mut position = 0;
    read(buffer, &mut position, 0).ok()??;
    Some(position)
}

/// Parses the reply at `position`. If it is complete, advances `position` past it.
fn read(buffer: &[u8], position: &mut usize, depth: usize) -> Result<Option<Value>, ProtocolError> {
    let bad = |what: &str| ProtocolError::reply(what);
    if depth > MAX_DEPTH {
        return Err(bad("nested too deeply"));
    }
    let rest = &buffer[*position..];
    let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else {
        return if rest.len() > MAX_LINE_BYTES { Err(bad("line too long")) } else { Ok(None) };
    };
    let Some((&kind, text)) = rest[..end].split_first() else {
        return Err(bad("empty line"));
    };
    let number = || integer(text).ok_or_else(|| bad("not a number"));
    let line = || String::from_utf8_lossy(text).into_owned();
    let mut next = *position + end + 2;
    let value = match kind {
        b'+' => Value::Simple(line()),
        b'-' => Value::Error(line()),
        b':' => Value::Integer(number()?),
        b'_' => Value::Null,
        b'#' => Value::Integer(i64::from(text == b"t")),
        b',' => Value::Bulk(Bytes::copy_from_slice(text)),
        b'$' | b'=' => match usize::try_from(number()?) {
            Err(_) => Value::Null,
            Ok(bytes) if bytes > MAX_BULK_BYTES => return Err(bad("string too long")),
            Ok(bytes) => {
                if buffer.len() < next + bytes + 2 {
                    return Ok(None);
                }
                let value = Bytes::copy_from_slice(&buffer[next..next + bytes]);
                next += bytes + 2;
                Value::Bulk(value)
            }
        },
        b'*' | b'%' | b'~' | b'>' | PAIRS | LISTS | GAPS => match usize::try_from(number()?) {
            Err(_) => Value::Null,
            Ok(len) => {
                let len = if matches!(kind, b'%' | PAIRS | LISTS) { len.saturating_mul(2) } else { len };
                // Do not preallocate: `len` is untrusted.
                let mut values = Vec::new();
                for _ in 0..len {
                    let Some(value) = read(buffer, &mut next, depth + 1)? else {
                        return Ok(None);
                    };
                    values.push(value);
                }
                Value::Array(values)
            }
        },
        _ => return Err(bad("unknown type byte")),
    };
    *position = next;
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn take(bytes: &[u8]) -> Option<Value> {
        Value::take(&mut BytesMut::from(bytes)).unwrap()
    }

    #[test]
    fn resp2_and_resp3_replies_are_parsed() {
        assert_eq!(take(b"+OK\r\n"), Some(Value::Simple("OK".into())));
        assert_eq!(take(b"$-1\r\n"), Some(Value::Null));
        assert_eq!(take(b"_\r\n"), Some(Value::Null));
        assert_eq!(
            take(b"%1\r\n$1\r\na\r\n*2\r\n:1\r\n-ERR x\r\n"),
            Some(Value::Array(vec![
                Value::Bulk("a".into()),
                Value::Array(vec![Value::Integer(1), Value::Error("ERR x".into())]),
            ]))
        );
    }

    #[test]
    fn an_incomplete_reply_yields_none() {
        let bytes = b"*2\r\n$3\r\nabc\r\n:1\r\n";
        for cut in 0..bytes.len() {
            assert_eq!(take(&bytes[..cut]), None);
        }
        assert!(take(bytes).is_some());
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn arbitrary_input_never_panics(bytes in "[*$%_:+\\-0-9\r\na]{0,100}", noise: Vec<u8>) {
            let _ = Value::take(&mut BytesMut::from(bytes.as_bytes()));
            let _ = Value::take(&mut BytesMut::from(&noise[..]));
        }
    }
}
