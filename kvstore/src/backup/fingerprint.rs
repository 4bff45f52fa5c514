//! A summary of a key that is the same on Redis and on `kvstore`, for `import --verify`.
//!
//! It ignores encodings, and the parts of a stream that Redis does not replicate exactly: counters, consumers
//! without pending entries, and the times and counts of deliveries. The importer and the server both compute
//! it, and may run different releases, so it must not change.

use std::{borrow::Cow, iter, ops::Range};

use kvstore_engine::{Kind, Record, parts};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rdb::{
    Value,
    part::{Part, StreamId},
};

/// A string is hashed in pieces of this size. A HyperLogLog is smaller.
const PIECE_BYTES: usize = 1 << 20;
const HYPERLOGLOG_REGISTERS: usize = 1 << 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// A hash of the type and the value.
    pub(crate) digest: u64,
    pub(crate) expires_at: Option<u64>,
}

impl Fingerprint {
    /// Omits the hash fields that expire by `horizon`, in Unix milliseconds. `None` if nothing is left.
    pub(crate) fn of_value(value: Value, expires_at: Option<u64>, horizon: u64) -> Option<Self> {
        let digest = match value {
            Value::String(value) => string_digest(value.len(), |range| value[range].into()),
            Value::Parts(parts) => collection_digest(parts, horizon)?,
            Value::Other(_) => return None,
        };
        Some(Self { digest, expires_at })
    }

    /// Like [`of_value`](Self::of_value). May read from disk.
    pub(crate) fn of_record(record: &Record, clock_offset: i64, horizon: u64) -> Option<Self> {
        let digest = match record.kind() {
            Kind::String => string_digest(record.string_len(), |range| record.read_string(range)),
            _ => collection_digest(parts(record).map(|part| part.expiring_earlier(clock_offset)), horizon)?,
        };
        Some(Self {
            digest,
            expires_at: record.expires_at().map(|time| time.saturating_add_signed(-clock_offset)),
        })
    }
}

fn hash<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    words.into_iter().fold(0, |seed, word| xxh3_64_with_seed(word, seed))
}

fn string_digest<'a>(len: usize, read: impl Fn(Range<usize>) -> Cow<'a, [u8]>) -> u64 {
    (0..len).step_by(PIECE_BYTES).fold(0, |seed, start| {
        let piece = read(start..len.min(start + PIECE_BYTES));
        match registers(&piece).filter(|_| piece.len() == len) {
            Some(registers) => hash([&b"hyperloglog"[..], &registers]),
            None => xxh3_64_with_seed(&piece, seed),
        }
    })
}

/// The registers of a HyperLogLog. Its encoding and its cached count depend on the server.
fn registers(string: &[u8]) -> Option<Vec<u8>> {
    let (header, mut body) = string.strip_prefix(b"HYLL")?.split_at_checked(12)?;
    let mut registers = Vec::with_capacity(HYPERLOGLOG_REGISTERS);
    while !body.is_empty() && registers.len() < HYPERLOGLOG_REGISTERS {
        body = match (header.first()?, body) {
            // Dense: four registers in three bytes.
            (0, [a, b, c, rest @ ..]) => {
                let bits = u32::from_le_bytes([*a, *b, *c, 0]);
                registers.extend([0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3f));
                rest
            }
            // Sparse: a short run of zeros, a long one, or a run of another value.
            (1, [run @ ..0x40, rest @ ..]) => {
                registers.extend(iter::repeat_n(0, usize::from(*run) + 1));
                rest
            }
            (1, [high @ 0x40..0x80, low, rest @ ..]) => {
                registers.extend(iter::repeat_n(0, usize::from(u16::from_be_bytes([high & 0x3f, *low])) + 1));
                rest
            }
            (1, [run @ 0x80..=0xff, rest @ ..]) => {
                registers.extend(iter::repeat_n(((run >> 2) & 0x1f) + 1, usize::from(run & 3) + 1));
                rest
            }
            _ => return None,
        };
    }
    (body.is_empty() && registers.len() == HYPERLOGLOG_REGISTERS).then_some(registers)
}

