//! Letters: what the service on one node says to the service on another, past all groups and their logs.
//!
//! Where a message names its group stands one that there never is: a node of the first release, which knows no letters, drops
//! them as it drops what is for groups that it does not serve.

use bytes::Bytes;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    writer::FrameWriter,
};
use crate::types::{GroupId, Identity};

/// The number of the kind, behind those of beats.
const LETTER: u8 = 66;

pub(super) const NO_GROUP: GroupId = GroupId(u32::MAX);

/// What a frame of this kind holds.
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
    /// Encodes a letter of this node. It is bulk: however many there are, the groups' urgent messages overtake them.
    ///
    /// # Errors
    ///
    /// [`WireError::TooLarge`].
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
    fn a_letter_comes_back_as_it_was_and_is_no_message() {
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
