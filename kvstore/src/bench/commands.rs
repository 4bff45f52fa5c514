//! The commands that make the load.

use bytes::{BufMut, BytesMut};

use super::target::{KEY_BYTES, key_name};
use crate::resp::Parser;

/// The commands that are sent, with keys whose numbers are still to be written.
#[derive(Debug)]
pub(super) struct Commands {
    pub(super) get: Template,
    pub(super) set: Template,
}

/// Commands that are sent in one piece.
#[derive(Debug)]
pub(super) struct Template {
    bytes: Vec<u8>,
    /// Where keys begin.
    keys_at: Vec<usize>,
    pub(super) commands: u32,
}

impl Commands {
    /// What is sent instead of `SET` may be said; see [`Template::read`].
    pub(super) fn new(value_size: usize, written: Option<&str>) -> Result<Self, String> {
        let mut random = fastrand::Rng::with_seed(1);
        let value: Vec<u8> = (0..value_size).map(|_| random.alphanumeric() as u8).collect();
        let set = Template::read(written.unwrap_or("SET {key} {value}"), &value)?;
        Ok(Self { get: Template::read("GET {key}", &value)?, set })
    }
}

impl Template {
    /// Commands as one types them, with ` ; ` between them; `{key}` and `{value}` stand for any key and the value.
    fn read(text: &str, value: &[u8]) -> Result<Self, String> {
        let mut template = Self { bytes: Vec::new(), keys_at: Vec::new(), commands: 0 };
        for line in text.split(" ; ") {
            let (mut buffer, mut parser) = (format!("{line}\r\n").into_bytes(), Parser::default());
            parser.parse(&mut buffer).map_err(|error| error.to_string())?;
            if parser.is_empty() {
                return Err(format!("'{text}' has an empty command"));
            }
            let args = parser.command(0, &buffer);
            template.commands += 1;
            template.bytes.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
            for arg in args.from(0) {
                let (arg, keys_at) = filled_in(arg, value);
                template.bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
                template.keys_at.extend(keys_at.iter().map(|at| template.bytes.len() + at));
                template.bytes.extend_from_slice(&arg);
                template.bytes.extend_from_slice(b"\r\n");
            }
        }
        Ok(template)
    }

    pub(super) fn append(&self, out: &mut BytesMut, key: u64) {
        let begin = out.len();
        out.put_slice(&self.bytes);
        for at in &self.keys_at {
            out[begin + at..begin + at + KEY_BYTES].copy_from_slice(&key_name(key));
        }
    }
}

/// An argument with its placeholders replaced, and where keys begin in it.
fn filled_in(argument: &[u8], value: &[u8]) -> (Vec<u8>, Vec<usize>) {
    let (mut filled, mut keys_at) = (Vec::new(), Vec::new());
    for piece in argument.split_inclusive(|byte| *byte == b'}') {
        if let Some(text) = piece.strip_suffix(b"{key}") {
            keys_at.push(filled.len() + text.len());
            filled.extend([text, &key_name(0)].concat());
        } else if let Some(text) = piece.strip_suffix(b"{value}") {
            filled.extend([text, value].concat());
        } else {
            filled.extend(piece);
        }
    }
    (filled, keys_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_what_redis_reads() {
        let mut out = BytesMut::new();
        let template = |text: &str| Template::read(text, b"ab").unwrap();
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
        Template::read("{tag}:{key}:{value}:{{key}}!", b"ab").unwrap().append(&mut out, 7);
        assert_eq!(out, "*1\r\n$49\r\n{tag}:bench:000000000007:ab:{bench:000000000007}!\r\n");
    }
}
