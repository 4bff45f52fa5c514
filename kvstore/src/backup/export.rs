//! The formats of `kvstore export`: RESP commands for any Redis, and JSON lines.

use std::{
    borrow::Cow,
    io::{self, Write},
    ops::Range,
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::format::Record;
use crate::resp::{Limits, Parser, write::command};

/// Writes records as RESP commands, for `redis-cli --pipe`.
#[derive(Debug, Default)]
pub(crate) struct RespWriter {
    selected: u8,
    bytes: BytesMut,
}

impl RespWriter {
    /// Writes the commands that store `record`.
    pub(crate) fn write(&mut self, to: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
        if record.database != self.selected {
            self.selected = record.database;
            command(&mut self.bytes, &[b"SELECT", self.selected.to_string().as_bytes()]);
        }
        if record.has_commands() {
            write_collection(&mut self.bytes, record.key, record.value, record.deadline, record.is_more);
        } else {
            write_any_string(&mut self.bytes, record.key, record.value, record.deadline);
        }
        to.write_all(&self.bytes)?;
        self.bytes.clear();
        Ok(())
    }
}

/// The command that loads a function library, or replaces the one with the same name.
pub(crate) fn load_library(source: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::new();
    command(&mut bytes, &[b"FUNCTION", b"LOAD", b"REPLACE", source]);
    bytes
}

/// Appends the `SET` command for a string with an optional expiry time.
pub(crate) fn write_string(out: &mut BytesMut, key: &[u8], value: &[u8], deadline: Option<u64>) {
    match deadline {
        None => command(out, &[b"SET", key, value]),
        Some(deadline) => command(out, &[b"SET", key, value, b"PXAT", deadline.to_string().as_bytes()]),
    }
}

/// Appends the commands that store a string, in parts if it exceeds one command. Returns their number.
pub(crate) fn write_any_string(out: &mut BytesMut, key: &[u8], value: &[u8], deadline: Option<u64>) -> usize {
    /// An upper bound on the size of the framing and the options of `SET`.
    const OVERHEAD_BYTES: usize = 128;
    if value.len() <= STRING_PART_BYTES
        || key.len() + value.len() + OVERHEAD_BYTES <= Limits::default().max_command_bytes
    {
        write_string(out, key, value, deadline);
        return 1;
    }
    let mut commands = BytesMut::new();
    let mut count = 0;
    for part in string_parts(key, value.len(), |range| value[range].into()) {
        commands.extend_from_slice(&part);
        count += 1;
    }
    count + write_collection(out, key, &commands, deadline, false)
}

/// The most bytes of a string that one `SETRANGE` command carries.
const STRING_PART_BYTES: usize = 256 << 10;

/// The `SETRANGE` commands that build a string of `len` bytes, which `read` supplies. Parts that consist of
/// zeros are left out, except for the last one, which sets the length.
pub(super) fn string_parts<'a>(
    key: &[u8],
    len: usize,
    read: impl Fn(Range<usize>) -> Cow<'a, [u8]>,
) -> impl Iterator<Item = BytesMut> {
    static ZEROS: [u8; STRING_PART_BYTES] = [0; STRING_PART_BYTES];
    (0..len).step_by(STRING_PART_BYTES).filter_map(move |start| {
        let end = len.min(start + STRING_PART_BYTES);
        let part = read(start..end);
        (end == len || *part != ZEROS).then(|| {
            let mut out = BytesMut::new();
            command(&mut out, &[b"SETRANGE", key, start.to_string().as_bytes(), &part]);
            out
        })
    })
}

/// Appends `commands`, preceded by `DEL` unless they continue a value, and followed by `PEXPIREAT` if
/// there is an expiry time. Returns the number of `DEL` and `PEXPIREAT` commands added.
pub(crate) fn write_collection(
    out: &mut BytesMut,
    key: &[u8],
    commands: &[u8],
    deadline: Option<u64>,
    is_more: bool,
) -> usize {
    if !is_more {
        command(out, &[b"DEL", key]);
    }
    out.extend_from_slice(commands);
    if let Some(deadline) = deadline {
        command(out, &[b"PEXPIREAT", key, deadline.to_string().as_bytes()]);
    }
    usize::from(!is_more) + usize::from(deadline.is_some())
}

