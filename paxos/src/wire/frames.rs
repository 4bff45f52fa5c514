//! Incoming frames. Bytes are verified once on arrival, and the type [`Frames`] records that they were.

use bytes::{Buf, Bytes};

use super::{
    CHECKSUM, CHECKSUMMED_FROM, LENGTH, MAGIC, MAX_FRAME_BYTES, PREFIX_BYTES, Prefix, VERSION, WireError,
    beat::{self, BeatFrame},
    field::{Field, FrameReader},
    peer_message::{self, PeerMessage},
};
use crate::{
    core::Message,
    peers::{Announcement, Beat},
};

/// One or more complete, concatenated frames whose checksums were verified or that never left the process.
/// Cloning is cheap.
///
/// The messages in them have not been decoded or validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frames(Bytes);

impl Frames {
    /// Verifies received bytes, which must end at a frame boundary.
    ///
    /// # Errors
    ///
    /// Returns the error of the first invalid frame. The valid frames before it are discarded too.
    pub fn verify(bytes: Bytes) -> Result<Self, WireError> {
        let mut rest = &bytes[..];
        loop {
            let declared = frame_length(rest, MAX_FRAME_BYTES)?.unwrap_or(PREFIX_BYTES);
            let Some((frame, behind)) = rest.split_at_checked(declared) else {
                let found = rest.len();
                return Err(WireError::Length { found, told: declared });
            };
            let found = crc32c::crc32c(&frame[CHECKSUMMED_FROM..]);
            let declared = (&frame[CHECKSUM]).get_u32_le();
            if found != declared {
                return Err(WireError::Checksum { found, told: declared });
            }
            if behind.is_empty() {
                return Ok(Self(bytes));
            }
            rest = behind;
        }
    }

    /// Wraps a locally encoded frame, which needs no verification.
    pub(super) const fn trusted(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// Iterates over the frames in order.
    pub fn iter(&self) -> impl Iterator<Item = Frame<'_>> {
        let mut rest = &self.0[..];
        core::iter::from_fn(move || {
            let length = { rest.get(LENGTH)? }.get_u32_le() as usize;
            let (bytes, behind) = rest.split_at_checked(length)?;
            rest = behind;
            let all = &self.0;
            Some(Frame { all, bytes })
        })
    }

    /// The total length of the frames, in bytes.
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Always false: there is at least one frame.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// One frame of a [`Frames`].
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    all: &'a Bytes,
    pub(super) bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame's sender and group.
    pub fn prefix(&self) -> Prefix {
        Prefix::take(&mut self.from(CHECKSUMMED_FROM))
            .expect("`frame_length` guarantees that every frame has a prefix")
    }

    /// Whether it holds a [`beat`](Self::beat) instead of a [`message`](Self::message).
    pub fn is_beat(&self) -> bool {
        self.bytes.get(PREFIX_BYTES).copied().is_some_and(beat::is_beat)
    }

    /// Decodes the frame as a protocol message. Entries and commands are slices of the received bytes.
    ///
    /// # Errors
    ///
    /// Fails if the message is unknown or malformed, which means that the sender is newer or has a bug.
    pub fn message(&self) -> Result<Message, WireError> {
        self.from(PREFIX_BYTES).take_all()
    }

    /// Decodes the frame as a beat, a node-level heartbeat.
    ///
    /// # Errors
    ///
    /// As for [`message`](Self::message).
    pub fn beat(&self) -> Result<Beat, WireError> {
        self.beat_frame().map(|frame| frame.beat)
    }

    /// Decodes the announcement attached to a beat, if any.
    ///
    /// # Errors
    ///
    /// As for [`message`](Self::message).
    pub fn announcement(&self) -> Result<Option<Announcement>, WireError> {
        self.beat_frame().map(|frame| frame.announcement)
    }

    /// Whether it holds a [`peer_message`](Self::peer_message) instead of a [`message`](Self::message).
    pub fn is_peer_message(&self) -> bool {
        self.bytes.get(PREFIX_BYTES).copied().is_some_and(peer_message::is_peer_message)
    }

