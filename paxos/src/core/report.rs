//! The state that replicas report in their messages: accepted entries, running hashes and durable state.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{Accepted, Ballot, Incarnation, NodeId, Slot, StorageId};

/// Identifies an acceptor. The same node with a different disk is a different acceptor.
pub(super) type AcceptorId = (NodeId, StorageId);

/// The range of slots reported in one chunk of a [`Message::Promise`](super::Message::Promise).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reported {
    /// The first slot covered.
    pub first: Slot,
    /// The last slot covered; [`Slot::MAX`] in the final chunk.
    pub last: Slot,
    /// Every entry that the sender has accepted in the range.
    pub entries: Vec<(Slot, Accepted)>,
    /// The slots in the range whose records are damaged. The promise does not count for them.
    pub damaged: Vec<Slot>,
}

impl Reported {
    /// The slots reported as accepted or damaged.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let held = self.entries.iter().map(|(slot, _)| *slot);
        held.chain(self.damaged.iter().copied())
    }
}

/// The state that a replica reports in a [`Message::HeartbeatReply`](super::Message::HeartbeatReply).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HeartbeatState {
    /// The round of the heartbeat being answered.
    pub round: u64,
    /// Like `upto` in [`Message::Accepted`](super::Message::Accepted), but including entries that are not
    /// durable yet. The leader uses it to detect lost messages; it is not a vote.
    pub received: Slot,
    /// The same as `upto` in [`Message::Accepted`](super::Message::Accepted): a durable vote.
    pub accepted: Slot,
    /// The sender's commit index.
    pub chosen: Slot,
    /// Whether the sender could lead: it is a voter and has finished replaying its log.
    pub ready: bool,
    /// Whether the sender granted the lease, and so will not support another leader for the requested
    /// duration.
    pub leased: bool,
    /// The sender's running hash at the same slot as the hash in the heartbeat. Unknown (zero) if the sender
    /// does not have it or the leader sent no hash. An unknown hash at [`Slot::MAX`] reports that the sender
    /// has lost its state and needs a snapshot.
    pub checkpoint: LogHash,
    /// The sender's incarnation and durable state, for rollback detection.
    pub life: IncarnationState,
}

/// The running hash at a slot. Replicas compare it to check that they have applied the same entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename = "Checkpoint")]
pub struct LogHash {
    /// The last slot that the hash covers.
    pub slot: Slot,
    /// The hash, or zero if it is unknown because the replica started from a snapshot without one.
    pub hash: u64,
}

impl LogHash {
    /// Sent in place of a hash by a replica that has lost its state. Releases before 0.2.2 never send it, and
    /// ignore it like any unknown hash.
    pub(super) const NO_STATE: Self = Self { slot: Slot::MAX, hash: 0 };

    pub(super) const fn is_known(self) -> bool {
        self.hash != 0
    }

    /// Whether both hashes are known, are for the same slot, and differ.
    pub(super) const fn differs(self, other: Self) -> bool {
        self.is_known() && other.is_known() && self.slot.0 == other.slot.0 && self.hash != other.hash
    }
}

/// A summary of a replica's durable state. Neither field ever decreases on a correct disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DurableState {
    /// The highest slot that holds an entry, or did before it was trimmed.
    pub slot: Slot,
    /// The highest ballot promised.
    pub promised: Ballot,
}

impl DurableState {
    /// Whether either field is behind that of `other`.
    pub(super) fn lacks(self, other: Self) -> bool {
        self.slot < other.slot || self.promised < other.promised
    }

    /// The field-wise maximum.
    pub(super) fn join(self, other: Self) -> Self {
        Self { slot: self.slot.max(other.slot), promised: self.promised.max(other.promised) }
    }
}

/// An incarnation of a replica, with its durable state at startup and now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IncarnationState {
    /// The incarnation number.
    pub incarnation: Incarnation,
    /// The durable state when the incarnation started.
    pub began: DurableState,
    /// The current durable state.
    pub holds: DurableState,
}

impl IncarnationState {
    /// The state in `earlier`, a report made before this one, if the disk has lost some of it since.
    pub(super) fn lost_since(self, earlier: Self) -> Option<DurableState> {
        let is_same_run = (self.incarnation, self.began) == (earlier.incarnation, earlier.began);
        let kept = if is_same_run { self.holds } else { self.began };
        kept.lacks(earlier.holds).then_some(earlier.holds)
    }

    /// A copy in which `holds` is the field-wise maximum of `holds` and `held`.
    pub(super) fn with(self, held: DurableState) -> Self {
        Self { holds: self.holds.join(held), ..self }
    }
}
