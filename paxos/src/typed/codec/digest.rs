//! The state digest: a hash of CBOR items. Replicas of different releases compare the one that ignores order, so
//! that must never change.

use std::{io, vec::Vec};

use ciborium_ll::Header;

use super::{item::Sink, order::Order};
use crate::support::hash::{mix, of_bytes};

/// Hashes one value. The order of array elements and map entries counts only if it is `STRICT`, and significant.
#[derive(Default)]
pub(super) struct Digest<const STRICT: bool = false> {
    /// Ignores the [`EMPTY`] fields of structs. Key-value services store such digests, so they must not change either.
    is_sparse: bool,
    order: Order,
    open: Vec<Level>,
    hash: u64,
    /// The items whose position has counted.
    pub(super) ordered_items: u64,
}

/// An array, map or tag that is still open.
struct Level {
    /// The number of remaining items, or `None` if a break ends them.
    left: Option<usize>,
    hash: u64,
    /// In a map, items alternate between keys and values. `key` is the hash of a key whose value comes next.
    is_map: bool,
    key: Option<u64>,
    order: Order,
}

impl<const STRICT: bool> Digest<STRICT> {
    pub(super) fn sparse() -> Self {
        Self { is_sparse: true, ..Self::default() }
    }

    pub(super) fn finish(self) -> u64 {
        self.hash
    }

    fn open(&mut self, left: Option<usize>, kind: u64) {
        let order = if STRICT { std::mem::take(&mut self.order) } else { Order::Ignored };
        self.open.push(Level { left, hash: mix(kind, 0), is_map: kind == MAP, key: None, order });
        self.close_full();
    }

    fn complete(&mut self, hash: u64) {
        let Some(level) = self.open.last_mut() else {
            self.hash = hash;
            return;
        };
        if let Some(left) = &mut level.left {
            *left -= 1;
        }
        if STRICT && level.order == Order::Significant {
            level.hash = mix(level.hash, hash);
            self.ordered_items += 1;
        } else if !level.is_map {
            level.hash = level.hash.wrapping_add(mix(hash, 1));
        } else if let Some(key) = level.key.take() {
            if !(STRICT && self.is_sparse && level.order == Order::Named && EMPTY.contains(&hash)) {
                level.hash = level.hash.wrapping_add(mix(key, hash));
            }
        } else {
            level.key = Some(hash);
        }
        self.close_full();
    }

    fn close_full(&mut self) {
        if self.open.last().is_some_and(|level| level.left == Some(0)) {
            self.close();
        }
    }

    fn close(&mut self) {
        if let Some(level) = self.open.pop() {
            self.complete(mix(level.hash, 2));
        }
    }
}

pub(super) const ARRAY: u64 = 4;
pub(super) const MAP: u64 = 5;
/// The hashes of 0, `false`, null, 0.0, and an empty string, array and map.
pub(super) const EMPTY: [u64; 7] = [
    mix(10, 0),
    mix(12, 20),
    mix(12, 22),
    mix(13, 0),
    mix(15, 0),
    mix(mix(ARRAY, 0), 2),
    mix(mix(MAP, 0), 2),
];

impl<const STRICT: bool> Sink for Digest<STRICT> {
    const NEEDS_ORDER: bool = STRICT;

    fn order(&mut self, order: Order) {
        self.order = order;
    }

    fn item(&mut self, item: Header) -> io::Result<()> {
        match item {
            Header::Positive(number) => self.complete(mix(10, number)),
            Header::Negative(number) => self.complete(mix(11, number)),
            Header::Simple(value) => self.complete(mix(12, value.into())),
            Header::Float(value) => self.complete(mix(13, value.to_bits())),
            // Strings are hashed in `content`.
            Header::Bytes(_) | Header::Text(_) => {}
            Header::Array(length) => self.open(length, ARRAY),
            Header::Map(length) => self.open(length.map(|length| length.saturating_mul(2)), MAP),
            Header::Tag(number) => self.open(Some(1), mix(14, number)),
            Header::Break => self.close(),
        }
        Ok(())
    }

    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.complete(mix(15, of_bytes(bytes)));
        Ok(())
    }

    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        let Some(level) = self.open.last_mut() else { return Ok(()) };
        let hashes = numbers.iter().map(|number| mix(10, (*number).into()));
        level.hash = if STRICT && level.order == Order::Significant {
            self.ordered_items += numbers.len() as u64;
            hashes.fold(level.hash, mix)
        } else {
            hashes.fold(level.hash, |sum, hash| sum.wrapping_add(mix(hash, 1)))
        };
        level.left = level.left.map(|left| left.saturating_sub(numbers.len()));
        self.close_full();
        Ok(())
    }
}

impl<S: Sink> Sink for &mut S {
    const NEEDS_ORDER: bool = S::NEEDS_ORDER;
    const SORTS_SETS: bool = S::SORTS_SETS;

    fn order(&mut self, order: Order) {
        (**self).order(order);
    }

    #[inline(always)]
    fn item(&mut self, item: Header) -> io::Result<()> {
        (**self).item(item)
    }

    #[inline]
    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        (**self).content(bytes)
    }

    fn numbers(&mut self, numbers: &[u8]) -> io::Result<()> {
        (**self).numbers(numbers)
    }
}