    /// Decodes the frame as an application-level peer message. The result is a slice of the received bytes.
    ///
    /// # Errors
    ///
    /// As for [`message`](Self::message).
    pub fn peer_message(&self) -> Result<Bytes, WireError> {
        self.from(PREFIX_BYTES).take_all().map(|PeerMessage(payload)| payload)
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_audit(&self) -> bool {
        matches!(self.bytes.get(PREFIX_BYTES), Some(&(super::audit::KIND | super::audit::EXTENSION_KIND)))
    }

    /// Decodes a frame for which [`is_audit`](Self::is_audit) holds.
    #[cfg(feature = "runtime")]
    pub(crate) fn audit(&self) -> Result<(crate::GroupId, super::audit::AuditMessage), WireError> {
        self.from(PREFIX_BYTES).take_all().map(|super::audit::Audit(group, message)| (group, message))
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_skip(&self) -> bool {
        self.bytes.get(PREFIX_BYTES) == Some(&super::skip::KIND)
    }

    /// Whether the sender must have passed the node's identity check. Beats are how it does that, and messages to a
    /// host pass its screen instead.
    #[cfg(feature = "runtime")]
    pub(crate) fn needs_known_sender(&self) -> bool {
        self.is_peer_message() || self.is_skip() || self.is_gossip() || self.is_relayed()
    }

    /// Decodes a frame for which [`is_skip`](Self::is_skip) holds.
    #[cfg(feature = "runtime")]
    pub(crate) fn skip(&self) -> Result<super::skip::SkipFrame, WireError> {
        self.from(PREFIX_BYTES).take_all()
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_gossip(&self) -> bool {
        self.bytes.get(PREFIX_BYTES) == Some(&super::gossip::KIND)
    }

    /// Decodes a frame for which [`is_gossip`](Self::is_gossip) holds.
    #[cfg(feature = "runtime")]
    pub(crate) fn gossip(&self) -> Result<super::gossip::Gossip, WireError> {
        self.from(PREFIX_BYTES).take_all()
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is_time(&self) -> bool {
        matches!(self.bytes.get(PREFIX_BYTES), Some(&(super::time::KIND | super::time::ESTIMATE_KIND)))
    }

    /// Decodes a frame for which [`is_time`](Self::is_time) holds.
    #[cfg(feature = "runtime")]
    pub(crate) fn time(&self) -> Result<(super::time::Report, Beat), WireError> {
        self.from(PREFIX_BYTES).take_all()
    }

    fn beat_frame(&self) -> Result<BeatFrame, WireError> {
        self.from(PREFIX_BYTES).take_all()
    }

    /// The frame's length in bytes.
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Always false: a frame has at least a prefix.
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn from(&self, start: usize) -> FrameReader<'a> {
        FrameReader::new(self.all, &self.bytes[start..])
    }
}

/// The length of the frame that starts with `bytes`, or `None` if fewer than
/// [`LENGTH_BYTES`](super::LENGTH_BYTES) are available.
///
/// Intended for stream codecs. Fails as soon as the bytes cannot be the start of a frame of at most
/// `max_frame_bytes`.
pub fn frame_length(bytes: &[u8], max_frame_bytes: usize) -> Result<Option<usize>, WireError> {
    if !bytes.iter().zip(MAGIC).all(|(found, expected)| *found == expected) {
        return Err(WireError::NotAFrame);
    }
    if let Some(version) = bytes.get(2)
        && *version != VERSION
    {
        return Err(WireError::Version { found: *version });
    }
    let Some(length) = bytes.get(LENGTH) else {
        return Ok(None);
    };
    let length = { length }.get_u32_le() as usize;
    let max = max_frame_bytes.min(MAX_FRAME_BYTES);
    if length > max {
        return Err(WireError::TooLarge { bytes: length, max });
    }
    if length < PREFIX_BYTES {
        return Err(WireError::Length { found: PREFIX_BYTES, told: length });
    }
    Ok(Some(length))
}
