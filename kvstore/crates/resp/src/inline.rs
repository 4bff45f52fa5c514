//! Inline commands, such as `SET a "b c"`.

use std::ops::Range;

/// Splits a line into arguments and passes the range of each to `found`. Quoted arguments are unescaped in
/// place. Returns `None` if a quote is unterminated or a closing quote is followed by anything but
/// whitespace.
pub(super) fn split_line(line: &mut [u8], mut found: impl FnMut(Range<usize>)) -> Option<()> {
    let mut read = 0;
    loop {
        while line.get(read).is_some_and(u8::is_ascii_whitespace) {
            read += 1;
        }
        if read >= line.len() {
            return Some(());
        }
        let start = read;
        // Unescaping never lengthens the text, so `written <= read`.
        let mut written = read;
        let mut quote = None;
        loop {
            let Some(&byte) = line.get(read) else {
                if quote.is_some() {
                    return None;
                }
                break;
            };
            read += 1;
            let kept = match (quote, byte) {
                (None, b'"' | b'\'') => {
                    quote = Some(byte);
                    continue;
                }
                (None, byte) if byte.is_ascii_whitespace() => break,
                (Some(open), byte) if byte == open => {
                    if line.get(read).is_some_and(|next| !next.is_ascii_whitespace()) {
                        return None;
                    }
                    quote = None;
                    continue;
                }
                (Some(b'"'), b'\\') => {
                    let (byte, used) = unescape(line.get(read..)?)?;
                    read += used;
                    byte
                }
                (Some(b'\''), b'\\') if line.get(read) == Some(&b'\'') => {
                    read += 1;
                    b'\''
                }
                (_, byte) => byte,
            };
            line[written] = kept;
            written += 1;
        }
        found(start..written);
    }
}

/// Decodes the escape sequence after a backslash in double quotes. Returns the byte and the number of bytes
/// consumed.
fn unescape(rest: &[u8]) -> Option<(u8, usize)> {
    let hex = |digit: &u8| char::from(*digit).to_digit(16);
    Some(match rest {
        [b'x', high, low, ..] if hex(high).is_some() && hex(low).is_some() => {
            ((hex(high)? * 16 + hex(low)?) as u8, 3)
        }
        [b'n', ..] => (b'\n', 1),
        [b'r', ..] => (b'\r', 1),
        [b't', ..] => (b'\t', 1),
        [b'b', ..] => (8, 1),
        [b'a', ..] => (7, 1),
        [other, ..] => (*other, 1),
        [] => return None,
    })
}
