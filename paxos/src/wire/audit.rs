//! The frames in which replicas compare state digests.
//!
//! ```text
//! audit = kind 255, group u32, type u8, the fields of that type
//!       | kind 250, group u32, an `Extension` as bytes of CBOR
//! ```
//!
//! The prefix carries `NO_GROUP`, as for peer messages.

use alloc::{boxed::Box, string::String, vec::Vec};
use core::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    peer_message::NO_GROUP,
    writer::FrameWriter,
};
use crate::{
    recovery::listing::{Listing, Scope},
    state_machine::row_digests::RowDigests,
    types::{GroupId, Identity, NodeId, Slot},
};

pub(super) const KIND: u8 = 255;
pub(super) const EXTENSION_KIND: u8 = 250;

const FULL: u64 = 1 << 63;

/// Identifies one comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) slot: Slot,
    /// Distinguishes comparisons at the same slot.
    pub(crate) nonce: u64,
}

impl Round {
    /// A digest that a replica computes only for itself. A leader's nonce is its uptime, so it is never 0.
    pub(crate) const fn local(slot: Slot) -> Self {
        Self { slot, nonce: 0 }
    }

    pub(crate) const fn full(self) -> Self {
        Self { nonce: self.nonce | FULL, ..self }
    }

    /// Whether the replicas also hash their whole contents.
    pub(crate) const fn is_full(self) -> bool {
        self.nonce & FULL != 0
    }
}

/// One replica's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) digest: u64,
    /// Moves into the basis before the report is sent; see [`is_stable`](Self::is_stable). Release 0.3.0 requires the
    /// field.
    pub(crate) is_stable: bool,
    /// The time taken to compute the digest.
    pub(crate) cost: Duration,
    pub(crate) strict: Strict,
    /// `None` until the report is signed. The field is required, so that no report of an old release is counted.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(crate) basis: Option<Basis>,
    #[serde(default)]
    pub(crate) rows: Option<RowDigests>,
}

/// What decides whether a report is independent of an equal one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    is_stable: bool,
    /// Since its state was loaded, the sender has been equal to all replicas, which all had its release.
    pub(crate) has_agreed: bool,
    /// The sender's process has applied the whole log.
    pub(crate) is_from_start: bool,
    status: Status,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    succession: Option<Succession>,
}

/// Describes a replica that has taken over the state of another executable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Succession {
    /// That executable has computed the state up to this slot. No client has seen the results since.
    Waiting(Slot),
    /// Like `Waiting`, after the first comparison.
    Serving(Slot),
    /// The replica has not reproduced the state that clients have seen at this slot.
    Rewritten(Slot),
}

/// What earlier rounds have decided about the sender's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    #[default]
    Undisputed,
    Disputed,
    /// It serves again only if a majority confirms it, or no other voter has a state that serves.
    Outvoted,
}

/// A digest that only replicas of the same release can compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Strict {
    pub(crate) release: u64,
    pub(crate) digest: u64,
}

impl Report {
    /// A node of 0.2.5 may get a report before it is refused. It gives up its state for any majority of stable digests,
    /// so it must not see that this one is.
    pub(crate) const fn with_basis(self, has_agreed: bool, is_from_start: bool) -> Self {
        let basis = Some(Basis {
            is_stable: self.is_stable(),
            has_agreed,
            is_from_start,
            status: Status::Undisputed,
            succession: None,
        });
        Self { is_stable: false, basis, ..self }
    }

    pub(crate) fn with_status(self, status: Status) -> Self {
        Self { basis: self.basis.map(|basis| Basis { status, ..basis }), ..self }
    }

    pub(crate) fn with_succession(self, succession: Option<Succession>) -> Self {
        Self { basis: self.basis.map(|basis| Basis { succession, ..basis }), ..self }
    }

    pub(crate) fn succession(&self) -> Option<Succession> {
        self.basis?.succession
    }

    pub(crate) fn status(&self) -> Status {
        self.basis.unwrap_or_default().status
    }

    /// Whether every release computes this digest for the same state.
    pub(crate) const fn is_stable(&self) -> bool {
        self.is_stable || matches!(self.basis, Some(Basis { is_stable: true, .. }))
    }
}

/// Asks for a [`Listing`] at the next round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inquiry {
    pub(crate) id: u64,
    pub(crate) scope: Scope,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) id: u64,
    pub(crate) slot: Slot,
    pub(crate) digest: Option<u64>,
    #[serde(default)]
    pub(crate) rows: Option<RowDigests>,
    pub(crate) is_withheld: bool,
    pub(crate) repairs: u64,
    pub(crate) build: u64,
    pub(crate) listing: Result<Listing, String>,
}

