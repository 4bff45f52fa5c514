//! LZF compression and CRC-64, compatible with Redis.

use crc::{CRC_64_REDIS, Crc, Table};

const MAX_LITERALS: usize = 32;
const MAX_MATCH: usize = 264;
const MAX_DISTANCE: usize = 8 << 10;

/// Compresses greedily. `DUMP` returns the result, so it must never change. `None` unless it saves more than four bytes.
pub(crate) fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    // Where each hash of three bytes has last occurred. All indexes are below its length, or that of `bytes`.
    let mut last_seen = vec![0_u32; bytes.len().next_power_of_two().min(MAX_DISTANCE)];
    let mut out = Vec::new();
    let write_literals = |out: &mut Vec<u8>, literals: &[u8]| {
        for run in literals.chunks(MAX_LITERALS) {
            out.push(run.len() as u8 - 1);
            out.extend_from_slice(run);
        }
    };
    let mut written = 0;
    let mut at = 0;
    while let Some(&[first, second, third]) = bytes.get(at..at + 3) {
        let hash = u32::from_le_bytes([first, second, third, 0]).wrapping_mul(0x9e37_79b1) >> 16;
        let slot = hash as usize & (last_seen.len() - 1);
        let earlier = std::mem::replace(&mut last_seen[slot], at as u32) as usize;
        let distance = at - earlier;
        let pairs = bytes[at..].iter().zip(&bytes[earlier..]).take(MAX_MATCH);
        let length = if (1..=MAX_DISTANCE).contains(&distance) {
            pairs.take_while(|(new, old)| new == old).count()
        } else {
            0
        };
        if length < 3 {
            // Data that does not compress is skipped ever faster.
            at += 1 + (at - written) / 256;
            continue;
        }
        write_literals(&mut out, &bytes[written..at]);
        out.push(((length - 2).min(7) << 5 | (distance - 1) >> 8) as u8);
        out.extend(length.checked_sub(9).map(|more| more as u8));
        out.push((distance - 1) as u8);
        at += length;
        written = at;
    }
    write_literals(&mut out, &bytes[written..]);
    (out.len() + 4 < bytes.len()).then_some(out)
}

/// Decompresses LZF data, a sequence of literal runs and back-references. Returns `None` if the data is
/// malformed or does not expand to exactly `length` bytes.
pub(crate) fn decompress(packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut packed = packed.iter();
    // An input byte expands to at most 264 bytes.
    let mut out = Vec::with_capacity(length.min(packed.len().saturating_mul(264)));
    while let Some(control) = packed.next() {
        let mut take = || packed.next().copied().map(usize::from);
        match usize::from(control >> 5) {
            0 => {
                let (run, rest) = packed.as_slice().split_at_checked(usize::from(*control) + 1)?;
                out.extend_from_slice(run);
                packed = rest.iter();
            }
            count => {
                let count = if count == 7 { count + take()? } else { count } + 2;
                let back = (usize::from(control & 0x1f) << 8 | take()?) + 1;
                let from = out.len().checked_sub(back)?;
                // Copy byte by byte: the source may overlap the output.
                for at in from..from + count {
                    out.push(*out.get(at)?);
                }
            }
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends the CRC-64/REDIS checksum `before` with `bytes`. The checksum of no bytes is 0.
pub fn crc64(before: u64, bytes: &[u8]) -> u64 {
    // The CRC is bit-reflected, but the `crc` crate expects an unreflected initial value.
    let mut digest = CRC64.digest_with_initial(before.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn compressed_data_round_trips(runs in prop::collection::vec((0..4_u8, prop_oneof![1..3_usize, 1..600_usize]), 0..200)) {
            let bytes: Vec<_> = runs.into_iter().flat_map(|(byte, count)| vec![byte; count]).collect();
            if let Some(packed) = compress(&bytes) {
                assert_eq!(decompress(&packed, bytes.len()), Some(bytes));
            }
        }
    }

    #[test]
    fn the_checksum_matches_redis_however_the_input_is_split() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        for at in 0..9 {
            assert_eq!(crc64(crc64(0, &b"123456789"[..at]), &b"123456789"[at..]), 0xe9c6_d914_c4b8_d9ca);
        }
    }

    #[test]
    fn lzf_data_is_decompressed_or_rejected() {
        assert_eq!(decompress(b"\x00a\xe0\x10\x00", 26), Some(vec![b'a'; 26]));
        assert_eq!(decompress(b"\x02abc\x20\x02", 6), Some(b"abcabc".to_vec()));
        for (packed, length) in
            [(&b"\x00a\xe0\x10\x00"[..], 25), (b"\x00a", 2), (b"\x20\x00", 3), (b"\x05ab", 6)]
        {
            assert_eq!(decompress(packed, length), None, "{packed:?}");
        }
    }
}
