//! What is stored in an engine.
//!
//! ```text
//! table's name, 0, key       =>  hash u64, the value in CBOR, checksum
//! 0, "header"                =>  format u8, applied u64, digest u64, [provenance], checksum
//! 0, "reply", slot u64, id   =>  a reply to a command with an idempotency key, checksum
//! ```
//!
//! Numbers are big-endian. The checksum is the CRC-32C of the key and the rest, because not every engine has its own. The digest
//! is the sum of all hashes.

use std::ops::Range;

use bytes::Bytes;
use paxos::{Provenance, Slot};

use super::{
    fault::{Fault, Kind},
    key::Key,
};

pub(super) const HEADER: &[u8] = b"\0header";
const REPLY: &[u8] = b"\0reply";
const FORMAT: u8 = 1;

/// The keys of all tables. No text begins with 0xFF.
pub(super) fn all_tables() -> Range<Vec<u8>> {
    vec![1]..vec![0xff]
}

pub(super) fn reply_key(slot: Slot, id: impl ToString) -> Vec<u8> {
    [REPLY, &slot.0.to_be_bytes(), id.to_string().as_bytes()].concat()
}

pub(super) fn seal(key: &[u8], mut body: Vec<u8>) -> Bytes {
    body.reserve_exact(size_of::<u32>());
    checksum(key, &body).encode(&mut body);
    body.into()
}

pub(super) fn unseal<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], Fault> {
    let intact =
        stored.split_last_chunk().filter(|(body, stored)| checksum(key, body).to_be_bytes() == **stored);
    intact.map(|(body, _)| body).ok_or_else(mismatch)
}

/// The hash and the CBOR of a value.
pub(super) fn parse<'a>(key: &[u8], stored: &'a [u8]) -> Result<(u64, &'a [u8]), Fault> {
    let mut body = unseal(key, stored)?;
    Ok((u64::decode(&mut body).ok_or_else(mismatch)?, body))
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), body)
}

fn mismatch() -> Fault {
    Kind::Damage.because("a stored value is missing or does not match its checksum")
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    pub(super) applied: Slot,
    pub(super) digest: u64,
    pub(super) provenance: Option<Provenance>,
}

impl Header {
    pub(super) fn encode(self) -> Bytes {
        let mut body = Vec::new();
        (FORMAT, self.applied.0, self.digest).encode(&mut body);
        body.extend(self.provenance.into_iter().flat_map(Provenance::to_bytes));
        seal(HEADER, body)
    }

    pub(super) fn decode(stored: &[u8]) -> Result<Self, Fault> {
        let mut body = unseal(HEADER, stored)?;
        let Some((FORMAT, applied, digest)) = Key::decode(&mut body) else {
            return Err(
                Kind::Undecodable.because("a later release has written this state; upgrade the program")
            );
        };
        Ok(Self { applied: Slot(applied), digest, provenance: Provenance::from_bytes(body) })
    }
}
