//! Non-cryptographic hashes, for comparing replicas and ordering keys. They are replicated behavior.

const ONE: u64 = 0x9e37_79b9_7f4a_7c15;

const OTHER: u64 = 0xd6e8_feb8_6659_fd93;

/// Spreads every bit of both words over all bits of the result.
fn fold(one: u64, other: u64) -> u64 {
    let product = u128::from(one) * u128::from(other);
    (product as u64) ^ (product >> 64) as u64
}

/// Spreads every bit of `value` over all bits of the result.
pub(crate) fn mix(value: u64) -> u64 {
    fold(value ^ ONE, OTHER)
}

/// Consumes 16 bytes per multiplication.
fn absorb(state: u64, bytes: &[u8]) -> u64 {
    let add = |state: u64, pair: &[u8; 16]| {
        let pair = u128::from_le_bytes(*pair);
        fold(state ^ pair as u64, OTHER ^ (pair >> 64) as u64)
    };
    let (pairs, rest) = bytes.as_chunks();
    let state = pairs.iter().fold(state ^ bytes.len() as u64, add);
    let mut last = [0; 16];
    last[..rest.len()].copy_from_slice(rest);
    add(state, &last)
}

/// The hash of a key, which determines its position in a scan.
pub(crate) fn key_hash(key: &[u8]) -> u64 {
    absorb(ONE, key)
}

/// The digest of a record, given the hash of its key.
pub(crate) fn record_digest(key_hash: u64, value: &[u8], revision: u64) -> u64 {
    absorb(key_hash ^ mix(revision), value)
}

/// The digest of one row of a table.
pub(crate) fn row_digest(key: &[u8], value: &[u8]) -> u64 {
    absorb(absorb(OTHER, key), value)
}

/// The unit in which [`blocks_digest`] hashes a long string.
pub(super) const BLOCK_BYTES: usize = 64;

/// The sum of the digests of the whole blocks in `bytes`, which start at `offset` in their string. A write
/// updates the sum from the blocks that it touches. Blocks of zeros add nothing, so padding takes no time.
pub(super) fn blocks_digest(offset: usize, bytes: &[u8]) -> u64 {
    let blocks = bytes.as_chunks::<BLOCK_BYTES>().0.iter().zip(offset / BLOCK_BYTES..);
    blocks
        .filter(|(block, _)| **block != [0; BLOCK_BYTES])
        .fold(0, |sum, (block, index)| sum.wrapping_add(absorb(mix(index as u64), block)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn records_that_differ_have_different_digests() {
        let digests: BTreeSet<u64> = [
            ("a", "b", 1),
            ("a", "b", 2),
            ("ab", "", 1),
            ("", "ab", 1),
            ("b", "a", 1),
            ("a", "b\0", 1),
            ("a", "12345678", 1),
            ("a", "12345678\0", 1),
            ("a", "1234567812345678", 1),
        ]
        .iter()
        .map(|(key, value, revision)| record_digest(key_hash(key.as_bytes()), value.as_bytes(), *revision))
        .collect();
        assert_eq!(digests.len(), 9);
    }
}
