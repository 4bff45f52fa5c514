//! The frames in which replicas compare state digests.
//!
//! ```text
//! audit = kind 255, group u32, type u8, the fields of that type
//! ```
//!
//! The prefix carries `NO_GROUP`, as for peer messages, so releases up to 0.2.0 count the frame as addressed
//! to an unknown group rather than as malformed.

use core::time::Duration;

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    peer_message::NO_GROUP,
    writer::FrameWriter,
};
use crate::types::{GroupId, Identity, Slot};

pub(super) const KIND: u8 = 255;

/// Identifies one comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Round {
    pub(crate) slot: Slot,
    /// Distinguishes comparisons at the same slot.
    pub(crate) nonce: u64,
}

/// One replica's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) digest: u64,
    pub(crate) is_stable: bool,
    /// The time taken to compute the digest.
    pub(crate) cost: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditMessage {
    /// A member asks the leader for a comparison. An urgent request bypasses the limit on time spent
    /// computing digests.
    Request { is_urgent: bool },
    /// The leader asks all members for their digests.
    Start(Round),
    /// A member sends its digest to all others.
    Report(Round, Report),
}

/// The contents of a frame of this kind.
pub(super) struct Audit(pub(super) GroupId, pub(super) AuditMessage);

impl Field for Audit {
    fn size_hint(&self) -> usize {
        // Enough for the largest type.
        48
    }

    fn put(&self, to: &mut FrameWriter) {
        (KIND, self.0).put(to);
        match self.1 {
            AuditMessage::Request { is_urgent } => (0_u8, is_urgent).put(to),
            AuditMessage::Start(Round { slot, nonce }) => (1_u8, (slot, nonce)).put(to),
            AuditMessage::Report(Round { slot, nonce }, Report { digest, is_stable, cost }) => {
                (2_u8, (slot, nonce)).put(to);
                (digest, (is_stable, cost)).put(to);
            }
        }
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        from.message = "Audit";
        let (_kind, group) = <(u8, GroupId)>::take(from)?;
        let round = |(slot, nonce)| Round { slot, nonce };
        let message = match u8::take(from)? {
            0 => AuditMessage::Request { is_urgent: Field::take(from)? },
            1 => AuditMessage::Start(round(Field::take(from)?)),
            2 => {
                let (at, (digest, (is_stable, cost))) = Field::take(from)?;
                AuditMessage::Report(round(at), Report { digest, is_stable, cost })
            }
            _ => return from.refuse("unknown audit type"),
        };
        Some(Self(group, message))
    }
}

impl Outgoing {
    /// Uses the control lane, so that a `Start` is not overtaken by a later commit index.
    pub(crate) fn encode_audit(
        sender: Identity,
        group: GroupId,
        message: AuditMessage,
    ) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        Self::of(&(Prefix { cluster, from, storage, group: NO_GROUP }, Audit(group, message)), Lane::Control)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, NodeId, StorageId};

    #[test]
    fn audit_messages_round_trip_in_frames_that_older_releases_route_to_no_group() {
        let sender = Identity { cluster: ClusterId(1), node: NodeId(2), storage: StorageId(3) };
        let round = Round { slot: Slot(5), nonce: 6 };
        let report = Report { digest: 7, is_stable: true, cost: Duration::from_millis(8) };
        let request = AuditMessage::Request { is_urgent: true };
        for message in [request, AuditMessage::Start(round), AuditMessage::Report(round, report)] {
            let frames = Outgoing::encode_audit(sender, GroupId(4), message).unwrap().to_frames();
            let frame = frames.iter().next().unwrap();
            assert!(frame.is_audit() && !frame.is_beat() && !frame.is_peer_message());
            assert_eq!((frame.prefix().group, frame.audit()), (NO_GROUP, Ok((GroupId(4), message))));
        }
    }
}
