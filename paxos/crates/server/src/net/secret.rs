//! Passwords, and the text files that hold them.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

/// A password. Its `Debug` output is redacted.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

/// Why a password file cannot be used.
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
}

impl Secret {
    /// Reads the first line of a UTF-8 or UTF-16 file.
    pub fn from_file(file: &Path) -> Result<Self, SecretError> {
        let bytes = std::fs::read(file).map_err(|error| SecretError::Io(file.into(), error))?;
        let text = decode_text(&bytes).ok_or_else(|| SecretError::Encoding(file.into()))?;
        let line = text.lines().next().filter(|line| !line.is_empty());
        line.map(|line| Self(line.to_owned())).ok_or_else(|| SecretError::Empty(file.into()))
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
    fn a_password_file_reads_the_same_in_every_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with_bom = "\u{feff}s\u{e9}same\r\n";
        let utf16 = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [Vec::from("s\u{e9}same"), with_bom.into(), utf16] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(Secret::from_file(file.path()).unwrap().0, "s\u{e9}same");
        }
    }
}
