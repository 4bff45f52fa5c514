//! LEB128 variable-length integers: seven bits per byte, least significant first, with the high bit set on
//! all bytes but the last.

use bytes::BufMut;

/// The maximum encoded length of a `u64`.
pub const MAX_BYTES: usize = 10;

/// Appends a number.
#[inline]
pub fn put(to: &mut impl BufMut, mut number: u64) {
    while number >= 0x80 {
        to.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    to.put_u8(number as u8);
}

/// Decodes a number from the front of `from`. Returns `None` if it is truncated or exceeds 64 bits.
#[inline]
pub fn take(from: &mut &[u8]) -> Option<u64> {
    let mut bytes = from.iter();
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.next()?;
        // The tenth byte holds only bit 64, and must be the last.
        if shift == 63 && byte > 1 {
            return None;
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            *from = bytes.as_slice();
            return Some(number);
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;

    #[test]
    fn numbers_round_trip_and_invalid_encodings_are_refused() {
        for number in [0, 1, 127, 128, 300, 1 << 35, u64::MAX - 1, u64::MAX] {
            let mut bytes = Vec::new();
            put(&mut bytes, number);
            assert!(bytes.len() <= MAX_BYTES);
            for cut in 0..bytes.len() {
                assert_eq!(take(&mut &bytes[..cut]), None);
            }
            bytes.push(7);
            let mut rest = &bytes[..];
            assert_eq!(take(&mut rest), Some(number));
            assert_eq!(rest, [7]);
        }
        assert_eq!(take(&mut &[0xff; 10][..]), None, "more than 64 bits");
        assert_eq!(take(&mut &[0x80; 20][..]), None, "unterminated");
    }
}
