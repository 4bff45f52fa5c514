//! The inputs of a host.

use std::{boxed::Box, slice, string::String, vec::Vec};

use bytes::Bytes;

use super::{
    job::Done,
    poison::Learned,
    query::{Query, Read},
};
use crate::{
    core::{Message, PersistId},
    peers,
    recovery::poison::Skip,
    types::{Accepted, Change, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Inquiry},
};

/// An input that expects no answer.
pub(crate) enum Event {
    /// The host's deadline has passed.
    Tick,
    Message {
        from: NodeId,
        storage: StorageId,
        message: Message,
    },
    /// A peer's message about state digests.
    Audit {
        from: NodeId,
        storage: StorageId,
        message: AuditMessage,
    },
    /// This write and all earlier ones are durable.
    Persisted(PersistId),
    /// The entries that the host requested, starting at `from`.
    Loaded {
        from: Slot,
        loaded: Loaded,
    },
    /// The scrub has found damage in the log.
    Damaged(Loaded),
    /// The scrub cannot read the snapshot or checkpoint at this slot.
    SnapshotLost(Slot),
    /// A result of a job.
    Done(Done),
    /// The transport can send to this peer.
    Connected(NodeId),
    /// The last connection to this peer broke.
    Disconnected(NodeId),
    /// This disk is at the address that this node lists for the peer; see [`Contacts`](crate::cluster::identity::Contacts).
    Reached(NodeId, StorageId),
    /// A peer's liveness changed.
    Peer(peers::Change),
    /// The transport refused a message to this peer.
    Refused(NodeId),
    /// A user pauses or resumes log trimming.
    PauseTrimming(bool),
    /// The node's maintenance is in effect, or has ended.
    AvoidLeading(bool),
    /// The nodes to notify as soon as an entry is chosen.
    NotifyPromptly(Vec<NodeId>),
    /// A user asks for a comparison of digests.
    CompareDigests,
    /// The machine has begun to [wait](crate::MachineError::report_wait).
    MachineWaits,
    /// A user asks all replicas to list their contents at the next comparison.
    Inquire(Box<Inquiry>),
    /// A user asks this replica to take the state of that peer.
    Adopt(NodeId),
    /// A user chooses this replica's state, although it may be outvoted.
    Keep,
    /// A user ends the report of the states that were replaced.
    Dismiss,
    /// The machine is a service, whose digests are recorded from now on.
    RecordDigests,
    /// The node shuts down. The replica accepts no further entries, but still learns and applies chosen entries.
    StopAccepting,
    /// The machine gets no further entries, so that a snapshot covers all that it has applied.
    StopApplying,
    /// Why the node has lost its files, or `None` once they are back.
    FilesLost(Option<String>),
    /// An operator lets the replica vote although its files are a copy.
    TrustCopy,
    /// A paused state machine may be able to continue.
    Resume,
    /// The group has skipped a command that this replica has applied.
    AppliedSkipped(Skip),
}

impl From<Learned> for Event {
    fn from(learned: Learned) -> Self {
        match learned {
            Learned::Stored => Self::Resume,
            Learned::AlreadyApplied(skip) => Self::AppliedSkipped(skip),
        }
    }
}

/// An input that gets exactly one [`Answer`](super::Answer). It is cancelled at its deadline.
pub(crate) enum Request {
    /// Each command but the last to end gets an answer of its own before that; see [`Io::answer_part`](super::Io::answer_part).
    Propose {
        commands: Commands,
        deadline: Option<Time>,
    },
    Read {
        read: Read,
        query: Query,
        deadline: Time,
    },
    ChangeMembership {
        expected: u64,
        changes: Vec<Change>,
        force: bool,
        deadline: Time,
    },
    /// Transfers leadership. `None` means to any voter.
    Transfer {
        to: Option<NodeId>,
    },
    /// Saves a snapshot that includes everything applied so far.
    SaveSnapshot,
    /// Makes the commit index durable.
    SyncCommitIndex,
}

/// The commands of a proposal.
pub(crate) enum Commands {
    One(Bytes),
    /// Not empty.
    Many(Vec<Bytes>),
}

impl Commands {
    pub(crate) fn all(&self) -> &[Bytes] {
        match self {
            Self::One(command) => slice::from_ref(command),
            Self::Many(commands) => commands,
        }
    }

    #[inline]
    pub(super) fn for_each(self, mut take: impl FnMut(Bytes)) {
        match self {
            Self::One(command) => take(command),
            Self::Many(commands) => commands.into_iter().for_each(take),
        }
    }
}

impl Request {
    pub(super) const fn deadline(&self) -> Option<Time> {
        match *self {
            Self::Propose { deadline, .. } => deadline,
            Self::Read { deadline, .. } | Self::ChangeMembership { deadline, .. } => Some(deadline),
            Self::Transfer { .. } | Self::SaveSnapshot | Self::SyncCommitIndex => None,
        }
    }
}

/// The result of a log read.
#[derive(Default)]
pub(crate) struct Loaded {
    /// The entries, up to the first damaged slot.
    pub(crate) entries: Vec<(Slot, Accepted)>,
    /// The consecutive damaged slots after `entries`.
    pub(crate) damaged: Vec<Slot>,
    /// The store's description of the damage.
    pub(crate) why: String,
}

impl Loaded {
    /// The last slot that was read or found damaged.
    pub(crate) fn last(&self) -> Option<Slot> {
        self.entries.last().map(|(slot, _)| *slot).max(self.damaged.last().copied())
    }

    /// The total size of the entries.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(|(_, accepted)| accepted.entry.size()).sum()
    }
}
