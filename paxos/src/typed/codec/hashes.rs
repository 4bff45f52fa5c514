//! Hashes of CBOR that depend on its bytes alone, and not on the Rust types that have written it. States and snapshots store
//! them, so they must never change.
//!
//! They use the arithmetic of [`digest`](super::digest), so `ordered` equals the digest that 0.2.5 has stored for a value of structs,
//! enums and lists.

use ciborium_ll::Header;

use super::{
    SHALLOW,
    digest::{ARRAY, EMPTY, MAP},
    item::{TEXT, read_header},
};
use crate::support::hash::{mix, of_bytes};

/// The order of a map's entries counts in neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes {
    /// Ignores the order of an array, because a hash set is written as one.
    pub unordered: u64,
    /// Covers that order.
    pub ordered: u64,
}

impl Hashes {
    const fn both(hash: u64) -> Self {
        Self { unordered: hash, ordered: hash }
    }

    const fn closed(self) -> Self {
        Self { unordered: mix(self.unordered, 2), ordered: mix(self.ordered, 2) }
    }
}

/// If `IS_SPARSE`, a field that is zero or empty does not count. Bytes that no serializer of ours writes are hashed as they are.
pub(in crate::typed) fn hashes<const IS_SPARSE: bool>(cbor: &[u8]) -> Hashes {
    // A tag takes a level here, but not in the serializer.
    item::<IS_SPARSE>(&mut { cbor }, 2 * SHALLOW).unwrap_or_else(|| Hashes::both(of_bytes(cbor)))
}

fn item<const IS_SPARSE: bool>(from: &mut &[u8], levels: usize) -> Option<Hashes> {
    Some(Hashes::both(match read_header(from).ok()? {
        Header::Positive(number) => mix(10, number),
        Header::Negative(number) => mix(11, number),
        Header::Simple(value) => mix(12, value.into()),
        Header::Float(value) => mix(13, value.to_bits()),
        Header::Bytes(length) | Header::Text(length) => mix(15, of_bytes(from.split_off(..length?)?)),
        Header::Array(length) => return array::<IS_SPARSE>(from, length, levels.checked_sub(1)?),
        Header::Map(length) => return map::<IS_SPARSE>(from, length, levels.checked_sub(1)?),
        Header::Tag(number) => {
            let inner = item::<IS_SPARSE>(from, levels.checked_sub(1)?)?;
            let tagged = |hash| mix(mix(14, number), 0).wrapping_add(mix(hash, 1));
            return Some(
                Hashes { unordered: tagged(inner.unordered), ordered: tagged(inner.ordered) }.closed(),
            );
        }
        Header::Break => return None,
    }))
}

fn array<const IS_SPARSE: bool>(from: &mut &[u8], mut left: Option<usize>, levels: usize) -> Option<Hashes> {
    let mut all = Hashes::both(mix(ARRAY, 0));
    while has_more(from, &mut left) {
        let element = item::<IS_SPARSE>(from, levels)?;
        all.unordered = all.unordered.wrapping_add(mix(element.unordered, 1));
        all.ordered = mix(all.ordered, element.ordered);
    }
    Some(all.closed())
}

fn map<const IS_SPARSE: bool>(from: &mut &[u8], mut left: Option<usize>, levels: usize) -> Option<Hashes> {
    let may_be_variant = left == Some(1);
    let mut all = Hashes::both(mix(MAP, 0));
    while has_more(from, &mut left) {
        let may_be_field = IS_SPARSE && from.first()? >> 5 == TEXT;
        let key = item::<IS_SPARSE>(from, levels)?;
        let value = item::<IS_SPARSE>(from, levels)?;
        if !(may_be_field && EMPTY.contains(&value.unordered)) {
            all.unordered = all.unordered.wrapping_add(mix(key.unordered, value.unordered));
        }
        if !(may_be_field && EMPTY.contains(&value.ordered)) || may_be_variant {
            all.ordered = all.ordered.wrapping_add(mix(key.ordered, value.ordered));
        }
    }
    Some(all.closed())
}

/// Consumes the break that ends a collection without a length.
#[inline]
pub(super) fn has_more(from: &mut &[u8], left: &mut Option<usize>) -> bool {
    const BREAK: &[u8] = &[0xff];
    match left {
        Some(0) => false,
        Some(left) => {
            *left -= 1;
            true
        }
        None => from.strip_prefix(BREAK).map(|rest| *from = rest).is_none(),
    }
}
