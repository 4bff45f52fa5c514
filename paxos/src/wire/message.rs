//! The encoding of protocol messages: a kind byte followed by the fields of that kind.

use super::{
    WireError,
    field::{Field, FrameReader},
    writer::FrameWriter,
};
use crate::core::Message;

macro_rules! messages {
    ($($kind:literal $name:ident { $($field:ident),* })*) => {
        impl Field for Message {
            #[inline]
            fn size_hint(&self) -> usize {
                1 + match self {
                    $(Self::$name { $($field),* } => 0 $(+ $field.size_hint())*,)*
                }
            }

            #[inline]
            fn put(&self, to: &mut FrameWriter) {
                match self {
                    $(Self::$name { $($field),* } => {
                        to.buffer.push($kind);
                        $($field.put(to);)*
                    })*
                }
            }

            #[inline]
            fn take(from: &mut FrameReader<'_>) -> Option<Self> {
                let message = match u8::take(from)? {
                    $($kind => {
                        from.message = stringify!($name);
                        Self::$name { $($field: Field::take(from)?),* }
                    })*
                    unknown => return from.fail(WireError::UnknownKind(unknown)),
                };
                if overflows(&message) {
                    return from.refuse("slot, sequence number or offset overflow");
                }
                Some(message)
            }
        }
    };
}

// A kind number must never be reused for another message or for different fields.
messages! {
    1 Canvass { ballot, chosen }
    2 CanvassReply { ballot, granted, highest, chosen }
    3 Prepare { ballot, from, released }
    4 Promise { ballot, chosen, reported }
    5 Refuse { ballot, promised }
    6 Accept { ballot, start, first, chosen, entries }
    7 Accepted { ballot, upto, chosen }
    8 Heartbeat { ballot, start, chosen, round, lease, checkpoint }
    9 HeartbeatReply { ballot, pulse }
    10 Learn { from, upto }
    11 Learned { from, chosen, entries }
    12 Forward { ballot, incarnation, first, commands }
    13 Forwarded { ballot, incarnation, expected }
    14 ReadIndex { token }
    15 ReadIndexReply { token, slot }
    16 Chosen { ballot, start, chosen }
    17 Trimmed { snapshot }
    18 FetchSnapshot { upto, offset }
    19 SnapshotChunk { upto, total, offset, data }
    30 TakeOver { ballot, start, chosen, by_hand }
    31 TransferLeadership { request, to }
    32 TransferRefused { request, reason }
    33 LeadsOn { request }
    40 Rest { ballot, start, chosen, round, checkpoint }
    41 Rests { ballot, round }
    50 ChangeMembership { token, expected, changes, force }
    51 MembershipChanged { token, result }
    52 NotAdmitted { at, membership }
    53 Members { at, membership }
    54 Drain { ballot, number }
    55 Drained { ballot, number }
    60 Diverged { ballot, right }
    61 RolledBack { ballot, incarnation, lost }
}

/// Whether the message's range of slots, sequence numbers or offsets overflows `u64`.
const fn overflows(message: &Message) -> bool {
    let (first, count) = match message {
        Message::Accept { first, entries, .. } => (first.0, entries.len()),
        Message::Learned { from, entries, .. } => (from.0, entries.len()),
        Message::Forward { first, commands, .. } => (*first, commands.len()),
        Message::SnapshotChunk { offset, data, .. } => (*offset, data.len()),
        _ => return false,
    };
    first.checked_add(count as u64).is_none()
}
