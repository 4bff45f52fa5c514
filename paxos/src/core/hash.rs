//! The running hash of a replica's applied entries. Replicas that applied the same entries in the same order
//! have equal hashes; otherwise the hashes collide with probability 2^-64. The hash detects accidental
//! corruption from disk, memory or software faults. It is not cryptographic.
//!
//! Ballots are excluded because they differ between replicas. Arithmetic is modulo 2^64, and words are
//! little-endian:
//!
//! ```text
//! mix(h, w)       = x ^ (x >> 32) where x = (h ^ w) * 0x9e3779b97f4a7c15
//! begin(group)    = mix(0x5061786f73486173, group)
//! extend(h, slot, kind, payload, commands):
//!   h             = mix(mix(mix(h, slot), kind << 56 | commands), length of the payload)
//!   lane[i]       = mix(h, i), for i = 0 to 3
//!   for each 32-byte block of the payload, the last one zero-padded:
//!     lane[i]     = mix(lane[i], word i of the block)
//!   h             = mix(mix(mix(lane[0], lane[1]), lane[2]), lane[3]), or 1 if that is 0
//! ```
//!
//! `commands` is the number of commands left after duplicates are removed, on which replicas must also agree.
//! Zero is reserved for an unknown hash.
//!
//! Frame and record checksums cannot be reused, because they cover more than the payload and the core never
//! sees them. `mix` is a bijection in each argument, so a change confined to one word of a payload always
//! changes the hash. The only exception is that results of 0 and 1 collide, because 0 is replaced by 1. The
//! four lanes allow instruction-level parallelism.

use crate::types::{Entry, GroupId, Slot};

const SEED: u64 = 0x5061_786f_7348_6173;
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
const LANES: usize = 4;
const WORD_BYTES: usize = 8;
const BLOCK_BYTES: usize = LANES * WORD_BYTES;

const fn mix(hash: u64, word: u64) -> u64 {
    let mixed = (hash ^ word).wrapping_mul(FACTOR);
    mixed ^ (mixed >> 32)
}

/// The hash before the first slot.
pub(super) const fn begin(group: GroupId) -> u64 {
    mix(SEED, group.0 as u64)
}

/// Extends the hash `before` with the entry at `slot`, of which `commands` commands were applied.
pub(super) fn extend(before: u64, slot: Slot, entry: &Entry, commands: usize) -> u64 {
    let kind = u64::from(entry.kind as u8) << 56;
    let hash = mix(mix(before, slot.0), kind | commands as u64);
    let hash = mix(hash, entry.payload.len() as u64);
    let mut lanes = [mix(hash, 0), mix(hash, 1), mix(hash, 2), mix(hash, 3)];
    let (blocks, rest) = entry.payload.as_chunks::<BLOCK_BYTES>();
    for block in blocks {
        absorb(&mut lanes, block);
    }
    if !rest.is_empty() {
        let mut block = [0; BLOCK_BYTES];
        block[..rest.len()].copy_from_slice(rest);
        absorb(&mut lanes, &block);
    }
    let [first, others @ ..] = lanes;
    others.into_iter().fold(first, mix).max(1)
}

fn absorb(lanes: &mut [u64; LANES], block: &[u8; BLOCK_BYTES]) {
    let (words, _) = block.as_chunks::<WORD_BYTES>();
    for (lane, word) in lanes.iter_mut().zip(words) {
        *lane = mix(*lane, u64::from_le_bytes(*word));
    }
}

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, vec, vec::Vec};

    use super::*;
    use crate::types::EntryKind;

    fn entry(payload: Vec<u8>) -> Entry {
        Entry { kind: EntryKind::Commands, payload: payload.into() }
    }

    #[test]
    fn the_hash_is_stable_across_releases() {
        let payload: Vec<u8> = (0..100).collect();
        let first = extend(begin(GroupId(7)), Slot(1), &entry(payload), 3);
        let second = extend(first, Slot(2), &Entry::NOOP, 0);
        assert_eq!(begin(GroupId(7)), 0xf607_5914_cdab_7790);
        assert_eq!(first, 0x3a52_0915_9765_3dd9);
        assert_eq!(second, 0xbd77_5dc5_4d74_22aa);
    }

    #[test]
    fn every_payload_bit_and_every_other_input_affects_the_hash() {
        let group = GroupId(1);
        let slot = Slot(9);
        let payload = vec![0; 75];
        let mut seen = BTreeSet::new();
        let mut is_new = |hash| seen.insert(hash);
        assert!(is_new(extend(begin(group), slot, &entry(payload.clone()), 1)));
        for bit in 0..8 * payload.len() {
            let mut altered = payload.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            assert!(is_new(extend(begin(group), slot, &entry(altered), 1)), "bit {bit}");
        }
        for length in 0..75 {
            assert!(is_new(extend(begin(group), slot, &entry(vec![0; length]), 1)));
        }
        let noop = Entry { kind: EntryKind::Noop, ..entry(payload.clone()) };
        assert!(is_new(extend(begin(group), slot, &noop, 1)));
        assert!(is_new(extend(begin(group), slot, &entry(payload.clone()), 2)));
        assert!(is_new(extend(begin(group), Slot(10), &entry(payload.clone()), 1)));
        assert!(is_new(extend(begin(GroupId(2)), slot, &entry(payload), 1)));
    }

    #[test]
    fn the_order_of_the_entries_affects_the_hash() {
        let after = |payloads: [u8; 2]| {
            let add = |hash, (slot, byte)| extend(hash, Slot(slot), &entry(vec![byte]), 1);
            (1..).zip(payloads).fold(begin(GroupId(1)), add)
        };
        assert_ne!(after([1, 2]), after([2, 1]));
    }
}