/// How a replica's state relates to its [interpreter](crate::state_machine::interpreter).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub(crate) version: u32,
    pub(crate) term: Slot,
    /// At the start of the term. `None` if it proves nothing.
    pub(crate) digest: Option<u64>,
    /// `None` while the replica serves.
    pub(crate) right_upto: Option<Slot>,
    /// The result of its last comparison with one that serves.
    pub(crate) differs: Option<bool>,
    pub(crate) awaits_repair: bool,
}

/// The messages in CBOR.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Extension {
    /// A member sends its digest to all others.
    Report(Round, Report),
    /// A member asks the leader for a full round.
    RequestFull,
    Inquire(Inquiry),
    Listed(Listed),
    /// The sender's state does not serve. The log must reach `needs`, so that a snapshot can replace it.
    Seek {
        needs: Slot,
        /// A peer whose log ends earlier could catch up only from the sender's state.
        trimmed: Slot,
        /// The peer whose state an operator has told the sender to take.
        chosen: Option<NodeId>,
    },
    /// The answer to `Seek`.
    Condition {
        is_healthy: bool,
    },
    Standing {
        standing: Standing,
        wants_answer: bool,
    },
}

impl From<Extension> for AuditMessage {
    fn from(extension: Extension) -> Self {
        Self::Extension(Box::new(extension))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuditMessage {
    /// A member asks the leader for a comparison. An urgent request bypasses the limit on time spent
    /// computing digests.
    Request {
        is_urgent: bool,
    },
    /// The leader asks all members for their digests.
    Start(Round),
    Extension(Box<Extension>),
}

/// The contents of a frame of this kind.
pub(super) struct Audit(pub(super) GroupId, pub(super) AuditMessage);

impl Field for Audit {
    fn size_hint(&self) -> usize {
        // Enough for the largest type of kind 255.
        48
    }

    fn put(&self, to: &mut FrameWriter) {
        (if matches!(self.1, AuditMessage::Extension(_)) { EXTENSION_KIND } else { KIND }, self.0).put(to);
        match self.1 {
            AuditMessage::Extension(ref extension) => {
                let mut bytes = Vec::new();
                ciborium::into_writer(extension, &mut bytes)
                    .expect("plain fields can be encoded into memory");
                Bytes::from(bytes).put(to);
            }
            AuditMessage::Request { is_urgent } => (0_u8, is_urgent).put(to),
            AuditMessage::Start(Round { slot, nonce }) => (1_u8, (slot, nonce)).put(to),
        }
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        from.message = "Audit";
        let (kind, group) = <(u8, GroupId)>::take(from)?;
        if kind == EXTENSION_KIND {
            let Ok(extension) = ciborium::from_reader(&mut &Bytes::take(from)?[..]) else {
                return from.refuse("unknown audit extension");
            };
            return Some(Self(group, AuditMessage::Extension(extension)));
        }
        let round = |(slot, nonce)| Round { slot, nonce };
        let message = match u8::take(from)? {
            0 => AuditMessage::Request { is_urgent: Field::take(from)? },
            1 => AuditMessage::Start(round(Field::take(from)?)),
            // Type 2 was a report, and must not be reused.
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
        let is_large =
            matches!(&message, AuditMessage::Extension(it) if matches!(**it, Extension::Listed(_)));
        let lane = if is_large { Lane::Bulk } else { Lane::Control };
        Self::of(&(Prefix { cluster, from, storage, group: NO_GROUP }, Audit(group, message)), lane)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, StorageId};

    #[test]
    fn audit_messages_round_trip() {
        let sender = Identity { cluster: ClusterId(1), node: NodeId(2), storage: StorageId(3) };
        let round = Round { slot: Slot(5), nonce: 6 };
        let report = Report {
            digest: 7,
            is_stable: true,
            cost: Duration::from_millis(8),
            strict: Strict { release: 1, digest: 2 },
            basis: None,
            rows: None,
        };
        for message in [
            AuditMessage::Request { is_urgent: true },
            AuditMessage::Start(round),
            Extension::Report(round, report.with_basis(true, false)).into(),
        ] {
            let frames = Outgoing::encode_audit(sender, GroupId(4), message.clone()).unwrap().to_frames();
            let frame = frames.iter().next().unwrap();
            assert!(frame.is_audit() && !frame.is_beat() && !frame.is_peer_message());
            assert_eq!((frame.prefix().group, frame.audit()), (NO_GROUP, Ok((GroupId(4), message))));
        }
    }
}
