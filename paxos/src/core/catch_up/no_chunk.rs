//! Replies to [`Message::FetchSnapshot`] that carry no data.

use bytes::Bytes;

use crate::{core::message::Message, types::Slot};

/// Why a peer gets no chunk. Each reason is sent as an empty [`Message::SnapshotChunk`] with a reserved
/// `total`. Releases up to 0.2.0 know `Gone` and ignore the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoChunk {
    /// The sender does not have that snapshot.
    Gone,
    /// The sender is writing a snapshot: ask again.
    Preparing,
    /// The sender has never accepted anything at or above that slot.
    BeyondLog,
}

impl NoChunk {
    const fn total(self) -> u64 {
        match self {
            Self::Gone => 0,
            Self::Preparing => u64::MAX,
            Self::BeyondLog => u64::MAX - 1,
        }
    }

    pub(super) fn from_total(total: u64) -> Option<Self> {
        [Self::Gone, Self::Preparing, Self::BeyondLog].into_iter().find(|reason| reason.total() == total)
    }

    pub(crate) const fn message(self, upto: Slot) -> Message {
        Message::SnapshotChunk { upto, total: self.total(), offset: 0, data: Bytes::new() }
    }
}

#[cfg(feature = "runtime")]
impl Message {
    /// Whether this is [`NoChunk::Preparing`].
    pub(crate) const fn is_preparing(&self) -> bool {
        matches!(self, Self::SnapshotChunk { total, .. } if *total == NoChunk::Preparing.total())
    }
}
