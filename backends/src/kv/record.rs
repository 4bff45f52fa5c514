//! What is stored in an engine.
//!
//! ```text
//! table's name, 0, key       =>  hash u64, the value in CBOR, checksum
//! 0, "header"                =>  format u8, applied u64, digest u64, [provenance], checksum
//! 0, "sums"                  =>  applied u64, digest u64, three `RowDigests` u64, checksum
//! 0, "reply", slot u64, id   =>  a reply to a command with an idempotency key, checksum
//! ```
//!
//! Numbers are big-endian. The checksum is the CRC-32C of the key and the rest, because not every engine has its own. The digest
//! is the sum of all hashes, which release 0.2.5 compares. That release ignores the sums, so they hold only if they repeat the header.

use std::ops::Range;

use bytes::Bytes;
use paxos::{
    Provenance, Slot,
    internal::{digests::RowDigests, stored},
};
use xxhash_rust::xxh64::xxh64;

use super::{
    fault::{Fault, Kind},
    key::Key,
};

pub(super) const HEADER: &[u8] = b"\0header";
pub(super) const SUMS: &[u8] = b"\0sums";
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

pub(super) fn of_row(key: &[u8], hash: u64, cbor: &[u8]) -> Bytes {
    let mut body = Vec::with_capacity(size_of::<u64>() + cbor.len() + size_of::<u32>());
    hash.encode(&mut body);
    body.extend_from_slice(cbor);
    seal(key, body)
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

/// Sums over rows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sums {
    /// Of the stored hashes.
    pub(super) digest: u64,
    /// `None` until they have been computed for a state of release 0.2.5.
    pub(super) rows: Option<RowDigests>,
}

impl Default for Sums {
    fn default() -> Self {
        Self { digest: 0, rows: Some(RowDigests::default()) }
    }
}

impl Sums {
    /// `hash` and `cbor` are those of [`parse`].
    pub(super) fn add(&mut self, key: &[u8], (hash, cbor): (u64, &[u8])) {
        self.change(key, hash, cbor, u64::wrapping_add);
    }

    pub(super) fn remove(&mut self, key: &[u8], (hash, cbor): (u64, &[u8])) {
        self.change(key, hash, cbor, u64::wrapping_sub);
    }

    fn change(&mut self, key: &[u8], hash: u64, cbor: &[u8], combine: fn(u64, u64) -> u64) {
        self.digest = combine(self.digest, hash);
        let Some(rows) = &mut self.rows else { return };
        let hashes = stored::hashes(cbor);
        rows.values = combine(rows.values, row_hash(key, hashes.unordered));
        if hash == row_hash(key, hashes.ordered) {
            rows.ordered_keys = combine(rows.ordered_keys, row_hash(key, 0));
            rows.ordered_values = combine(rows.ordered_values, hash);
        }
    }
}

pub(super) fn row_hash(key: &[u8], value_hash: u64) -> u64 {
    xxh64(key, value_hash)
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    pub(super) applied: Slot,
    pub(super) sums: Sums,
    pub(super) provenance: Option<Provenance>,
}

impl Header {
    /// Its records.
    pub(super) fn encode(self) -> [(Bytes, Option<Bytes>); 2] {
        let mut body = Vec::new();
        (FORMAT, self.applied.0, self.sums.digest).encode(&mut body);
        body.extend(self.provenance.into_iter().flat_map(Provenance::to_bytes));
        let sums = self.sums.rows.map(|rows| {
            let mut body = Vec::new();
            (self.applied.0, self.sums.digest, (rows.values, rows.ordered_keys, rows.ordered_values))
                .encode(&mut body);
            seal(SUMS, body)
        });
        [(HEADER.into(), Some(seal(HEADER, body))), (SUMS.into(), sums)]
    }

    pub(super) fn decode(stored: &[u8], sums: Option<&[u8]>) -> Result<Self, Fault> {
        let mut body = unseal(HEADER, stored)?;
        let Some((FORMAT, applied, digest)) = Key::decode(&mut body) else {
            return Err(
                Kind::Undecodable.because("a later release has written this state; upgrade the program")
            );
        };
        let rows = sums.map(|sums| unseal(SUMS, sums)).transpose()?.and_then(|mut sums| {
            let (header, values, ordered_keys, ordered_values): ((u64, u64), _, _, _) =
                Key::decode(&mut sums)?;
            (header == (applied, digest)).then_some(RowDigests { values, ordered_keys, ordered_values })
        });
        Ok(Self {
            applied: Slot(applied),
            sums: Sums { digest, rows },
            provenance: Provenance::from_bytes(body),
        })
    }
}
