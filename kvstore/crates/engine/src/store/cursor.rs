//! Positions in a scan.
//!
//! A position has 53 bits, and depends only on the name of a key or member. Before cluster version 6, it is the
//! cursor. From then on, a page ends only where the low 22 bits are zero, and the cursor omits them, so that it fits a
//! signed 32-bit integer. A larger cursor is still a whole position, so a scan continues across the upgrade.

use kvstore_resp::number;

use super::record::POSITION_BITS;
use crate::spec::{Behavior, ClusterVersion, HASH_SLOTS};

const OMITTED_BITS: u32 = 22;

/// The last position up to `position` at which a page may end.
pub(crate) const fn page_boundary(position: u64, behavior: &Behavior) -> u64 {
    if behavior.has_short_cursors { position >> OMITTED_BITS << OMITTED_BITS } else { position }
}

/// The cursor that clients get for a position.
pub(crate) const fn cursor_at(position: u64, version: ClusterVersion) -> u64 {
    let is_short = Behavior::at(version).has_short_cursors && position.trailing_zeros() >= OMITTED_BITS;
    if is_short { position >> OMITTED_BITS } else { position }
}

/// The inverse of [`cursor_at`].
pub(crate) const fn position_of(cursor: u64, version: ClusterVersion) -> u64 {
    let is_short = Behavior::at(version).has_short_cursors && cursor <= i32::MAX as u64;
    if is_short { cursor << OMITTED_BITS } else { cursor }
}

/// A position in a scan over the keys: a hash slot, and a position within that slot.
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

    /// Interprets a cursor that was [parsed](Self::parse) from a client's command.
    #[must_use]
    pub const fn expanded(self, version: ClusterVersion) -> Self {
        let number = position_of(self.number(), version);
        Self { slot: (number >> POSITION_BITS) as u16, position: number & ((1 << POSITION_BITS) - 1) }
    }

    /// The cursor as clients see it.
    pub const fn shortened(self, version: ClusterVersion) -> u64 {
        cursor_at(self.number(), version)
    }

    /// The whole position. 0 is the start of a scan.
    pub const fn number(self) -> u64 {
        ((self.slot as u64) << POSITION_BITS) | self.position
    }

    /// The hash slot.
    pub const fn slot(self) -> u16 {
        self.slot
    }
}
