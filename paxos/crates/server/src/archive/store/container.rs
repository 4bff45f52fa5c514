//! The encoding that all objects share.
//!
//! ```text
//! header   "pxarchiv", format u8, is_encrypted u8, key id [8], salt [32], checksum u32
//! block    length u32, LZ4 block, checksum u32            repeated; the last one has no content
//! ```
//!
//! Numbers are little-endian. A checksum is the CRC-32C of the object's name and all preceding bytes except the
//! checksums. With a key, each LZ4 block is sealed with AES-256-GCM, with its number as the nonce, under a key that
//! HKDF-SHA256 derives from the random salt and the name. So blocks and objects cannot be dropped or exchanged.

use std::io::{self, Read, Write};

use crc32c::{crc32c, crc32c_append};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use ring::{
    aead::{Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce},
    rand::{SecureRandom as _, SystemRandom},
};

use super::keys::Key;
use crate::archive::error::{Error, Result};

pub(super) const MAGIC: &[u8; 8] = b"pxarchiv";
pub(super) const NOT_ENCRYPTED: &str = "is not encrypted; omit --archive-key-file, or use another URL";
const FORMAT: u8 = 1;
const BLOCK_BYTES: usize = 256 << 10;
const MAX_STORED_BYTES: usize = get_maximum_output_size(BLOCK_BYTES) + MAX_TAG_LEN;

