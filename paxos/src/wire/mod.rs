//! The wire format of messages between nodes.
//!
//! ```text
//! frame   = magic "Px", version u8, frame length u32, crc32c u32, prefix, message
//! prefix  = cluster u64, from u64, storage u64, group u32
//! message = kind u8, the fields of that kind
//! ```
//!
//! All integers are little-endian. The checksum covers everything after it, and the fields before it are
//! validated individually. A transport checks only the header ([`Frames::verify`]); the node decodes the
//! message ([`Frame::message`]). Fields are positional, so changing a message's fields requires a new kind,
//! which older nodes reject. Large values are not copied during encoding or decoding.

#[cfg(feature = "runtime")]
pub(crate) mod audit;
mod beat;
mod field;
mod frames;
#[cfg(feature = "runtime")]
pub(crate) mod gossip;
mod message;
mod peer_message;
#[cfg(feature = "runtime")]
pub(crate) mod relay;
#[cfg(feature = "runtime")]
pub(crate) mod skip;
#[cfg(test)]
mod tests;
#[cfg(feature = "runtime")]
pub(crate) mod time;
mod writer;

use alloc::{string::String, sync::Arc};
use core::{ops::Range, slice};

use bytes::Bytes;

pub use self::frames::{Frame, Frames, frame_length};
use self::{field::Field, writer::FrameWriter};
use crate::{
    core::Message,
    types::{ClusterId, GroupId, NodeId, StorageId},
};

/// The version of the frame format. Nodes with different versions reject each other's frames.
pub const VERSION: u8 = 2;

/// The maximum frame size, in bytes. A transport may set a lower limit.
pub const MAX_FRAME_BYTES: usize = 64 << 20;

/// The length of the header that precedes the message in every frame, in bytes.
pub const PREFIX_BYTES: usize = 39;

/// The number of leading bytes that [`frame_length`] needs.
pub const LENGTH_BYTES: usize = LENGTH.end;

const MAGIC: [u8; 2] = *b"Px";
const LENGTH: Range<usize> = 3..7;
const CHECKSUM: Range<usize> = 7..11;
const CHECKSUMMED_FROM: usize = CHECKSUM.end;

/// Values up to this many bytes are copied into the frame's buffer, which is cheaper than another slice in a
/// vectored write.
const INLINE_BYTES: usize = 1024;

/// A message with its sender and group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sending node.
    pub from: NodeId,
    /// The sender's storage id.
    pub storage: StorageId,
    /// The group that the message belongs to.
    pub group: GroupId,
    /// The message.
    pub message: Message,
}

/// Which of the two connections to a peer a frame uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Small, urgent messages, which overtake bulk traffic.
    Control,
    /// Large messages that can wait.
    Bulk,
}

impl Lane {
    /// Both lanes, control first.
    pub const ALL: [Self; 2] = [Self::Control, Self::Bulk];
}

/// An error in encoding, verifying or decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The magic bytes are wrong: the sender uses a different protocol.
    #[error("not a frame: it does not begin with \"Px\"")]
    NotAFrame,
    /// The sender uses a different version of the frame format.
    #[error("frame has protocol version {found}, but this node uses version {VERSION}")]
    Version {
        /// The frame's version.
        found: u8,
    },
    /// The frame exceeds the size limit.
    #[error("frame of {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The frame's length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The frame's length does not match its header.
    #[error("frame has {found} bytes, but its header declares {told}")]
    Length {
        /// The number of bytes available.
        found: usize,
        /// The length in the header.
        told: usize,
    },
    /// The frame was corrupted in transit.
    #[error("frame is damaged: expected checksum {told:08x}, computed {found:08x}")]
    Checksum {
        /// The checksum computed from the received bytes.
        found: u32,
        /// The checksum in the header.
        told: u32,
    },
    /// The message kind is unknown, usually because the sender runs a newer version.
    #[error("message of unknown kind {0}")]
    UnknownKind(u8),
    /// The checksum is valid but the message is malformed, which indicates a bug in the sender.
    #[error("malformed {message} message: {detail}")]
    Malformed {
        /// The message's name.
        message: &'static str,
        /// A description of the error.
        detail: String,
    },
}

/// An outgoing frame, encoded once for all receivers. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Outgoing {
    lane: Lane,
    parts: Parts,
    bytes: usize,
}

/// The buffers of a frame. Most frames have only one, so that case avoids allocating a list.
#[derive(Clone, Debug)]
enum Parts {
    One(Bytes),
    Many(Arc<[Bytes]>),
}

impl Outgoing {
    /// Encodes a message. Fails only with [`WireError::TooLarge`].
    pub fn encode(envelope: &Envelope) -> Result<Self, WireError> {
        let lane = if envelope.message.is_bulk() { Lane::Bulk } else { Lane::Control };
        Self::of(envelope, lane)
    }

    /// Builds a frame from `contents`, which start at the cluster id.
    fn of(contents: &impl Field, lane: Lane) -> Result<Self, WireError> {
        let mut writer = FrameWriter::new(contents.size_hint());
        contents.put(&mut writer);
        writer.finish(lane)
    }

    /// The lane on which to send the frame.
    pub const fn lane(&self) -> Lane {
        self.lane
    }

    /// The consecutive parts of the frame, for a vectored write.
    pub fn parts(&self) -> &[Bytes] {
        match &self.parts {
            Parts::One(whole) => slice::from_ref(whole),
            Parts::Many(parts) => parts,
        }
    }

    /// The length of the whole frame in bytes.
    pub const fn len(&self) -> usize {
        self.bytes
    }

    /// Always false: a frame has at least a prefix.
    pub const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The frame in its received form, for in-process transports. Copies unless the frame has a single part.
    pub fn to_frames(&self) -> Frames {
        Frames::trusted(self.to_bytes())
    }

    /// The frame as contiguous bytes. Copies unless the frame has a single part.
    pub fn to_bytes(&self) -> Bytes {
        match &self.parts {
            Parts::One(whole) => whole.clone(),
            Parts::Many(parts) => parts.concat().into(),
        }
    }
}

/// The sender and group that precede every message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sending node.
    pub from: NodeId,
    /// The sender's storage id.
    pub storage: StorageId,
    /// The group that the message belongs to.
    pub group: GroupId,
}
