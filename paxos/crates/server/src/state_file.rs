//! Reads and writes the small files of a data directory, each with a checksum.
//!
//! The last line is the CRC-32C of everything before it, highest bit first, with a space for 0 and a tab for 1.
//! Releases before 0.2.4 reject unknown fields, but ignore white space. A file that they wrote has no such line.

use std::{fs, io, path::Path};

use paxos::internal::directory;

/// With its line feed.
const CHECKSUM_BYTES: usize = 33;

/// The file for `text`, which must end with a line feed.
fn seal(text: &[u8]) -> Vec<u8> {
    let checksum = crc32c::crc32c(text);
    let bits = (0..32).rev().map(|bit| if checksum >> bit & 1 == 0 { b' ' } else { b'\t' });
    text.iter().copied().chain(bits).chain(*b"\n").collect()
}

/// `None` if the checksum does not match. A line that is itself damaged is left for the parser to reject.
fn unseal(file: &[u8]) -> Option<&[u8]> {
    match file.split_last_chunk::<CHECKSUM_BYTES>() {
        Some((text, [bits @ .., b'\n'])) if bits.iter().all(|bit| b" \t".contains(bit)) => {
            (seal(text) == file).then_some(text)
        }
        _ => Some(file),
    }
}

/// `None` if there is no such file. Damage is [`InvalidData`](io::ErrorKind::InvalidData).
pub(crate) fn read(path: &Path) -> io::Result<Option<String>> {
    read_with(path, unseal)
}

/// Like [`read`], for a file that has never lacked a checksum. An edit counts as damage.
pub(crate) fn read_sealed(path: &Path) -> io::Result<Option<String>> {
    read_with(path, |file| unseal(file).filter(|text| text.len() < file.len()))
}

fn read_with(path: &Path, unseal: fn(&[u8]) -> Option<&[u8]>) -> io::Result<Option<String>> {
    let file = match fs::read(path) {
        // A path that cannot be a directory is reported by the first write.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        file => file?,
    };
    let text = unseal(&file).and_then(|text| str::from_utf8(text).ok());
    Ok(Some(
        text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"))?.into(),
    ))
}

/// Replaces a file atomically and durably, unless it is up to date. Calls for one file must not overlap.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    let file = seal(format!("{text}\n").as_bytes());
    if fs::read(path).is_ok_and(|stored| stored == file) {
        Ok(())
    } else {
        directory::replace_file(path, &file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"{\"groups\": 3, \"peer\": \"db1.example:7101\"}\n";

    fn parse(text: &[u8]) -> Option<serde_json::Value> {
        serde_json::from_slice(text).ok()
    }

    #[test]
    fn files_with_and_without_a_checksum_are_the_same_json() {
        assert_eq!(parse(&seal(TEXT)).unwrap(), parse(TEXT).unwrap());
        assert_eq!([unseal(&seal(TEXT)), unseal(TEXT)], [Some(TEXT); 2]);
    }

    #[test]
    fn no_flipped_bit_changes_the_contents() {
        for bit in 0..8 * seal(TEXT).len() {
            let mut file = seal(TEXT);
            file[bit / 8] ^= 1 << (bit % 8);
            assert!([None, parse(TEXT)].contains(&unseal(&file).and_then(parse)), "bit {bit}");
        }
    }
}
