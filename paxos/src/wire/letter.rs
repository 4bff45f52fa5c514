//! Peer messages ("letters"): application data sent directly between nodes, bypassing all groups and logs.
//!
//! The prefix carries `NO_GROUP`, so release 0.1.0, which has no peer messages, drops the frame as addressed
//! to an unknown group.

use bytes::Bytes;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    writer::FrameWriter,
};
use crate::types::{GroupId, Identity};

/// The frame kind of a peer message.
const LETTER: u8 = 66;

pub(super) const NO_GROUP: GroupId = GroupId(u32::MAX);

/// The payload of a peer message.
pub(super) struct Letter(pub(super) Bytes);

pub(super) const fn is_letter(kind: u8) -> bool {
    kind == LETTER
}

impl Field for Letter {
    fn room(&self) -> usize {
        1 + self.0.room()
    }

    fn put(&self, to: &mut FrameWriter) {
        LETTER.put(to);
        self.0.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let kind = u8::take(from)?;
        if !is_letter(kind) {
            return from.fail(WireError::UnknownKind(kind));
        }
        from.message = "Letter";
        Field::take(from).map(Self)
    }
}

impl Outgoing {
    /// Encodes an application-level peer message. It uses the bulk lane, so that control messages overtake
    /// it.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::TooLarge`] if the frame would exceed the size limit.
    pub fn encode_letter(sender: Identity, letter: Bytes) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        let prefix = Prefix { cluster, from, storage, group: NO_GROUP };
        Self::of(&(prefix, Letter(letter)), Lane::Bulk)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::types::{ClusterId, NodeId, StorageId};

    #[test]
    fn a_peer_message_round_trips_and_is_not_a_protocol_message() {
        let sender = Identity { cluster: ClusterId(1), node: NodeId(2), storage: StorageId(3) };
        for letter in [Bytes::new(), Bytes::from_static(b"hello"), Bytes::from(vec![7; 100_000])] {
            let outgoing = Outgoing::encode_letter(sender, letter.clone()).unwrap();
            assert_eq!(outgoing.lane(), Lane::Bulk);
            let frames = outgoing.to_frames();
            let frame = frames.iter().next().unwrap();
            assert!(frame.is_letter() && !frame.is_beat());
            assert_eq!((frame.prefix().from, frame.letter()), (NodeId(2), Ok(letter)));
            assert_eq!(frame.message(), Err(WireError::UnknownKind(LETTER)));
        }
    }
}
