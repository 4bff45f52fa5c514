//! Passwords, and the text files that hold them.

use std::{
    fmt,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

/// The limit for a password with its line endings, which also ends the read of an endless input. A password
/// must fit into the buffer of a pipe, because a restart passes it on through one.
const MAX_BYTES: usize = 4096;

/// A password. Its `Debug` output is redacted.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

/// Why a password cannot be read. Each variant names the file or variable, and none quotes its contents.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file cannot be read.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// The file is not text.
    #[error("{0} is not valid UTF-8 or UTF-16 text")]
    Encoding(PathBuf),
    /// The first line is empty.
    #[error("{0} has no password in its first line")]
    Empty(PathBuf),
    /// A line after the first is not blank.
    #[error("{0} has several lines, so it is ambiguous which is the password; remove all others")]
    SeveralLines(PathBuf),
    /// The input is too long to be a password.
    #[error("{0} has more than {MAX_BYTES} bytes; it must hold only the password")]
    TooLong(PathBuf),
}

impl Secret {
    /// Reads a file or a pipe that holds one line of UTF-8 or UTF-16. A byte order mark, the line ending and
    /// trailing blank lines are not part of the password, but spaces in its line are.
    pub fn from_file(file: &Path) -> Result<Self, SecretError> {
        Self::read(file, File::open(file).map_err(|error| SecretError::Io(file.into(), error))?)
    }

    /// Like [`from_file`](Self::from_file), for any `input`. Errors call it `name`.
    pub(crate) fn read(name: &Path, input: impl Read) -> Result<Self, SecretError> {
        let mut bytes = Vec::new();
        let length = input.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
        if length.map_err(|error| SecretError::Io(name.into(), error))? > MAX_BYTES {
            return Err(SecretError::TooLong(name.into()));
        }
        let text = decode_text(&bytes).ok_or_else(|| SecretError::Encoding(name.into()))?;
        // A shell's `$(cat FILE)` leaves the CR of a CRLF.
        match text.split_once(['\r', '\n']).unwrap_or((&text, "")) {
            ("", _) => Err(SecretError::Empty(name.into())),
            (line, rest) if rest.trim().is_empty() => Ok(Self(line.into())),
            _ => Err(SecretError::SeveralLines(name.into())),
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "(a secret)" })
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and normalizes line endings.
pub fn decode_text(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], read: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().map(|pair| read(*pair)).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok()?,
    };
    Some(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_only_line_of_its_input() {
        let read = |input: &mut dyn Read| {
            Secret::read("input".as_ref(), input).map_or_else(|error| error.to_string(), |secret| secret.0)
        };
        let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff}sésame\r\n".encode_utf16().flat_map(unit).collect();
        let several = "input has several lines, so it is ambiguous which is the password; remove all others";
        let empty = "input has no password in its first line";
        for (bytes, expected) in [
            (Vec::from("sésame"), "sésame"),
            ("sésame\n".into(), "sésame"),
            ("sésame\r".into(), "sésame"),
            ("\u{feff}sésame\r\n".into(), "sésame"),
            ("sésame\n\r\n \t\n".into(), "sésame"),
            (utf16(u16::to_le_bytes), "sésame"),
            (utf16(u16::to_be_bytes), "sésame"),
            (" open sésame \n".into(), " open sésame "),
            ("x".repeat(MAX_BYTES).into(), &"x".repeat(MAX_BYTES)),
            ("sésame\n\n# a comment".into(), several),
            ("open\rsésame".into(), several),
            ("".into(), empty),
            ("\nsésame".into(), empty),
            (b"s\xe9same".into(), "input is not valid UTF-8 or UTF-16 text"),
        ] {
            assert_eq!(read(&mut &bytes[..]), expected, "{bytes:?}");
        }
        assert!(read(&mut io::repeat(b'x')).starts_with("input has more than 4096 bytes"));
    }
}
