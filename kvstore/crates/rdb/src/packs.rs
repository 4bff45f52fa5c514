//! Decoders for Redis' compact encodings of small collections: listpack, ziplist, intset and zipmap.

use std::iter;

/// The listpack encoding in `DUMP` and `RESTORE` payloads. All replicas of a group must use the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// The encoding that Redis uses.
    Redis,
    /// The back-length, a copy of an element's length stored after it, uses as few bytes as possible. Redis
    /// uses one more byte for the lengths 16,383, 2,097,151 and 268,435,455.
    Shortest,
}

impl Dialect {
    /// The size of the back-length that follows a listpack element of `length` bytes.
    pub(crate) fn back_length_bytes(self, length: usize) -> usize {
        let length = length + usize::from(self == Self::Redis && length > 127);
        1 + [127, 16_383, 2_097_151, 268_435_455].iter().filter(|most| length > **most).count()
    }
}

/// A decoded element. Integers are converted to decimal strings.
type Element = Vec<u8>;

/// Removes and returns the first `bytes` bytes.
fn take<'a>(from: &mut &'a [u8], bytes: usize) -> Option<&'a [u8]> {
    let (taken, rest) = from.split_at_checked(bytes)?;
    *from = rest;
    Some(taken)
}

/// Decodes a signed little-endian integer.
fn integer(bytes: &[u8]) -> i64 {
    let mut wide = [if bytes.last().is_some_and(|last| *last >= 0x80) { 0xff } else { 0 }; 8];
    wide.iter_mut().zip(bytes).for_each(|(wide, byte)| *wide = *byte);
    i64::from_le_bytes(wide)
}

fn digits(integer: i64) -> Element {
    integer.to_string().into_bytes()
}

/// Decodes a listpack. Returns `None` if it is malformed.
pub(super) fn listpack(pack: &[u8], dialect: Dialect) -> Option<Vec<Element>> {
    let mut rest = pack.get(6..)?;
    iter::from_fn(|| (rest != [0xff]).then(|| listpack_element(&mut rest, dialect))).collect()
}

fn listpack_element(from: &mut &[u8], dialect: Dialect) -> Option<Element> {
    let before = from.len();
    let first = *from.first()?;
    let string = |from: &mut &[u8], length: usize| take(from, length).map(<[u8]>::to_vec);
    let second = |from: &[u8]| from.get(1).copied().map(usize::from);
    let element = match first {
        0..0x80 => {
            take(from, 1)?;
            digits(first.into())
        }
        0x80..0xc0 => {
            take(from, 1)?;
            string(from, usize::from(first & 0x3f))?
        }
        0xc0..0xe0 => {
            let bits = usize::from(first & 0x1f) << 8 | second(from)?;
            take(from, 2)?;
            digits((bits as i64) << 51 >> 51)
        }
        0xe0..0xf0 => {
            let length = usize::from(first & 0x0f) << 8 | second(from)?;
            take(from, 2)?;
            string(from, length)?
        }
        0xf0 => {
            let length = take(from, 5)?.get(1..)?.try_into().ok()?;
            string(from, u32::from_le_bytes(length) as usize)?
        }
        0xf1..=0xf4 => {
            let bytes = [2, 3, 4, 8][usize::from(first - 0xf1)];
            digits(integer(take(from, 1 + bytes)?.get(1..)?))
        }
        _ => return None,
    };
    // Each element is followed by its length, which allows reverse traversal.
    let length = before - from.len();
    // Redis' longer back-length starts with a zero byte. Valkey 9.1 writes the shorter one.
    let dialect = if from.first() == Some(&0) { dialect } else { Dialect::Shortest };
    take(from, dialect.back_length_bytes(length))?;
    Some(element)
}

/// Decodes a ziplist. Returns `None` if it is malformed.
pub(super) fn ziplist(pack: &[u8]) -> Option<Vec<Element>> {
    let mut rest = pack.get(10..)?;
    iter::from_fn(|| (rest != [0xff]).then(|| ziplist_element(&mut rest))).collect()
}

fn ziplist_element(from: &mut &[u8]) -> Option<Element> {
    // Each element starts with the length of the previous one.
    take(from, if *from.first()? == 0xfe { 5 } else { 1 })?;
    let first = *take(from, 1)?.first()?;
    let bytes = match first {
        0..0x40 => return take(from, first.into()).map(<[u8]>::to_vec),
        0x40..0x80 => {
            let length = usize::from(first & 0x3f) << 8 | usize::from(*take(from, 1)?.first()?);
            return take(from, length).map(<[u8]>::to_vec);
        }
        0x80 => {
            let length = u32::from_be_bytes(take(from, 4)?.try_into().ok()?);
            return take(from, length as usize).map(<[u8]>::to_vec);
        }
        0xc0 => 2,
        0xd0 => 4,
        0xe0 => 8,
        0xf0 => 3,
        0xfe => 1,
        0xf1..=0xfd => return Some(digits(i64::from(first & 0x0f) - 1)),
        _ => return None,
    };
    take(from, bytes).map(|bytes| digits(integer(bytes)))
}

/// Decodes an intset. Returns `None` if it is malformed.
pub(super) fn intset(pack: &[u8]) -> Option<Vec<Element>> {
    let (width, members) = pack.split_at_checked(8)?;
    let width = width.first().copied().filter(|width| [2, 4, 8].contains(width))?;
    Some(members.chunks_exact(width.into()).map(|member| digits(integer(member))).collect())
}

/// Decodes a zipmap, the legacy hash encoding, into alternating fields and values. Returns `None` if it is
/// malformed.
pub(super) fn zipmap(pack: &[u8]) -> Option<Vec<Element>> {
    let mut rest = pack.get(1..)?;
    let mut is_value = false;
    iter::from_fn(|| {
        (rest != [0xff]).then(|| {
            let length = match *take(&mut rest, 1)?.first()? {
                0xfe => u32::from_le_bytes(take(&mut rest, 4)?.try_into().ok()?) as usize,
                0xff => return None,
                length => length.into(),
            };
            let unused = if is_value { usize::from(*take(&mut rest, 1)?.first()?) } else { 0 };
            let element = take(&mut rest, length)?.to_vec();
            take(&mut rest, unused)?;
            is_value = !is_value;
            Some(element)
        })
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn arbitrary_bytes_never_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = listpack(&bytes, Dialect::Redis);
            for read in [ziplist, intset, zipmap] {
                let _ = read(&bytes);
            }
        }
    }

    #[test]
    fn legacy_zipmaps_are_decoded() {
        let pack = b"\x02\x03foo\x03\x00bar\x05hello\x05\x01world!\xff";
        let expected = ["foo", "bar", "hello", "world"].map(|text| text.as_bytes().to_vec());
        assert_eq!(zipmap(pack).as_deref(), Some(&expected[..]));
        assert_eq!(zipmap(b"\x01\x03foo"), None);
    }
}