/// The sum of the hashes of all elements, which does not depend on their order or on how they form parts.
fn collection_digest(parts: impl IntoIterator<Item = Part>, horizon: u64) -> Option<u64> {
    let mut sum = None;
    let mut positions = 0_u64..;
    let mut add = |words: &[&[u8]]| {
        sum = Some(hash(words.iter().copied()).wrapping_add(sum.unwrap_or_default()));
    };
    let bytes = |StreamId(millis, number)| (u128::from(millis) << 64 | u128::from(number)).to_le_bytes();
    for part in parts {
        match part {
            Part::Elements(elements) => {
                for (element, position) in elements.iter().zip(positions.by_ref()) {
                    add(&[b"list", &position.to_le_bytes(), element]);
                }
            }
            Part::Members(members) => members.iter().for_each(|member| add(&[b"set", member])),
            // Adding 0 turns -0 into 0. Whether Redis keeps the sign depends on the encoding.
            Part::Scores(scores) => {
                scores
                    .iter()
                    .for_each(|(member, score)| add(&[b"zset", member, &(score + 0.0).to_le_bytes()]));
            }
            Part::Fields(fields) => {
                for field in fields.iter().filter(|field| field.deadline.is_none_or(|at| at > horizon)) {
                    add(&[b"hash", &field.name, &field.value, &field.deadline.unwrap_or(0).to_le_bytes()]);
                }
            }
            Part::Entry(id, words) => {
                add(&[b"entry", &bytes(id), &hash(words.iter().map(Vec::as_slice)).to_le_bytes()]);
            }
            Part::Stream { last, .. } => add(&[b"stream", &bytes(last)]),
            Part::Group { name, last, .. } => add(&[b"group", &name, &bytes(last)]),
            Part::Pending { group, consumer, id, .. } => add(&[b"pending", &group, &consumer, &bytes(id)]),
            Part::EmptyStream | Part::Consumer { .. } => {}
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::part::Field;

    fn digest(value: Value) -> Option<u64> {
        Fingerprint::of_value(value, None, 10).map(|fingerprint| fingerprint.digest)
    }

    #[test]
    fn the_order_of_elements_counts_only_in_a_list_and_the_parts_never_do() {
        let of = |part: fn(Vec<Vec<u8>>) -> Part, text: &str| {
            let parts = text.split('|').map(|words| part(words.split(' ').map(Into::into).collect()));
            digest(Value::Parts(parts.collect()))
        };
        assert_eq!(of(Part::Elements, "a b|c"), of(Part::Elements, "a|b c"));
        assert_ne!(of(Part::Elements, "a b"), of(Part::Elements, "b a"));
        assert_eq!(of(Part::Members, "a b"), of(Part::Members, "b|a"));
        assert_ne!(of(Part::Members, "a"), of(Part::Elements, "a"));
    }

    #[test]
    fn the_ttls_of_fields_count_and_fields_that_expire_soon_do_not() {
        let of = |deadline| {
            digest(Value::Parts(vec![Part::Fields(vec![Field { name: vec![1], value: vec![2], deadline }])]))
        };
        assert_eq!(of(Some(10)), None);
        assert!(of(Some(11)).is_some() && of(Some(11)) != of(Some(12)) && of(Some(11)) != of(None));
    }

    #[test]
    fn a_hyperloglog_is_compared_by_its_registers() {
        let of = |encoding, count, body: &[u8]| {
            digest(Value::String([b"HYLL", &[encoding, 0, 0, 0][..], &[count; 8], body].concat()))
        };
        // Register 1 is 5.
        let mut dense = vec![0; HYPERLOGLOG_REGISTERS / 4 * 3];
        dense[..2].copy_from_slice(&[0x40, 0x01]);
        assert_eq!(of(0, 1, &dense), of(1, 2, &[0x00, 0x90, 0x7f, 0xfd]));
        assert_ne!(of(0, 1, &dense), of(1, 1, &[0x00, 0x94, 0x7f, 0xfd]));
        assert_ne!(of(1, 1, &[0x7f]), of(1, 2, &[0x7f]), "a corrupt one is an ordinary string");
    }
}
