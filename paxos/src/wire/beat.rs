//! Beats: heartbeats between nodes rather than replicas. They have their own frame kinds and belong to no
//! group.
//!
//! A beat reuses the prefix's group field to state its sender's library version; see `cluster::version`.

use alloc::format;

use bytes::Bytes;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    writer::FrameWriter,
};
use crate::{
    peers::{Announcement, Beat},
    types::{GroupId, Identity},
};

/// The frame kinds of a plain beat and of a beat with an announcement.
const BEAT: u8 = 64;
const ANNOUNCING_BEAT: u8 = 65;

/// The prefix's group field in a beat that states no version.
const UNSTATED: GroupId = GroupId(1);

/// The contents of a beat frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BeatFrame {
    pub(super) beat: Beat,
    pub(super) announcement: Option<Announcement>,
}

pub(super) const fn is_beat(kind: u8) -> bool {
    matches!(kind, BEAT | ANNOUNCING_BEAT)
}

impl Field for Beat {
    fn size_hint(&self) -> usize {
        self.incarnation.size_hint() + self.sent_micros.size_hint() + self.echo.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        self.incarnation.put(to);
        self.sent_micros.put(to);
        self.echo.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        Some(Self {
            incarnation: Field::take(from)?,
            sent_micros: Field::take(from)?,
            echo: Field::take(from)?,
        })
    }
}

impl Field for Announcement {
    fn size_hint(&self) -> usize {
        self.clock_millis.size_hint() + self.facts.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        self.clock_millis.put(to);
        self.facts.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let (clock_millis, metadata) = <(u64, Bytes)>::take(from)?;
        if metadata.len() > Self::MAX_METADATA_BYTES {
            return from.refuse(format!("an announcement of {} bytes exceeds the limit", metadata.len()));
        }
        // Copy, because a long-lived slice would pin the whole receive buffer.
        Some(Self { clock_millis, facts: Bytes::copy_from_slice(&metadata) })
    }
}

impl Field for BeatFrame {
    fn size_hint(&self) -> usize {
        1 + self.beat.size_hint() + self.announcement.as_ref().map_or(0, Field::size_hint)
    }

    fn put(&self, to: &mut FrameWriter) {
        let kind = if self.announcement.is_some() { ANNOUNCING_BEAT } else { BEAT };
        kind.put(to);
        self.beat.put(to);
        if let Some(announcement) = &self.announcement {
            announcement.put(to);
        }
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let kind = u8::take(from)?;
        if !is_beat(kind) {
            return from.fail(WireError::UnknownKind(kind));
        }
        from.message = "Beat";
        let beat = Field::take(from)?;
        let announcement = if kind == ANNOUNCING_BEAT { Some(Field::take(from)?) } else { None };
        Some(Self { beat, announcement })
    }
}

impl Outgoing {
    /// Encodes a beat. Never fails, because a beat is small.
    pub fn encode_beat(sender: Identity, beat: &Beat) -> Result<Self, WireError> {
        Self::encode_stating_beat(sender, UNSTATED, *beat, None)
    }

    /// Encodes a beat with an announcement.
    pub fn encode_announcing_beat(
        sender: Identity,
        beat: &Beat,
        announcement: Announcement,
    ) -> Result<Self, WireError> {
        Self::encode_stating_beat(sender, UNSTATED, *beat, Some(announcement))
    }

    pub(crate) fn encode_stating_beat(
        sender: Identity,
        statement: GroupId,
        beat: Beat,
        announcement: Option<Announcement>,
    ) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        let prefix = Prefix { cluster, from, storage, group: statement };
        Self::of(&(prefix, BeatFrame { beat, announcement }), Lane::Control)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{string::ToString, vec};

    use super::*;
    use crate::{
        peers::Echo,
        types::{ClusterId, Incarnation, NodeId, StorageId},
    };

    const SENDER: Identity = Identity { cluster: ClusterId(1), node: NodeId(2), storage: StorageId(3) };

    const fn beat(echo: Option<Echo>) -> Beat {
        Beat { incarnation: Incarnation(7), sent_micros: 8, echo }
    }

    #[test]
    fn a_beat_round_trips_and_is_not_a_protocol_message() {
        let echo = Echo { incarnation: Incarnation(4), sent_micros: 5, held_micros: 6 };
        let announcement = Announcement { clock_millis: 9, facts: Bytes::from_static(b"facts") };
        for (echo, announcement) in [
            (None, None),
            (Some(echo), None),
            (None, Some(announcement.clone())),
            (Some(echo), Some(announcement)),
        ] {
            let outgoing = match announcement.clone() {
                None => Outgoing::encode_beat(SENDER, &beat(echo)),
                Some(announcement) => Outgoing::encode_announcing_beat(SENDER, &beat(echo), announcement),
            };
            let frames = outgoing.unwrap().to_frames();
            let frame = frames.iter().next().unwrap();
            assert!(frame.is_beat() && frame.len() < 128, "{}", frame.len());
            assert_eq!((frame.prefix().from, frame.beat()), (NodeId(2), Ok(beat(echo))));
            assert_eq!(frame.announcement(), Ok(announcement));
            assert!(matches!(frame.message(), Err(WireError::UnknownKind(BEAT | ANNOUNCING_BEAT))));
        }
    }

    #[test]
    fn an_oversized_announcement_is_refused() {
        let metadata = Bytes::from(vec![0; Announcement::MAX_METADATA_BYTES + 1]);
        let announcement = Announcement { clock_millis: 0, facts: metadata };
        let frames = Outgoing::encode_announcing_beat(SENDER, &beat(None), announcement).unwrap().to_frames();
        let refused = frames.iter().next().unwrap().beat().unwrap_err();
        assert!(refused.to_string().contains("announcement of 1025 bytes"), "{refused}");
    }
}
