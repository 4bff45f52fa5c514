//! The frames that cross a broken link by way of a third node: see [`relay`](crate::cluster::relay).
//!
//! ```text
//! relayed  = kind 253, origin endpoint, target endpoint, is_bulk u8, length u32, a complete frame or nothing
//! endpoint = node u64, crc32c of its address u32
//! ```
//!
//! The prefix names the sender of this hop. It carries `NO_GROUP`.

use bytes::Bytes;

use super::{
    Frame, Frames, Lane, Outgoing, PREFIX_BYTES, Prefix, WireError, beat,
    field::{Field, FrameReader},
    peer_message::{self, NO_GROUP},
    writer::FrameWriter,
};
use crate::types::{Identity, NodeId};

const KIND: u8 = 253;

/// The kind of [`Message::Canvass`](crate::core::Message::Canvass).
const CANVASS: u8 = 1;

/// Whether the frame that starts with `bytes` may be relayed.
fn is_relayable(bytes: &[u8]) -> bool {
    bytes.get(PREFIX_BYTES).is_some_and(|&kind| {
        !(matches!(kind, KIND | CANVASS) || beat::is_beat(kind) || peer_message::is_peer_message(kind))
    })
}

impl Frame<'_> {
    pub(crate) fn is_relayed(&self) -> bool {
        self.bytes.get(PREFIX_BYTES) == Some(&KIND)
    }

    /// Decodes a frame for which [`is_relayed`](Self::is_relayed) holds.
    pub(crate) fn relayed(&self) -> Result<Relayed, WireError> {
        self.from(PREFIX_BYTES).take_all()
    }
}

/// A node, and the address at which the frame's origin expects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    address: u32,
}

impl Endpoint {
    pub(crate) fn new(node: NodeId, address: &str) -> Self {
        Self { node, address: crc32c::crc32c(address.as_bytes()) }
    }
}

/// The contents of a frame of this kind.
#[derive(Clone, Debug)]
pub(crate) struct Relayed {
    pub(crate) origin: Endpoint,
    pub(crate) target: Endpoint,
    lane: Lane,
    /// Empty in a probe.
    frame: Bytes,
}

impl Relayed {
    pub(crate) const fn probe(origin: Endpoint, target: Endpoint) -> Self {
        Self { origin, target, lane: Lane::Control, frame: Bytes::new() }
    }

    /// `None` if frames of that kind are never relayed.
    pub(crate) fn wrap(origin: Endpoint, target: Endpoint, frame: &Outgoing) -> Option<Self> {
        let wrapped = || Self { origin, target, lane: frame.lane(), frame: frame.to_bytes() };
        is_relayable(frame.parts().first()?).then(wrapped)
    }

    pub(crate) const fn is_probe(&self) -> bool {
        self.frame.is_empty()
    }

    /// The enclosed frame. Fails unless it is one intact frame that the origin may have relayed.
    pub(crate) fn into_frame(self) -> Result<Frames, WireError> {
        let is_relayable = is_relayable(&self.frame);
        let frames = Frames::verify(self.frame)?;
        let is_whole =
            |frame: Frame<'_>| frame.len() == frames.len() && frame.prefix().from == self.origin.node;
        if is_relayable && frames.iter().all(is_whole) {
            return Ok(frames);
        }
        let detail = "expected one frame between replicas, from the origin".into();
        Err(WireError::Malformed { message: "Relayed", detail })
    }

    /// Encodes the frame for its next hop.
    pub(crate) fn encode(self, sender: Identity) -> Result<Outgoing, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        let lane = self.lane;
        Outgoing::of(&(Prefix { cluster, from, storage, group: NO_GROUP }, self), lane)
    }
}

impl Field for Endpoint {
    fn size_hint(&self) -> usize {
        (self.node, self.address).size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        (self.node, self.address).put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        Field::take(from).map(|(node, address)| Self { node, address })
    }
}

impl Field for Relayed {
    fn size_hint(&self) -> usize {
        2 + (self.origin, self.target).size_hint() + self.frame.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        ((KIND, (self.origin, self.target)), self.lane == Lane::Bulk).put(to);
        self.frame.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        from.message = "Relayed";
        let ((_kind, (origin, target)), is_bulk) = <((u8, _), bool)>::take(from)?;
        let lane = if is_bulk { Lane::Bulk } else { Lane::Control };
        Some(Self { origin, target, lane, frame: Field::take(from)? })
    }
}
