//! Pre-encoded commands with placeholders for the key.

use bytes::{BufMut, BytesMut};

use super::target::{KEY_BYTES, key_name};
use crate::resp::Parser;

/// The templates for reads and writes.
#[derive(Debug)]
pub(super) struct Commands {
    pub(super) get: Template,
    pub(super) set: Template,
}

/// One or more encoded commands that are sent together.
#[derive(Debug)]
pub(super) struct Template {
    bytes: Vec<u8>,
    /// The offsets of the keys in `bytes`.
    key_offsets: Vec<usize>,
    pub(super) commands: u32,
}

impl Commands {
    /// `written`, if given, is sent instead of `SET`; see [`Template::parse`] for its syntax.
    pub(super) fn new(value_size: usize, written: Option<&str>) -> Result<Self, String> {
        let mut random = fastrand::Rng::with_seed(1);
        let value: Vec<u8> = (0..value_size).map(|_| random.alphanumeric() as u8).collect();
        let set = Template::parse(written.unwrap_or("SET {key} {value}"), &value)?;
        Ok(Self { get: Template::parse("GET {key}", &value)?, set })
    }
}

impl Template {
    /// Parses inline commands separated by ` ; `, with the placeholders `{key}` and `{value}`.
    fn parse(text: &str, value: &[u8]) -> Result<Self, String> {
        let mut template = Self { bytes: Vec::new(), key_offsets: Vec::new(), commands: 0 };
        for line in text.split(" ; ") {
            let mut buffer = format!("{line}\r\n").into_bytes();
            let mut parser = Parser::default();
            parser.parse(&mut buffer).map_err(|error| error.to_string())?;
            if parser.is_empty() {
                return Err(format!("'{text}' has an empty command"));
            }
            let args = parser.command(0, &buffer);
            template.commands += 1;
            template.bytes.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
            for arg in args.from(0) {
                let (arg, key_offsets) = substitute(arg, value);
                template.bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
                template.key_offsets.extend(key_offsets.iter().map(|at| template.bytes.len() + at));
                template.bytes.extend_from_slice(&arg);
                template.bytes.extend_from_slice(b"\r\n");
            }
        }
        Ok(template)
    }

    pub(super) fn append(&self, out: &mut BytesMut, key: u64) {
        let begin = out.len();
        out.put_slice(&self.bytes);
        for at in &self.key_offsets {
            out[begin + at..begin + at + KEY_BYTES].copy_from_slice(&key_name(key));
        }
    }
}

/// Replaces the placeholders in an argument, and returns the offsets of its keys.
fn substitute(argument: &[u8], value: &[u8]) -> (Vec<u8>, Vec<usize>) {
    let mut filled = Vec::new();
    let mut key_offsets = Vec::new();
    for piece in argument.split_inclusive(|byte| *byte == b'}') {
        if let Some(text) = piece.strip_suffix(b"{key}") {
            key_offsets.push(filled.len() + text.len());
            filled.extend([text, &key_name(0)].concat());
        } else if let Some(text) = piece.strip_suffix(b"{value}") {
            filled.extend([text, value].concat());
        } else {
            filled.extend(piece);
        }
    }
    (filled, key_offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_encoded_as_resp() {
        let mut out = BytesMut::new();
        let template = |text: &str| Template::parse(text, b"ab").unwrap();
        template("SET {key} {value}").append(&mut out, 42);
        template("GET {key}").append(&mut out, 123_456_789_012);
        assert_eq!(
            out,
            "*3\r\n$3\r\nSET\r\n$18\r\nbench:000000000042\r\n$2\r\nab\r\n\
             *2\r\n$3\r\nGET\r\n$18\r\nbench:123456789012\r\n"
        );
    }

    #[test]
    fn placeholders_are_replaced_within_arguments_too() {
        let mut out = BytesMut::new();
        Template::parse("{tag}:{key}:{value}:{{key}}!", b"ab").unwrap().append(&mut out, 7);
        assert_eq!(out, "*1\r\n$49\r\n{tag}:bench:000000000007:ab:{bench:000000000007}!\r\n");
    }
}
