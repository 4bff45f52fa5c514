//! Peer messages: application data sent directly between nodes, bypassing all groups and logs.
//!
//! The prefix carries `NO_GROUP`.

use bytes::Bytes;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    writer::FrameWriter,
};
use crate::types::{GroupId, Identity};

/// The frame kind of a peer message.
const PEER_MESSAGE: u8 = 66;

pub(super) const NO_GROUP: GroupId = GroupId(u32::MAX);

/// The payload of a peer message.
pub(super) struct PeerMessage(pub(super) Bytes);

pub(super) const fn is_peer_message(kind: u8) -> bool {
    kind == PEER_MESSAGE
}

impl Field for PeerMessage {
    fn size_hint(&self) -> usize {
        1 + self.0.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        PEER_MESSAGE.put(to);
        self.0.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let kind = u8::take(from)?;
        if !is_peer_message(kind) {
            return from.fail(WireError::UnknownKind(kind));
        }
        from.message = "PeerMessage";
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
    pub fn encode_peer_message(sender: Identity, payload: Bytes) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        let prefix = Prefix { cluster, from, storage, group: NO_GROUP };
        Self::of(&(prefix, PeerMessage(payload)), Lane::Bulk)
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
        for payload in [Bytes::new(), Bytes::from_static(b"hello"), Bytes::from(vec![7; 100_000])] {
            let outgoing = Outgoing::encode_peer_message(sender, payload.clone()).unwrap();
            assert_eq!(outgoing.lane(), Lane::Bulk);
            let frames = outgoing.to_frames();
            let frame = frames.iter().next().unwrap();
            assert!(frame.is_peer_message() && !frame.is_beat());
            assert_eq!((frame.prefix().from, frame.peer_message()), (NodeId(2), Ok(payload)));
            assert_eq!(frame.message(), Err(WireError::UnknownKind(PEER_MESSAGE)));
        }
    }
}