/// Bytes in JSON: a string if they are UTF-8, or else an object with their Base64 encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Text {
    Plain(String),
    Binary { base64: String },
}

impl Text {
    fn of(bytes: &[u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Plain(text.to_owned()),
            Err(_) => Self::Binary { base64: BASE64.encode(bytes) },
        }
    }

    fn bytes(self) -> Result<Vec<u8>, LineError> {
        match self {
            Self::Plain(text) => Ok(text.into_bytes()),
            Self::Binary { base64 } => {
                BASE64.decode(base64).map_err(|error| LineError::Base64("commands", error))
            }
        }
    }
}

/// One record as a line of JSON. A key or value that is not UTF-8 goes into the `_base64` field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JsonLine {
    #[serde(default)]
    database: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The commands that rebuild a collection or continue a long string.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    commands: Vec<Vec<Text>>,
    /// Whether this line continues the previous line's value.
    #[serde(default, rename = "goes_on", skip_serializing_if = "std::ops::Not::not")]
    is_continuation: bool,
    /// In milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// A function library as a line of JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LibraryLine {
    function_library: Text,
}

impl LibraryLine {
    pub(crate) fn write(mut to: impl Write, source: &[u8]) -> io::Result<()> {
        serde_json::to_writer(&mut to, &Self { function_library: Text::of(source) })?;
        to.write_all(b"\n")
    }

    /// The source of the library, or `None` if the line holds anything else.
    pub(crate) fn parse(line: &[u8]) -> Option<Vec<u8>> {
        serde_json::from_slice::<Self>(line).ok()?.function_library.bytes().ok()
    }
}

/// A key to import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The database number.
    pub database: u64,
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Contents,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
}

/// The value of a key to import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// A string.
    String(Vec<u8>),
    /// A collection, or a part of a long string.
    Made {
        /// The RESP commands that rebuild it.
        commands: BytesMut,
        /// The number of commands.
        count: usize,
        /// Whether the commands continue the previous entry's value.
        is_more: bool,
    },
}

