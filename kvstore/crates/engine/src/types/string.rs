//! Strings, as ranges of bytes or of bits. Bit 0 is the most significant bit of the first byte.

use std::{cmp::Reverse, ops::Range};

use crate::store::{CHUNK_BYTES, StringBuf, StringRef, is_zero};

/// The inclusive range `first..=last`, clamped to a string of `len` bytes. Negative positions count from the
/// end.
pub(crate) fn substring(len: usize, first: i64, last: i64) -> Range<usize> {
    // Redis checks this before clamping, which would turn two positions before the start into the first byte.
    if first < 0 && last < 0 && first > last {
        return 0..0;
    }
    let len = len as i64;
    let resolved = |position: i64| if position < 0 { (len + position).max(0) } else { position };
    let first = resolved(first);
    let last = resolved(last).min(len - 1);
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

pub(crate) fn is_set(value: StringRef<'_>, offset: usize) -> bool {
    value.byte(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

/// The mask of a bit within its byte.
pub(crate) const fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// The bytes that hold a range of bits.
const fn bytes_of(bits: &Range<usize>) -> Range<usize> {
    bits.start / 8..bits.end.div_ceil(8)
}

/// The number of set bits in a range, which must lie within the string.
pub(crate) fn count_ones(value: StringRef<'_>, bits: &Range<usize>) -> u64 {
    let count = |piece: &[u8]| {
        let (eights, rest) = piece.as_chunks::<8>();
        eights.iter().map(|eight| u64::from_ne_bytes(*eight).count_ones()).sum::<u32>()
            + rest.iter().map(|byte| byte.count_ones()).sum::<u32>()
    };
    let bytes = bytes_of(bits);
    let outside = (bytes.start * 8..bits.start).chain(bits.end..bytes.end * 8);
    let pieces = value.pieces(bytes).filter(|(_, piece)| !is_zero(piece));
    let all: u64 = pieces.map(|(_, piece)| u64::from(count(&piece))).sum();
    all - outside.filter(|offset| is_set(value, *offset)).count() as u64
}

/// The offset of the first bit in a range that equals `wanted`.
pub(crate) fn first_bit(value: StringRef<'_>, bits: &Range<usize>, wanted: bool) -> Option<usize> {
    static ONES: [u8; CHUNK_BYTES] = [0xff; CHUNK_BYTES];
    let other_byte = if wanted { 0 } else { 0xff };
    let is_skipped = |piece: &[u8]| if wanted { is_zero(piece) } else { ONES.starts_with(piece) };
    value.pieces(bytes_of(bits)).filter(|(_, piece)| !is_skipped(piece)).find_map(|(start, piece)| {
        let bytes = (start..).zip(piece.iter()).filter(|(_, byte)| **byte != other_byte);
        let mut offsets = bytes.flat_map(|(at, byte)| {
            (at * 8..at * 8 + 8).filter(move |offset| (byte & mask(*offset) != 0) == wanted)
        });
        offsets.find(|offset| bits.contains(offset))
    })
}

/// An operation of `BITOP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bitwise {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first string that no other one has.
    Diff,
    /// The bits of the other strings that the first one lacks.
    Diff1,
    /// The bits of the first string that another one has too.
    AndOr,
    /// The bits that exactly one string has.
    One,
}

impl Bitwise {
    /// Whether the first string is compared with the union of the others.
    pub(crate) const fn singles_out_first(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }

    /// Combines strings, of which the shorter ones count as padded with zeros. `Not` takes one string.
    pub(crate) fn apply(self, mut sources: Vec<StringRef<'_>>) -> StringBuf {
        let first = sources.first().copied().unwrap_or_default();
        // Each source is skipped once it ends, so combining many short strings with a long one stays cheap.
        sources.sort_unstable_by_key(|source| Reverse(source.len()));
        let mut result = StringBuf::default();
        let Some((longest, others)) = sources.split_first() else { return result };
        result.pad(longest.len());
        let shortest = others.last().unwrap_or(longest);
        let end = if self == Self::And { shortest.len() } else { longest.len() };
        let mut bytes = Vec::new();
        let mut repeated = Vec::new();
        let counts_bits = self == Self::One || self.singles_out_first();
        for (offset, piece) in longest.pieces(0..end) {
            (*piece).clone_into(&mut bytes);
            let range = offset..offset + piece.len();
            repeated.clear();
            repeated.resize(if counts_bits { piece.len() } else { 0 }, 0);
            for other in others.iter().take_while(|other| other.len() > offset) {
                let other = other.read(range.clone());
                repeated
                    .iter_mut()
                    .zip(&bytes)
                    .zip(&*other)
                    .for_each(|((repeated, byte), other)| *repeated |= byte & other);
                self.combine(&mut bytes, &other);
            }
            if self == Self::Not {
                bytes.iter_mut().for_each(|byte| *byte = !*byte);
            } else if counts_bits {
                let first = (first.len() > offset).then(|| first.read(range));
                self.select(&mut bytes, &repeated, first.as_deref().unwrap_or_default());
            }
            result.write(offset, &bytes);
        }
        result
    }

    /// Reduces the union of all strings to the result, given the bits that several of them have.
    fn select(self, union: &mut [u8], repeated: &[u8], first: &[u8]) {
        for ((byte, repeated), first) in
            union.iter_mut().zip(repeated).zip(first.iter().chain(std::iter::repeat(&0)))
        {
            *byte &= match self {
                Self::Diff => first & !repeated,
                Self::Diff1 => !first,
                Self::AndOr => first & repeated,
                _ => !repeated,
            };
        }
    }

    fn combine(self, bytes: &mut [u8], other: &[u8]) {
        let pairs = bytes.iter_mut().zip(other);
        match self {
            Self::And => pairs.for_each(|(byte, other)| *byte &= other),
            _ if is_zero(other) => {}
            Self::Or | Self::Diff | Self::Diff1 | Self::AndOr | Self::One => {
                pairs.for_each(|(byte, other)| *byte |= other);
            }
            Self::Xor | Self::Not => pairs.for_each(|(byte, other)| *byte ^= other),
        }
    }
}
