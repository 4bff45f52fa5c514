//! Strings, as ranges of bytes or of bits. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

/// The inclusive range `first..=last`, clamped to the string. Negative positions count from the end.
pub(crate) fn substring(value: &[u8], first: i64, last: i64) -> &[u8] {
    // Redis checks this before clamping, which would turn two positions before the start into the first byte.
    if first < 0 && last < 0 && first > last {
        return &[];
    }
    let len = value.len() as i64;
    let resolved = |position: i64| if position < 0 { (len + position).max(0) } else { position };
    let (first, last) = (resolved(first), resolved(last).min(len - 1));
    if first > last {
        return &[];
    }
    value.get(first as usize..=last as usize).unwrap_or_default()
}

pub(crate) fn is_set(value: &[u8], offset: usize) -> bool {
    value.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

/// The mask of a bit within its byte.
pub(crate) const fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// The number of set bits in a range.
pub(crate) fn count_ones(value: &[u8], bits: &Range<usize>) -> u32 {
    let bytes = value.get(bits.start / 8..bits.end.div_ceil(8)).unwrap_or_default();
    let (eights, rest) = bytes.as_chunks::<8>();
    let all = eights.iter().map(|eight| u64::from_ne_bytes(*eight).count_ones()).sum::<u32>()
        + rest.iter().map(|byte| byte.count_ones()).sum::<u32>();
    let outside = |byte: Option<&u8>, mask: u8| byte.map_or(0, |byte| (byte & mask).count_ones());
    let tail_mask = if bits.end.is_multiple_of(8) { 0 } else { 0xff >> (bits.end % 8) };
    all - outside(bytes.first(), !(0xff >> (bits.start % 8))) - outside(bytes.last(), tail_mask)
}

/// The offset of the first bit in a range that equals `wanted`.
pub(crate) fn first_bit(value: &[u8], bits: &Range<usize>, wanted: bool) -> Option<usize> {
    let first_byte = bits.start / 8;
    let bytes = value.get(first_byte..bits.end.div_ceil(8))?;
    let flip = if wanted { 0 } else { 0xff };
    let head = 0xff >> (bits.start % 8);
    let (first, rest) = bytes.split_first()?;
    let (at, byte) = match (first ^ flip) & head {
        0 => rest
            .iter()
            .map(|byte| byte ^ flip)
            .enumerate()
            .find(|(_, byte)| *byte != 0)
            .map(|(at, byte)| (at + 1, byte))?,
        byte => (0, byte),
    };
    let offset = (first_byte + at) * 8 + byte.leading_zeros() as usize;
    (offset < bits.end).then_some(offset)
}