/// Why a line of JSON is not a valid record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("invalid Base64 in {0}: {1}")]
    Base64(&'static str, base64::DecodeError),
    #[error("expected either {0} or {0}_base64")]
    Field(&'static str),
}

impl JsonLine {
    /// Writes `record` as one line.
    pub(crate) fn write(mut to: impl Write, record: &Record<'_>) -> io::Result<()> {
        let encode = |bytes: &[u8]| match str::from_utf8(bytes) {
            Ok(text) => (Some(text.to_owned()), None),
            Err(_) => (None, Some(BASE64.encode(bytes))),
        };
        let (key, key_base64) = encode(record.key);
        let database = record.database;
        let expires_at = record.deadline;
        let mut line = Self { database, key, key_base64, expires_at, ..Self::default() };
        if record.has_commands() {
            let mut buffer = record.value.to_vec();
            let mut parser = Parser::new(Limits::NONE);
            parser.parse(&mut buffer).map_err(io::Error::other)?;
            let words = |index| parser.command(index, &buffer).from(0).map(Text::of).collect();
            line.commands = (0..parser.len()).map(words).collect();
            line.is_continuation = record.is_more;
        } else {
            (line.value, line.value_base64) = encode(record.value);
        }
        serde_json::to_writer(&mut to, &line)?;
        to.write_all(b"\n")
    }

    /// Parses one line.
    pub(crate) fn parse(line: &[u8]) -> Result<Entry, LineError> {
        let line: Self = serde_json::from_slice(line)?;
        let decode = |name: &'static str, text: Option<String>, base64: Option<String>| match (text, base64) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(base64)) => BASE64.decode(base64).map_err(|error| LineError::Base64(name, error)),
            _ => Err(LineError::Field(name)),
        };
        let key = decode("key", line.key, line.key_base64)?;
        let value = if line.commands.is_empty() {
            Contents::String(decode("value", line.value, line.value_base64)?)
        } else {
            let count = line.commands.len();
            let mut commands = BytesMut::new();
            for words in line.commands {
                let words = words.into_iter().map(Text::bytes).collect::<Result<Vec<_>, _>>()?;
                command(&mut commands, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
            Contents::Made { commands, count, is_more: line.is_continuation }
        };
        Ok(Entry { database: line.database.into(), key, value, deadline: line.expires_at })
    }
}

#[cfg(test)]
mod tests {
    use kvstore_engine::Kind;

    use super::*;

    const TEXT: Record<'static> = Record {
        kind: Kind::String,
        is_more: false,
        database: 0,
        revision: 9,
        deadline: Some(7),
        key: b"key",
        value: b"a \"value\"\n",
    };
    const BINARY: Record<'static> = Record {
        kind: Kind::String,
        is_more: false,
        database: 3,
        revision: 9,
        deadline: None,
        key: b"\xff",
        value: b"\0\xfe",
    };

    #[test]
    fn a_json_line_round_trips_any_bytes() {
        for (record, expected) in [
            (TEXT, r#"{"database":0,"key":"key","value":"a \"value\"\n","expires_at":7}"#),
            (BINARY, r#"{"database":3,"key_base64":"/w==","value_base64":"AP4="}"#),
        ] {
            let mut line = Vec::new();
            JsonLine::write(&mut line, &record).unwrap();
            assert_eq!(line, format!("{expected}\n").into_bytes());
            let Record { database, deadline, key, value, .. } = record;
            let value = Contents::String(value.to_vec());
            let entry = Entry { database: database.into(), key: key.to_vec(), value, deadline };
            assert_eq!(JsonLine::parse(&line).unwrap(), entry);
        }
        for (line, why) in [
            ("{}", "either key or key_base64"),
            (r#"{"key":"a"}"#, "either value or value_base64"),
            (r#"{"key":"a","value_base64":"?"}"#, "invalid Base64 in value"),
            (r#"{"key":"a","value":"b","ttl":1}"#, "unknown field `ttl`"),
        ] {
            let error = JsonLine::parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    #[test]
    fn a_json_line_round_trips_a_collection() {
        let made = b"*3\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n$1\r\n\xff\r\n";
        let record = Record { kind: Kind::List, is_more: true, key: b"k", value: made, ..TEXT };
        let mut line = Vec::new();
        JsonLine::write(&mut line, &record).unwrap();
        let expected = r#"{"database":0,"key":"k","commands":[["RPUSH","k",{"base64":"/w=="}]],"goes_on":true,"expires_at":7}"#;
        assert_eq!(line, format!("{expected}\n").into_bytes());
        let value = Contents::Made { commands: BytesMut::from(&made[..]), count: 1, is_more: true };
        assert_eq!(
            JsonLine::parse(&line).unwrap(),
            Entry { database: 0, key: b"k".into(), value, deadline: Some(7) }
        );
    }

    #[test]
    fn commands_select_a_database_when_it_changes() {
        let mut out = Vec::new();
        let mut commands = RespWriter::default();
        for record in [TEXT, BINARY, BINARY] {
            commands.write(&mut out, &record).unwrap();
        }
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\n\xff\r\n$2\r\n\0\xfe\r\n";
        let expected = [
            &b"*5\r\n$3\r\nSET\r\n$3\r\nkey\r\n$10\r\na \"value\"\n\r\n$4\r\nPXAT\r\n$1\r\n7\r\n"[..],
            b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n",
            set,
            set,
        ];
        assert_eq!(out, expected.concat());
    }
}
