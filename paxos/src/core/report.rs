//! What replicas say of themselves in their messages: what they have accepted, applied and stored.

use alloc::vec::Vec;

use serde::Serialize;

use crate::types::{Accepted, Ballot, Incarnation, NodeId, Slot, StorageId};

/// Who says something: a node, and its disk. A node with another disk is another acceptor.
pub(super) type AcceptorId = (NodeId, StorageId);

/// What one chunk of a promise reports of a run of slots: see [`Message::Promise`](super::Message::Promise).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reported {
    /// The first slot that it tells about.
    pub first: Slot,
    /// The last slot that it tells about; [`Slot::MAX`] in the last chunk.
    pub last: Slot,
    /// All that the sender has accepted in these slots.
    pub entries: Vec<(Slot, Accepted)>,
    /// Those of these slots of which the sender cannot tell what it has accepted, because its record of that is
    /// damaged: for them, the promise does not count.
    pub damaged: Vec<Slot>,
}

impl Reported {
    /// The slots that something was accepted at, or may have been.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        let held = self.entries.iter().map(|(slot, _)| *slot);
        held.chain(self.damaged.iter().copied())
    }
}

/// What a replica says of itself when it answers a heartbeat: see
/// [`Message::HeartbeatReply`](super::Message::HeartbeatReply).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pulse {
    /// The heartbeat answered.
    pub round: u64,
    /// As `upto` of [`Message::Accepted`](super::Message::Accepted), but of what has been received, durable or not: tells
    /// the leader what was lost on the way. Votes for nothing.
    pub received: Slot,
    /// As `upto` of [`Message::Accepted`](super::Message::Accepted), durable.
    pub accepted: Slot,
    /// The sender's chosen watermark.
    pub chosen: Slot,
    /// Whether the sender could lead: it votes, and has handed all of its log to its state machine.
    pub ready: bool,
    /// Whether the lease is granted: the sender helps nobody else to lead for so long, from when it says so.
    pub leased: bool,
    /// What the sender has applied up to the leader's slot; unknown if it does not remember, or the leader asked for
    /// nothing.
    pub checkpoint: Checkpoint,
    /// What the sender's disk holds, and held when this life of the sender began.
    pub life: Life,
}

/// The running hash at a slot, which tells whether replicas have applied the same up to there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Checkpoint {
    /// The last slot that the hash covers.
    pub slot: Slot,
    /// The hash; zero while it is not known, because the replica began with a snapshot that does not tell it.
    pub hash: u64,
}

impl Checkpoint {
    /// Whether there is anything to compare with.
    pub(super) const fn is_known(self) -> bool {
        self.hash != 0
    }

    /// Whether both are hashes of the same slot, and different ones.
    pub(super) const fn differs(self, other: Self) -> bool {
        self.is_known() && other.is_known() && self.slot.0 == other.slot.0 && self.hash != other.hash
    }
}

/// What a disk holds durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Holding {
    /// The highest slot that holds an entry, or did before it was trimmed.
    pub slot: Slot,
    /// The highest ballot promised.
    pub promised: Ballot,
}

impl Holding {
    /// Whether anything of `other` is missing here.
    pub(super) fn lacks(self, other: Self) -> bool {
        self.slot < other.slot || self.promised < other.promised
    }

    /// What both have together.
    pub(super) fn join(self, other: Self) -> Self {
        Self { slot: self.slot.max(other.slot), promised: self.promised.max(other.promised) }
    }
}

/// A life of a replica, from one start to the next, and what its disk held and holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Life {
    /// The number of this life.
    pub incarnation: Incarnation,
    /// What the disk held when it began.
    pub began: Holding,
    /// What the disk holds now.
    pub holds: Holding,
}

impl Life {
    /// The same life, with this held as well.
    pub(super) fn with(self, held: Holding) -> Self {
        Self { holds: self.holds.join(held), ..self }
    }
}