fn nonce(block: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&block.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

pub(super) struct Encoder<W> {
    to: W,
    checksum: u32,
    key: Option<LessSafeKey>,
    blocks: u64,
    content: Vec<u8>,
    stored: Vec<u8>,
}

impl<W: Write> Encoder<W> {
    pub(super) fn new(mut to: W, name: &str, key: Option<&Key>) -> io::Result<Self> {
        let mut salt = [0; 32];
        if key.is_some() {
            SystemRandom::new()
                .fill(&mut salt)
                .map_err(|_| io::Error::other("no random numbers are available"))?;
        }
        let id = key.map_or_default(Key::id);
        let header = [&MAGIC[..], &[FORMAT, key.is_some().into()], &id, &salt].concat();
        let checksum = crc32c_append(crc32c(name.as_bytes()), &header);
        to.write_all(&header)?;
        to.write_all(&checksum.to_le_bytes())?;
        let key = key.map(|key| key.derive(&salt, name));
        Ok(Self { to, checksum, key, blocks: 0, content: Vec::new(), stored: Vec::new() })
    }

    fn write_block(&mut self) -> io::Result<()> {
        self.stored.resize(get_maximum_output_size(self.content.len()), 0);
        let compressed = compress_into(&self.content, &mut self.stored).map_err(io::Error::other)?;
        self.stored.truncate(compressed);
        if let Some(key) = &self.key {
            let sealed = key.seal_in_place_append_tag(nonce(self.blocks), Aad::empty(), &mut self.stored);
            sealed.map_err(|_| io::Error::other("encryption has failed"))?;
        }
        self.blocks += 1;
        self.content.clear();
        let length = (self.stored.len() as u32).to_le_bytes();
        self.checksum = crc32c_append(crc32c_append(self.checksum, &length), &self.stored);
        [&length[..], &self.stored, &self.checksum.to_le_bytes()]
            .iter()
            .try_for_each(|part| self.to.write_all(part))
    }

    pub(super) fn finish(mut self) -> io::Result<W> {
        if !self.content.is_empty() {
            self.write_block()?;
        }
        self.write_block().map(|()| self.to)
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.content.len() == BLOCK_BYTES {
            self.write_block()?;
        }
        self.content.write(&bytes[..bytes.len().min(BLOCK_BYTES - self.content.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns only verified bytes, and reports the end only after the last block.
pub(crate) struct Decoder<R> {
    from: R,
    url: String,
    read_bytes: u64,
    checksum: u32,
    key: Option<LessSafeKey>,
    blocks: u64,
    content: io::Cursor<Vec<u8>>,
    /// Set by the last block or the first error.
    outcome: Option<Result<()>>,
}

impl<R: Read> Decoder<R> {
    pub(super) fn new(from: R, url: String, name: &str, keys: &[Key]) -> Result<Self> {
        let checksum = crc32c(name.as_bytes());
        let content = io::Cursor::default();
        let mut this =
            Self { from, url, read_bytes: 0, checksum, key: None, blocks: 0, content, outcome: None };
        if this.array()? != *MAGIC {
            return Err(this.damaged("it is not part of an archive"));
        }
        let [format, is_encrypted] = this.array()?;
        let id = this.array()?;
        let salt = this.array::<32>()?;
        this.verify("its header is corrupt, or it was written under another name")?;
        if format != FORMAT {
            return Err(Error::Unrestorable(format!(
                "{} has format {format}; use a later release",
                this.url
            )));
        }
        this.key = keys.iter().find(|key| key.id() == id).map(|key| key.derive(&salt, name));
        let why = match (is_encrypted != 0, keys.is_empty()) {
            (true, true) => "is encrypted; pass its key with --archive-key-file",
            (true, false) if this.key.is_none() => {
                "is encrypted with another key; add it to --archive-key-file"
            }
            // Anyone who can write to the store could have made it.
            (false, false) => NOT_ENCRYPTED,
            _ => return Ok(this),
        };
        Err(Error::Key(this.url, why))
    }

    /// The stored bytes that have been consumed.
    pub(crate) const fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    fn damaged(&self, why: &str) -> Error {
        Error::Damaged(self.url.clone(), format!("{why} (near byte {})", self.read_bytes))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<()> {
        self.from.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("it is truncated"),
            _ => error.downcast().unwrap_or_else(|error| Error::Store(self.url.clone(), error.to_string())),
        })?;
        self.read_bytes += bytes.len() as u64;
        self.checksum = crc32c_append(self.checksum, bytes);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn verify(&mut self, why: &str) -> Result<()> {
        let expected = self.checksum;
        let stored = u32::from_le_bytes(self.array()?);
        self.checksum = expected;
        if stored == expected { Ok(()) } else { Err(self.damaged(why)) }
    }

    fn read_block(&mut self) -> Result<Vec<u8>> {
        let length = u32::from_le_bytes(self.array()?) as usize;
        if length > MAX_STORED_BYTES {
            return Err(self.damaged("a block has an invalid length"));
        }
        let mut stored = vec![0; length];
        self.fill(&mut stored)?;
        self.verify("a block has a wrong checksum")?;
        let compressed = match &self.key {
            Some(key) => key.open_in_place(nonce(self.blocks), Aad::empty(), &mut stored),
            None => Ok(&mut *stored),
        };
        let compressed = compressed.map_err(|_| self.damaged("a block fails authentication"))?;
        self.blocks += 1;
        let mut content = vec![0; BLOCK_BYTES];
        let length =
            decompress_into(compressed, &mut content).map_err(|error| self.damaged(&error.to_string()))?;
        content.truncate(length);
        Ok(content)
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.content.position() == self.content.get_ref().len() as u64 {
            if let Some(outcome) = &self.outcome {
                return Ok(outcome.clone().map(|()| 0)?);
            }
            match self.read_block() {
                Ok(content) if !content.is_empty() => self.content = io::Cursor::new(content),
                ended => self.outcome = Some(ended.map(drop)),
            }
        }
        self.content.read(buffer)
    }
}

/// Reads an unencrypted object to its end or its first error.
#[cfg(fuzzing)]
pub fn fuzz_container(name: &str, stored: &[u8]) {
    if let Ok(mut decoder) = Decoder::new(stored, name.into(), name, &[]) {
        let _ = io::copy(&mut decoder, &mut io::sink());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [Key; 2] = [Key([1; 32]), Key([2; 32])];

    fn encode(content: &[u8], keys: &[Key]) -> Vec<u8> {
        let mut encoder = Encoder::new(Vec::new(), "name", keys.first()).unwrap();
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn decode(stored: &[u8], name: &str, keys: &[Key]) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        let read = Decoder::new(stored, name.into(), name, keys)?.read_to_end(&mut content);
        read.map(|_| content).map_err(|error| error.downcast().unwrap())
    }

    #[test]
    fn content_of_any_length_is_compressed_and_read_back() {
        for length in [0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 1] {
            for keys in [&[][..], &KEYS] {
                let content: Vec<_> = (0..length).map(|at| (at % 251) as u8).collect();
                let stored = encode(&content, keys);
                assert!(stored.len() < 200 + length / 10);
                assert!(decode(&stored, "name", keys).unwrap() == content);
            }
        }
    }

    #[test]
    fn a_truncated_changed_or_renamed_object_is_damaged() {
        for keys in [&[][..], &KEYS] {
            let stored = encode(b"content", keys);
            assert!(decode(&stored, "other", keys).unwrap_err().is_loss());
            for at in 0..stored.len() {
                let mut changed = stored.clone();
                changed[at] ^= 1;
                assert!(decode(&changed, "name", keys).unwrap_err().is_loss(), "byte {at}");
                assert!(decode(&stored[..at], "name", keys).unwrap_err().is_loss(), "{at} bytes");
            }
        }
    }

    #[test]
    fn any_listed_key_decrypts_and_a_wrong_key_is_not_mistaken_for_damage() {
        let plain = encode(b"content", &[]);
        let sealed = encode(b"content", &KEYS[1..]);
        let is_legible = |stored: &[u8]| stored.windows(7).any(|window| window == b"content");
        assert!(is_legible(&plain) && !is_legible(&sealed));
        assert_ne!(sealed, encode(b"content", &KEYS[1..]), "each upload has its own key");
        assert_eq!(decode(&sealed, "name", &KEYS).unwrap(), b"content");
        for (stored, keys) in [(&sealed, &[][..]), (&sealed, &KEYS[..1]), (&plain, &KEYS)] {
            assert!(matches!(decode(stored, "name", keys), Err(Error::Key(..))));
        }
    }
}
