//! Unsigned LEB128 integers.

use bytes::BufMut;

#[inline]
pub(crate) fn put_varint(out: &mut impl BufMut, mut rest: u64) {
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

/// Decodes a varint and advances `from` past it.
pub(crate) fn take_varint(from: &mut &[u8]) -> Option<u64> {
    let mut bytes = from.iter();
    let (mut number, mut shift) = (0, 0);
    while shift < 64 {
        let byte = *bytes.next()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            *from = bytes.as_slice();
            return Some(number);
        }
        shift += 7;
    }
    None
}
