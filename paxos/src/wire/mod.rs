//! Frames: how messages look on the wire.
//!
//! ```text
//! frame   = magic "Px", version u8, frame length u32, crc32c u32, prefix, message
//! prefix  = cluster u64, from u64, storage u64, group u32
//! message = kind u8, the fields of that kind one after the other
//! ```
//!
//! All integers are little-endian. The checksum covers all that follows it; what stands before it is checked by itself.
//! Everything that a transport has to check stands at the beginning ([`Frames::verify`]), so only the node looks at the
//! message ([`Frame::message`]). Fields have no names, so a message that gets other fields gets a new kind, which an older
//! node refuses. Large values are neither copied when a frame is encoded nor when it is decoded.

#[cfg(feature = "runtime")]
pub(crate) mod audit;
mod beat;
mod field;
mod frames;
mod letter;
mod message;
#[cfg(test)]
mod tests;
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

/// The version of the frame format. Nodes that speak different versions refuse each other.
pub const VERSION: u8 = 2;

/// The largest frame there is, in bytes. A transport may allow less.
pub const MAX_FRAME_BYTES: usize = 64 << 20;

/// The length of what begins every frame, up to the message, in bytes.
pub const PREFIX_BYTES: usize = 39;

/// How many bytes of a frame [`frame_length`] needs.
pub const LENGTH_BYTES: usize = LENGTH.end;

const MAGIC: [u8; 2] = *b"Px";
const LENGTH: Range<usize> = 3..7;
const CHECKSUM: Range<usize> = 7..11;
const CHECKSUMMED_FROM: usize = CHECKSUM.end;

/// Values up to this length, in bytes, are copied next to the other fields: that costs less than one more piece in a
/// vectored write.
const INLINE_BYTES: usize = 1024;

/// A message with everything that must travel around it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sending node.
    pub from: NodeId,
    /// The sender's disk.
    pub storage: StorageId,
    /// The group that the message belongs to.
    pub group: GroupId,
    /// The message.
    pub message: Message,
}

/// Which of the two connections to a peer a frame uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Small, urgent and in order: overtakes bulk.
    Control,
    /// Large and patient.
    Bulk,
}

impl Lane {
    /// Both lanes, the urgent one first.
    pub const ALL: [Self; 2] = [Self::Control, Self::Bulk];
}

/// What is wrong with a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The bytes do not begin as a frame does: the sender speaks another protocol.
    #[error("not a frame: it does not begin with \"Px\"")]
    NotAFrame,
    /// The sender speaks another version of the protocol.
    #[error("frame of protocol version {found}, this node speaks version {VERSION}")]
    Version {
        /// The frame's version.
        found: u8,
    },
    /// The frame is larger than is allowed.
    #[error("frame of {bytes} bytes, at most {max} are allowed")]
    TooLarge {
        /// The frame's length.
        bytes: usize,
        /// The bound.
        max: usize,
    },
    /// The frame's length is not the one that its prefix tells.
    #[error("frame of {found} bytes tells that it has {told}")]
    Length {
        /// The number of bytes at hand.
        found: usize,
        /// The number in the prefix.
        told: usize,
    },
    /// The frame was damaged on its way.
    #[error("frame is damaged: its checksum is {told:08x}, its bytes have {found:08x}")]
    Checksum {
        /// The checksum of the bytes at hand.
        found: u32,
        /// The checksum in the prefix.
        told: u32,
    },
    /// No message of this kind is known; a newer node sent it, as a rule.
    #[error("message of unknown kind {0}")]
    UnknownKind(u8),
    /// The message's contents contradict the format although the checksum holds: a defect of the sender.
    #[error("malformed {message} message: {detail}")]
    Malformed {
        /// The message's name.
        message: &'static str,
        /// What is wrong.
        detail: String,
    },
}

/// A frame on its way out, encoded once for all receivers. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Outgoing {
    lane: Lane,
    parts: Parts,
    bytes: usize,
}

/// Most frames have a single part, which needs no list.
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

    /// The frame with these contents, from its cluster on.
    fn of(contents: &impl Field, lane: Lane) -> Result<Self, WireError> {
        let mut writer = FrameWriter::new(contents.room());
        contents.put(&mut writer);
        writer.finish(lane)
    }

    /// Which connection to use.
    pub const fn lane(&self) -> Lane {
        self.lane
    }

    /// The frame in pieces, for a vectored write; their concatenation is the frame.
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

    /// Whether the frame has no bytes; never true of an encoded message.
    pub const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The frame as it arrives, for transports within a process. Copies unless the frame has a single part.
    pub fn to_frames(&self) -> Frames {
        Frames::trusted(self.to_bytes())
    }

    /// The frame in one piece. Copies unless the frame has a single part.
    pub fn to_bytes(&self) -> Bytes {
        match &self.parts {
            Parts::One(whole) => whole.clone(),
            Parts::Many(parts) => parts.concat().into(),
        }
    }
}

/// What stands before every message: what a transport needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sending node.
    pub from: NodeId,
    /// The sender's disk.
    pub storage: StorageId,
    /// The group that the message belongs to.
    pub group: GroupId,
}
