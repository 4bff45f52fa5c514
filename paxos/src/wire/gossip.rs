//! What a node repeats to all its peers while there is anything to report.
//!
//! The prefix carries `NO_GROUP`, as for peer messages.

use alloc::vec::Vec;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    peer_message::NO_GROUP,
    writer::FrameWriter,
};
use crate::types::{Identity, NodeId};

pub(super) const KIND: u8 = 252;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gossip {
    /// The sender's log waits for free space, or its disk hangs.
    pub(crate) is_disk_stalled: bool,
    /// For each node, when its maintenance was last set and when that ends, in Unix milliseconds.
    pub(crate) maintenance: Vec<(NodeId, (u64, u64))>,
    /// The groups for whose commits a watcher or feed on the sender waits.
    pub(crate) awaited: Vec<u64>,
}

impl Field for Gossip {
    fn size_hint(&self) -> usize {
        2 + self.maintenance.size_hint() + self.awaited.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        KIND.put(to);
        self.is_disk_stalled.put(to);
        self.maintenance.put(to);
        self.awaited.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let _kind = u8::take(from)?;
        from.message = "Gossip";
        Some(Self {
            is_disk_stalled: Field::take(from)?,
            maintenance: Field::take(from)?,
            awaited: Field::take(from)?,
        })
    }
}

impl Outgoing {
    pub(crate) fn encode_gossip(sender: Identity, gossip: Gossip) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        Self::of(&(Prefix { cluster, from, storage, group: NO_GROUP }, gossip), Lane::Control)
    }
}
