//! Messages added after release 0.2.1.
//!
//! [`Message`] is exhaustive, and 0.2.1 rejects unknown kinds. An extension therefore travels as a
//! [`Message::Forward`] at [`Ballot::ZERO`], which no leader has, so that 0.2.1 ignores it. `first` holds the
//! kind, and `commands` the payload. Every extension must be optional, because its receiver may ignore it.
//!
//! | extensions | purpose |
//! |---|---|
//! | evidence | detects rolled-back disks |
//! | endorsement | precedes a `ReadIndex` |
//! | `Window`, `Wait` | flow control of a transfer |
//! | survey, fitness, ping, pong, handover | leader placement |
//! | `AskStored`, `Stored` | confirm to a witness how much of the log is durable |

use alloc::vec::Vec;

use bytes::Bytes;

use super::message::Message;
use crate::types::{Ballot, Incarnation};

macro_rules! extensions {
    ($($(#[$doc:meta])* $number:literal $kind:ident $name:literal)*) => {
        /// The kind of an extension.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Extension {
            $($(#[$doc])* $kind = $number,)*
            /// A kind from a later release.
            Unknown = 255,
        }

        impl Extension {
            const fn of(number: u64) -> Self {
                match number {
                    $($number => Self::$kind,)*
                    _ => Self::Unknown,
                }
            }

            pub(super) const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                    Self::Unknown => "unknown_extension",
                }
            }
        }
    };
}

// A number must never be reused for another kind.
extensions! {
    /// The sender's [evidence](super::evidence).
    0 Evidence "evidence"
    // The signals of leader placement.
    1 Survey "survey"
    2 Ping "ping"
    3 Pong "pong"
    4 Fitness "fitness"
    5 Handover "handover"
    /// The bytes that the sender takes in answer to its next request: see [`serving`](super::serving).
    10 Window "window"
    /// The sender's answer to a request is in flight.
    11 Wait "wait"
    /// A follower's [vote](super::requests::Endorsement) for its next `ReadIndex`.
    20 Endorsement "endorsement"
    /// A [witness](super::witness) asks how much of the log the receiver has stored.
    30 AskStored "ask_stored"
    /// The answer: a snapshot header at a slot up to which the sender's commit index is durable.
    31 Stored "stored"
}

impl Extension {
    /// Whether the receiver would obey this or store its contents.
    pub(crate) const fn has_authority(self) -> bool {
        !matches!(self, Self::Window | Self::Wait | Self::AskStored)
    }

    /// Whether a node that may not vote yet needs this to catch up.
    pub(super) const fn serves_catch_up(self) -> bool {
        !self.has_authority() || matches!(self, Self::Stored)
    }

    /// Wraps `payload` in a message of this kind.
    pub(super) fn message(self, payload: Vec<Bytes>) -> Message {
        let first = self as u64;
        Message::Forward { ballot: Ballot::ZERO, incarnation: Incarnation(0), first, commands: payload }
    }
}

impl Message {
    /// The kind and payload, if this is an extension.
    pub(crate) const fn as_extension(&self) -> Option<(Extension, &[Bytes])> {
        match self {
            Self::Forward { ballot: Ballot::ZERO, first, commands, .. } => {
                Some((Extension::of(*first), commands.as_slice()))
            }
            _ => None,
        }
    }
}
