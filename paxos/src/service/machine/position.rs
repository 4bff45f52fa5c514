//! A place in the sequence of a group's commands.

use std::{cmp::Reverse, fmt, str::FromStr};

use bytes::{Buf as _, BufMut};
use serde::{Deserialize, Serialize};

use crate::{node::Read, service::error::Error, types::Slot};

/// `serde` stores the count of a position above these bits of its slot, because formats without field names
/// could not read the positions of 0.2.6 into a third field.
const SLOT_BITS: u32 = 48;

/// A place in the sequence of one group's commands, which is the same on all nodes. Store it with `serde` or
/// as text. The default is before the first command.
///
/// A later place is greater. Commands that the [`Feed`](crate::service::Feed) does not retain may share one.
/// Only the positions of one group can be compared, and none across a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Mark", into = "Mark")]
pub struct Position {
    slot: Slot,
    /// How many commands of the slot the feed has after this place. Counted from the end, it stays the same
    /// when the oldest ones are dropped.
    following: Reverse<u16>,
    command: u64,
}

/// What a node needs to find a position in its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Position")]
pub(crate) struct Mark {
    pub(crate) slot: Slot,
    /// Identifies the feed's last command before it, which distinguishes the histories before and after a
    /// restore; 0 at the start.
    pub(crate) command: u64,
}

impl Position {
    pub(crate) const BYTES: usize = Mark::BYTES + 2;

    pub(crate) fn new(Mark { slot, command }: Mark, following: usize) -> Self {
        Self { slot, following: Reverse(following.try_into().unwrap_or(u16::MAX)), command }
    }

    pub(crate) const fn mark(self) -> Mark {
        Mark { slot: self.slot, command: self.command }
    }

    pub(crate) fn put(self, to: &mut impl BufMut) {
        self.mark().put(to);
        to.put_u16_le(self.following.0);
    }

    pub(crate) fn take(from: &mut &[u8]) -> Option<Self> {
        Some(Self::new(Mark::take(from)?, from.try_get_u16_le().ok()?.into()))
    }
}

impl Mark {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn put(self, to: &mut impl BufMut) {
        to.put_u64_le(self.slot.0);
        to.put_u64_le(self.command);
    }

    pub(crate) fn take(from: &mut &[u8]) -> Option<Self> {
        Some(Self { slot: Slot(from.try_get_u64_le().ok()?), command: from.try_get_u64_le().ok()? })
    }
}

impl From<Position> for Mark {
    fn from(Position { slot, following, command }: Position) -> Self {
        Self { slot: Slot(slot.0 | u64::from(following.0) << SLOT_BITS), command }
    }
}

impl From<Mark> for Position {
    fn from(Mark { slot, command }: Mark) -> Self {
        let following = Reverse((slot.0 >> SLOT_BITS) as u16);
        Self { slot: Slot(slot.0 & ((1 << SLOT_BITS) - 1)), following, command }
    }
}

impl Read {
    /// A [stale](Self::Stale) read of a state that includes `position`.
    pub const fn at_least(position: Position) -> Self {
        Self::Stale { at_least: position.slot }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}", self.slot, self.command)?;
        if self.following.0 > 0 { write!(f, "-{}", self.following.0) } else { Ok(()) }
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = |(slot, rest): (&str, &str)| {
            let (command, following) = rest.split_once('-').unwrap_or((rest, "0"));
            Some(Self {
                slot: Slot(slot.parse().ok()?),
                following: Reverse(following.parse().ok()?),
                command: u64::from_str_radix(command, 16).ok()?,
            })
        };
        let invalid = || Error::Rejected("invalid feed position; expected one such as 811-5e1f0c".into());
        text.trim().split_once('-').and_then(parse).ok_or_else(invalid)
    }
}

#[cfg(test)]
mod tests {
    use std::string::ToString as _;

    use super::*;
    use crate::typed::{decode_command, encode_command};

    fn at(slot: u64, command: u64, following: usize) -> Position {
        Position::new(Mark { slot: Slot(slot), command }, following)
    }

    #[test]
    fn positions_keep_their_order_when_they_are_stored() {
        let positions = [Position::default(), at(7, 9, 300), at(7, 2, 1), at(7, 5, 0), at(8, 1, 2)];
        assert!(positions.is_sorted_by(|one, next| one < next));
        for position in positions {
            assert_eq!(position.to_string().parse(), Ok(position));
            assert_eq!(decode_command::<Position>(&encode_command(&position).unwrap()).unwrap(), position);
        }
    }

    #[test]
    fn the_end_of_a_slot_is_stored_as_in_release_0_2_6() {
        assert_eq!(at(811, 0x005e_1f0c, 0).to_string(), "811-5e1f0c");
        assert_eq!(*encode_command(&at(7, 5, 0)).unwrap(), *b"\xa2\x64slot\x07\x67command\x05");
    }
}
