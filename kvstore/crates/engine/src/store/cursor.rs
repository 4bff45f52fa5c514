//! Positions in a scan over the keys.

use kvstore_resp::number;

use super::record::POSITION_BITS;
use crate::spec::HASH_SLOTS;

/// A position in a scan: a hash slot, and a position within that slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(crate) slot: u16,
    pub(crate) position: u64,
}

impl Cursor {
    /// The start of a hash slot. [`HASH_SLOTS`](crate::HASH_SLOTS) is the end of all slots.
    pub const fn at(slot: u16) -> Self {
        Self { slot, position: 0 }
    }

    /// Parses the decimal form of [`number`](Self::number). Returns `None` if it is invalid.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number = u64::try_from(number::integer(text)?).ok()?;
        let slot = u16::try_from(number >> POSITION_BITS).ok()?;
        let position = number & ((1 << POSITION_BITS) - 1);
        let cursor = Self { slot, position };
        (cursor.number() <= Self::at(HASH_SLOTS).number()).then_some(cursor)
    }

    /// The cursor as clients see it. 0 is the start of a scan.
    pub const fn number(self) -> u64 {
        ((self.slot as u64) << POSITION_BITS) | self.position
    }

    /// The hash slot.
    pub const fn slot(self) -> u16 {
        self.slot
    }
}
