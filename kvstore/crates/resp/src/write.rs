//! Replies. Everything in this crate writes version 3 of the protocol; a connection that speaks version 2 gets it
//! translated by [`downgrade`].
//!
//! Four forms are in neither version, and translated for both: [`pairs`], [`lists`], [`gaps`] and [`null_array`].

use bytes::{BufMut, BytesMut};

pub use super::value::{GAPS, LISTS, PAIRS};
use super::{number, value::first_bytes};

/// `+OK`.
pub const OK: &[u8] = b"+OK\r\n";
/// "There is none."
pub const NULL: &[u8] = b"_\r\n";

/// A one-line text without line breaks.
pub fn simple(out: &mut BytesMut, text: &str) {
    out.put_u8(b'+');
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

/// An error: its code (`ERR`, ...) and text. Line breaks become blanks.
pub fn error(out: &mut BytesMut, text: &str) {
    out.put_u8(b'-');
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}

/// An integer.
pub fn integer(out: &mut BytesMut, value: i64) {
    header(out, b':', value);
}

/// An integer from a count.
pub fn count(out: &mut BytesMut, value: u64) {
    integer(out, i64::try_from(value).unwrap_or(i64::MAX));
}

/// A string of any bytes.
pub fn bulk(out: &mut BytesMut, bytes: &[u8]) {
    out.reserve(bytes.len() + 24);
    header(out, b'$', bytes.len() as i64);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// A command, in the form that servers read.
pub fn command(out: &mut BytesMut, args: &[&[u8]]) {
    array(out, args.len());
    args.iter().for_each(|arg| bulk(out, arg));
}

/// Appends [`NULL`].
pub fn null(out: &mut BytesMut) {
    out.put_slice(NULL);
}

/// What version 2 has in the place of an array that is missing; to version 3 all nulls are alike.
const NULL_ARRAY: &[u8] = b"*-1\r\n";

/// "There is no such array."
pub fn null_array(out: &mut BytesMut) {
    out.put_slice(NULL_ARRAY);
}

/// The header of a map from strings to arrays; `len` pairs of them follow. Version 2 has an array for each pair, and every null
/// in it is that of an array.
pub fn lists(out: &mut BytesMut, len: usize) {
    header(out, LISTS, len as i64);
}

/// The header of an array in which some values may be a [`null_array`]; `len` of them follow.
pub fn gaps(out: &mut BytesMut, len: usize) {
    header(out, GAPS, len as i64);
}

/// The header of an array; `len` values follow.
pub fn array(out: &mut BytesMut, len: usize) {
    header(out, b'*', len as i64);
}

/// The header of a push, which is no reply; `len` values follow.
pub fn push(out: &mut BytesMut, len: usize) {
    header(out, b'>', len as i64);
}

/// The header of a map; `len` pairs of values follow.
pub fn map(out: &mut BytesMut, len: usize) {
    header(out, b'%', len as i64);
}

/// The header of a set; `len` values follow.
pub fn set(out: &mut BytesMut, len: usize) {
    header(out, b'~', len as i64);
}

/// The header of an array of pairs; `len` times two values follow, each a string or a number. Version 3 has an array for each
/// pair, version 2 one for all values.
pub fn pairs(out: &mut BytesMut, len: usize) {
    header(out, PAIRS, len as i64);
}

/// A floating-point number.
pub fn double(out: &mut BytesMut, value: f64) {
    double_as(out, &number::decimal(value));
}

/// A floating-point number in these digits.
pub fn double_as(out: &mut BytesMut, digits: &str) {
    out.put_u8(b',');
    out.put_slice(digits.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends a reply in version 3, which it is in but for [`pairs`], [`lists`], [`gaps`] and [`null_array`].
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

/// Appends the version 3 reply (or replies) `from` to `out` in version 2: a null becomes the null string, maps, sets
/// and pushes become arrays, booleans integers, doubles and verbatim texts strings.
///
/// `from` is written by this crate and well-formed; anything else is copied as it is.
pub fn downgrade(out: &mut BytesMut, from: &[u8]) {
    translate(out, from, b"$-1\r\n");
}

fn translate(out: &mut BytesMut, from: &[u8], null: &[u8]) {
    // The common replies are the same in both versions.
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
            b',' => bulk(out, text),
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

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn replies_have_the_protocols_form() {
        assert_eq!(written(|out| simple(out, "PONG")), "+PONG\r\n");
        assert_eq!(written(|out| error(out, "ERR a\r\nb")), "-ERR a  b\r\n");
        assert_eq!(written(|out| integer(out, i64::MIN)), ":-9223372036854775808\r\n");
        assert_eq!(written(|out| count(out, u64::MAX)), ":9223372036854775807\r\n");
        assert_eq!(written(|out| bulk(out, b"a\r\nb")), "$4\r\na\r\nb\r\n");
        assert_eq!(written(|out| bulk(out, b"")), "$0\r\n\r\n");
    }

    #[test]
    fn pairs_are_arrays_in_version_3_only() {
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
    fn lists_and_missing_arrays_have_a_form_in_each_version() {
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
    fn a_missing_array_among_others_has_a_form_in_each_version() {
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
    fn version_2_gets_what_it_understands() {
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
