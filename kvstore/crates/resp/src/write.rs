//! Reply encoding. Replies are written as RESP3, and [`downgrade`] translates them for RESP2 connections.
//!
//! Four intermediate forms are not valid RESP3, and are translated for RESP3 connections too: [`pairs`],
//! [`lists`], [`gaps`] and [`null_array`].

use bytes::{BufMut, BytesMut};

pub use super::value::{GAPS, LISTS, PAIRS};
use super::{number, value::first_bytes};

/// The `+OK` reply.
pub const OK: &[u8] = b"+OK\r\n";
/// The RESP3 null.
pub const NULL: &[u8] = b"_\r\n";

/// Whether an encoded reply is an error.
#[inline]
pub fn is_error(reply: &[u8]) -> bool {
    reply.first() == Some(&b'-')
}

/// Whether encoded output starts with a push message.
#[inline]
pub fn is_push(output: &[u8]) -> bool {
    output.first() == Some(&b'>')
}

/// Appends a simple string. `text` must not contain line breaks.
pub fn simple(out: &mut BytesMut, text: &str) {
    out.put_u8(b'+');
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends an error. `text` starts with an error code such as `ERR`. Line breaks are replaced with spaces.
pub fn error(out: &mut BytesMut, text: &str) {
    out.put_u8(b'-');
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}

/// Appends an integer.
pub fn integer(out: &mut BytesMut, value: i64) {
    header(out, b':', value);
}

/// Appends an unsigned count as an integer, saturating at `i64::MAX`.
pub fn count(out: &mut BytesMut, value: u64) {
    integer(out, i64::try_from(value).unwrap_or(i64::MAX));
}

/// Appends a bulk string.
pub fn bulk(out: &mut BytesMut, bytes: &[u8]) {
    out.reserve(bytes.len() + 24);
    header(out, b'$', bytes.len() as i64);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// Appends a bulk string that consists of `pieces`, whose lengths must add up to `len`.
pub fn bulk_of_pieces<'a>(out: &mut BytesMut, len: usize, pieces: impl IntoIterator<Item = &'a [u8]>) {
    out.reserve(len + 24);
    header(out, b'$', len as i64);
    pieces.into_iter().for_each(|piece| out.put_slice(piece));
    out.put_slice(b"\r\n");
}

/// Appends a command as an array of bulk strings.
pub fn command(out: &mut BytesMut, args: &[&[u8]]) {
    array(out, args.len());
    args.iter().for_each(|arg| bulk(out, arg));
}

/// Appends [`NULL`].
pub fn null(out: &mut BytesMut) {
    out.put_slice(NULL);
}

/// The RESP2 null array. RESP3 has only one kind of null.
const NULL_ARRAY: &[u8] = b"*-1\r\n";

/// Appends a null array, which RESP3 clients receive as a plain null.
pub fn null_array(out: &mut BytesMut) {
    out.put_slice(NULL_ARRAY);
}

/// Appends the header of a map from strings to arrays; `len` pairs must follow. In RESP2, each pair becomes a
/// two-element array, and every null inside it becomes a null array.
pub fn lists(out: &mut BytesMut, len: usize) {
    header(out, LISTS, len as i64);
}

/// Appends the header of an array whose elements may include a [`null_array`]; `len` values must follow.
pub fn gaps(out: &mut BytesMut, len: usize) {
    header(out, GAPS, len as i64);
}

/// Appends an array header; `len` values must follow.
pub fn array(out: &mut BytesMut, len: usize) {
    header(out, b'*', len as i64);
}

/// Appends the header of an out-of-band push message; `len` values must follow.
pub fn push(out: &mut BytesMut, len: usize) {
    header(out, b'>', len as i64);
}

/// Appends a map header; `len` key-value pairs must follow.
pub fn map(out: &mut BytesMut, len: usize) {
    header(out, b'%', len as i64);
}

/// Appends a set header; `len` values must follow.
pub fn set(out: &mut BytesMut, len: usize) {
    header(out, b'~', len as i64);
}

/// Appends the header of an array of pairs; `2 * len` strings or numbers must follow. RESP3 clients receive
/// one nested array per pair, and RESP2 clients a flat array.
pub fn pairs(out: &mut BytesMut, len: usize) {
    header(out, PAIRS, len as i64);
}

/// Appends a double.
pub fn double(out: &mut BytesMut, value: f64) {
    double_as(out, &number::decimal(value));
}

/// Appends a double that is already formatted as `digits`.
pub fn double_as(out: &mut BytesMut, digits: &str) {
    out.put_u8(b',');
    out.put_slice(digits.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends the reply `from` as RESP3. Only [`pairs`], [`lists`], [`gaps`] and [`null_array`] need
/// translating.
pub fn version_3(out: &mut BytesMut, from: &[u8]) {
    match from {
        NULL_ARRAY => return null(out),
        [LISTS, rest @ ..] => {
            out.put_u8(b'%');
            return out.put_slice(rest);
        }
        _ => {}
    }
    let is_translated = matches!(from.first(), Some(&(PAIRS | GAPS)));
    let Some(end) = from.windows(2).position(|pair| pair == b"\r\n").filter(|_| is_translated) else {
        return out.put_slice(from);
    };
    let (line, mut values) = from.split_at(end + 2);
    out.put_u8(b'*');
    out.put_slice(&line[1..]);
    let mut is_first_of_pair = from.first() == Some(&PAIRS);
    while !values.is_empty() {
        let (value, rest) = values.split_at(first_bytes(values).unwrap_or(values.len()));
        if is_first_of_pair {
            array(out, 2);
        }
        out.put_slice(if value == NULL_ARRAY { NULL } else { value });
        is_first_of_pair = from.first() == Some(&PAIRS) && !is_first_of_pair;
        values = rest;
    }
}

fn header(out: &mut BytesMut, kind: u8, value: i64) {
    out.put_u8(kind);
    number::digits(value, |text| out.put_slice(text));
    out.put_slice(b"\r\n");
}

/// Translates one or more RESP3 replies to RESP2 and appends them to `out`. Nulls become null bulk strings;
/// maps, sets and pushes become arrays; booleans become integers; and doubles become bulk strings.
///
/// `from` must be well-formed output of this crate. Anything else is copied unchanged.
pub fn downgrade(out: &mut BytesMut, from: &[u8]) {
    translate(out, from, b"$-1\r\n");
}

fn translate(out: &mut BytesMut, from: &[u8], null: &[u8]) {
    // Fast path for the most common replies.
    match from.first() {
        Some(b'+' | b'-' | b':') => return out.put_slice(from),
        Some(b'_') if from.len() == 3 => return out.put_slice(null),
        _ => {}
    }
    let mut rest = from;
    while let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") {
        let (line, after) = rest.split_at(end + 2);
        rest = after;
        let text = &line[1..end.max(1)];
        match line[0] {
            b'_' => out.put_slice(null),
            b'%' | PAIRS => {
                let pairs = number::integer(text).unwrap_or(0);
                header(out, b'*', pairs.saturating_mul(2));
            }
            LISTS => {
                let pairs = number::integer(text).unwrap_or(0);
                header(out, b'*', pairs);
                for _ in 0..pairs {
                    array(out, 2);
                    for _ in 0..2 {
                        let (value, after) = rest.split_at(first_bytes(rest).unwrap_or(rest.len()));
                        translate(out, value, NULL_ARRAY);
                        rest = after;
                    }
                }
            }
            b'~' | b'>' | GAPS => {
                out.put_u8(b'*');
                out.put_slice(&line[1..]);
            }
            b'#' => integer(out, i64::from(text == b"t")),
            b',' | b'(' => bulk(out, text),
            b'=' => {
                let bytes = number::integer(text).and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(0);
                // The payload starts with its format, such as `txt:`.
                bulk(out, rest.get(4..bytes).unwrap_or_default());
                rest = rest.get(bytes.saturating_add(2)..).unwrap_or_default();
            }
            b'$' => {
                let bytes = number::integer(text).and_then(|bytes| usize::try_from(bytes).ok());
                let (value, after) = rest.split_at(bytes.map_or(0, |bytes| bytes + 2).min(rest.len()));
                out.put_slice(line);
                out.put_slice(value);
                rest = after;
            }
            _ => out.put_slice(line),
        }
    }
    out.put_slice(rest);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn big_numbers_and_verbatim_strings_are_bulk_strings_in_resp2() {
        let mut out = BytesMut::new();
        downgrade(&mut out, b"*3\r\n(12\r\n=7\r\ntxt:_\r\n\r\n_\r\n");
        assert_eq!(out, "*3\r\n$2\r\n12\r\n$3\r\n_\r\n\r\n$-1\r\n");
    }

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn scalar_replies_are_encoded_as_resp() {
        assert_eq!(written(|out| simple(out, "PONG")), "+PONG\r\n");
        assert_eq!(written(|out| error(out, "ERR a\r\nb")), "-ERR a  b\r\n");
        assert_eq!(written(|out| integer(out, i64::MIN)), ":-9223372036854775808\r\n");
        assert_eq!(written(|out| count(out, u64::MAX)), ":9223372036854775807\r\n");
        assert_eq!(written(|out| bulk(out, b"a\r\nb")), "$4\r\na\r\nb\r\n");
        assert_eq!(written(|out| bulk(out, b"")), "$0\r\n\r\n");
    }

    #[test]
    fn pairs_are_nested_in_resp3_and_flat_in_resp2() {
        let pairs = written(|out| {
            pairs(out, 2);
            [&b"a"[..], b"1\r\n"].iter().for_each(|text| bulk(out, text));
            bulk(out, b"b");
            out.put_slice(b",1.5\r\n");
        });
        let three = "*2\r\n*2\r\n$1\r\na\r\n$3\r\n1\r\n\r\n*2\r\n$1\r\nb\r\n,1.5\r\n";
        assert_eq!(written(|out| version_3(out, pairs.as_bytes())), three);
        let two = "*4\r\n$1\r\na\r\n$3\r\n1\r\n\r\n$1\r\nb\r\n$3\r\n1.5\r\n";
        assert_eq!(written(|out| downgrade(out, pairs.as_bytes())), two);
        assert_eq!(written(|out| version_3(out, b"&0\r\n")), "*0\r\n");
    }

    #[test]
    fn lists_and_null_arrays_are_translated_for_both_versions() {
        let reply = written(|out| {
            lists(out, 2);
            for key in [b"<1", b"b\n"] {
                bulk(out, key);
                array(out, 1);
                null(out);
            }
        });
        let three = "%2\r\n$2\r\n<1\r\n*1\r\n_\r\n$2\r\nb\n\r\n*1\r\n_\r\n";
        assert_eq!(written(|out| version_3(out, reply.as_bytes())), three);
        let two = "*2\r\n*2\r\n$2\r\n<1\r\n*1\r\n*-1\r\n*2\r\n$2\r\nb\n\r\n*1\r\n*-1\r\n";
        assert_eq!(written(|out| downgrade(out, reply.as_bytes())), two);
        assert_eq!(written(|out| version_3(out, NULL_ARRAY)), "_\r\n");
        assert_eq!(written(|out| downgrade(out, NULL_ARRAY)), "*-1\r\n");
    }

    #[test]
    fn a_nested_null_array_is_translated_for_both_versions() {
        let reply = written(|out| {
            gaps(out, 3);
            null_array(out);
            null(out);
            bulk(out, b"*-1\r\n");
        });
        assert_eq!(written(|out| version_3(out, reply.as_bytes())), "*3\r\n_\r\n_\r\n$5\r\n*-1\r\n\r\n");
        assert_eq!(written(|out| downgrade(out, reply.as_bytes())), "*3\r\n*-1\r\n$-1\r\n$5\r\n*-1\r\n\r\n");
    }

    #[test]
    fn resp3_types_are_downgraded_to_resp2() {
        for (three, two) in [
            ("+OK\r\n", "+OK\r\n"),
            (":7\r\n", ":7\r\n"),
            ("_\r\n", "$-1\r\n"),
            ("$3\r\n_\r\n\r\n", "$3\r\n_\r\n\r\n"),
            ("*3\r\n$1\r\na\r\n_\r\n:1\r\n", "*3\r\n$1\r\na\r\n$-1\r\n:1\r\n"),
            ("%1\r\n+a\r\n%1\r\n+b\r\n_\r\n", "*2\r\n+a\r\n*2\r\n+b\r\n$-1\r\n"),
            ("~1\r\n#t\r\n", "*1\r\n:1\r\n"),
            (",1.5\r\n", "$3\r\n1.5\r\n"),
        ] {
            assert_eq!(written(|out| downgrade(out, three.as_bytes())), two, "{three:?}");
        }
    }
}
