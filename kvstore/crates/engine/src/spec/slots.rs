//! Redis Cluster's hash slots, and their assignment to groups in contiguous ranges.
//!
//! Every command hashes its key several times. The table-driven CRC16 here processes four bytes per step, and is
//! faster than the `crc` crate for most keys shorter than 48 bytes (23 ns against 41 ns at 14 bytes).

use std::ops::Range;

/// The number of hash slots.
pub const HASH_SLOTS: u16 = 16_384;

/// The CRC of each byte followed by zero to three zero bytes, for processing four bytes at a time. For keys
/// of typical length this is up to twice as fast as the `crc` crate.
static CRC16: [[u16; 256]; 4] = crc16_tables();

/// The tables of CRC-16/XMODEM: polynomial 0x1021, not reflected, initial value 0.
const fn crc16_tables() -> [[u16; 256]; 4] {
    let mut tables = [[0; 256]; 4];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 * tables.len() {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
            if bit % 8 == 0 {
                tables[bit / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
}

fn crc16(bytes: &[u8]) -> u16 {
    let [none, one, two, three] = &CRC16;
    let of = |table: &[u16; 256], byte: u8| table[usize::from(byte)];
    let (fours, rest) = bytes.as_chunks();
    let crc = fours.iter().fold(0, |crc: u16, [a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        of(three, high ^ a) ^ of(two, low ^ b) ^ of(one, *c) ^ of(none, *d)
    });
    rest.iter().fold(crc, |crc, byte| {
        let [high, low] = crc.to_be_bytes();
        of(none, high ^ byte) ^ u16::from_be_bytes([low, 0])
    })
}

/// The hash slot of a key. If the key contains a hash tag, which is a non-empty string between the first `{`
/// and the next `}`, only the tag is hashed.
#[inline]
pub fn hash_slot(key: &[u8]) -> u16 {
    let tag = if has_brace(key) { tag(key) } else { None };
    crc16(tag.unwrap_or(key)) % HASH_SLOTS
}

/// This runs for every key and few keys contain a brace, so it compares eight bytes at a time.
#[allow(clippy::needless_bitwise_bool, reason = "short-circuiting prevents vectorization")]
fn has_brace(key: &[u8]) -> bool {
    let (eights, rest) = key.as_chunks::<8>();
    let contains_brace = |eight: &[u8; 8]| eight.iter().fold(false, |found, byte| found | (*byte == b'{'));
    eights.iter().any(contains_brace) || rest.contains(&b'{')
}

/// The hash slot of all keys that start with `prefix`, if it contains a hash tag.
pub(crate) fn tagged_slot(prefix: &[u8]) -> Option<u16> {
    tag(prefix).map(|tag| crc16(tag) % HASH_SLOTS)
}

fn tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|byte| *byte == b'{')?;
    let rest = &key[open + 1..];
    let close = rest.iter().position(|byte| *byte == b'}')?;
    (close > 0).then(|| &rest[..close])
}

/// The assignment of hash slots to groups. It is the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shards {
    groups: u16,
}

impl Default for Shards {
    fn default() -> Self {
        Self::new(1)
    }
}

impl Shards {
    /// The maximum number of groups in a cluster.
    pub const MAX_GROUPS: u16 = 1024;

    /// Divides the slots among `groups`, which is clamped to `1..=MAX_GROUPS`.
    pub fn new(groups: u16) -> Self {
        Self { groups: groups.clamp(1, Self::MAX_GROUPS) }
    }

    /// The number of groups.
    #[inline]
    pub fn groups(self) -> usize {
        usize::from(self.groups)
    }

    /// The index of the group that serves a hash slot.
    #[inline]
    pub fn group_of_slot(self, slot: u16) -> usize {
        usize::from(slot % HASH_SLOTS) * self.groups() / usize::from(HASH_SLOTS)
    }

    /// The index of the group that serves a key.
    #[inline]
    pub fn group_of(self, key: &[u8]) -> usize {
        if self.groups == 1 { 0 } else { self.group_of_slot(hash_slot(key)) }
    }

    /// The hash slots that a group serves.
    pub fn slots(self, group: usize) -> Range<u16> {
        let first = |group: usize| (group * usize::from(HASH_SLOTS)).div_ceil(self.groups()) as u16;
        first(group)..first(group + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_slots_are_those_of_redis_cluster() {
        // The check value of CRC-16/XMODEM, and the results of `redis-cli cluster keyslot`.
        assert_eq!(crc16(b"123456789"), 0x31c3);
        for (key, slot) in
            [("", 0), ("a", 15_495), ("foo", 12_182), ("somekey", 11_058), ("foo{hash_tag}", 2_515)]
        {
            assert_eq!(hash_slot(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn only_the_first_full_tag_counts() {
        assert_eq!(hash_slot(b"{user}.a"), hash_slot(b"user"));
        assert_eq!(hash_slot(b"x{user}{b}"), hash_slot(b"user"));
        assert_eq!(hash_slot(b"{}{user}"), crc16(b"{}{user}") % HASH_SLOTS);
        assert_eq!(hash_slot(b"{open"), crc16(b"{open") % HASH_SLOTS);
    }

    #[test]
    fn the_groups_partition_the_slots() {
        for groups in [1, 2, 3, 7, 16, 1000, 1024] {
            let shards = Shards::new(groups);
            let mut next = 0;
            for group in 0..shards.groups() {
                let slots = shards.slots(group);
                assert_eq!(slots.start, next);
                assert!(slots.clone().all(|slot| shards.group_of_slot(slot) == group));
                next = slots.end;
            }
            assert_eq!(next, HASH_SLOTS);
        }
    }
}
