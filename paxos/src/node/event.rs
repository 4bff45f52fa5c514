//! A group's inputs other than commands and reads.

use std::{boxed::Box, string::String, time::Duration, vec::Vec};

use tokio::time::Instant;

use super::{
    load::Loaded,
    machine::{AnyMachine, Applied},
    query::Executed,
    request::Responder,
    snapshots::ChunkRequest,
    status::GroupStatus,
};
use crate::{
    core::{Message, Token},
    error::{ChangeError, TransferError},
    peers::Change,
    poison::Skip,
    snapshot::{Chunk, Received, SnapshotError},
    types::{self, Membership, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Report, Round},
};

pub(super) enum Event {
    Message {
        from: NodeId,
        storage: StorageId,
        message: Message,
        /// The bytes reserved for it in the group's inbox.
        reserved: u32,
    },
    /// A peer's message about state digests; `reserved` as for `Message`.
    Audit {
        from: NodeId,
        storage: StorageId,
        message: AuditMessage,
        reserved: u32,
    },
    /// This replica's digest, if the machine has one.
    Digested {
        round: Round,
        report: Result<Option<Report>, String>,
    },
    /// A user asks for a comparison of digests.
    CompareDigests,
    /// The transport can send to this peer.
    Connected(NodeId),
    /// The last connection to this peer broke.
    Disconnected(NodeId),
    /// A peer's liveness changed.
    Peer(Change),
    /// The transport refused a message to this peer.
    Refused(NodeId),
    /// An awaited write is durable, or the node has halted.
    Wake,
    /// The state machine has applied a run of commands.
    Applied(Box<Applied>),
    /// The state machine is back, unchanged, from a thread that only read it.
    MachineReturned(Box<dyn AnyMachine>),
    /// A batch of serial reads has ended; it had no time for the `postponed` ones.
    Queried {
        executed: Vec<Executed>,
        postponed: Vec<Token>,
        /// `None` if a query was declared slow, which says nothing about the others.
        took: Option<Duration>,
    },
    /// A parallel read has ended.
    ViewClosed {
        executed: Executed,
        /// Its thread takes no further read.
        is_last: bool,
    },
    /// The entries that the replica requested, starting at `from`.
    Loaded {
        from: Slot,
        loaded: Loaded,
    },
    /// The scrub has found damage in the log.
    Damaged(Loaded),
    Status(Responder<GroupStatus>),
    /// A user requests a leadership transfer. `None` means to any voter.
    Transfer {
        to: Option<NodeId>,
        reply: Responder<Result<NodeId, TransferError>>,
    },
    SaveSnapshot(Responder<Result<Slot, SnapshotError>>),
    /// A user pauses or resumes log trimming.
    PauseTrimming(bool),
    /// The nodes to notify as soon as an entry is chosen.
    NotifyPromptly(Vec<NodeId>),
    /// A user requests a membership change.
    ChangeMembership {
        expected: u64,
        changes: Vec<types::Change>,
        force: bool,
        reply: Responder<Result<Membership, ChangeError>>,
        deadline: Time,
    },
    /// The result of saving a snapshot: its size in bytes.
    SnapshotSaved {
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    },
    /// The result of saving a checkpoint: its size in bytes.
    CheckpointSaved {
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    },
    /// A snapshot chunk was read for a peer.
    ChunkLoaded {
        request: ChunkRequest,
        chunk: Result<Chunk, SnapshotError>,
    },
    /// The result of storing a chunk from a peer.
    ChunkStored {
        upto: Slot,
        stored: Result<Received, SnapshotError>,
    },
    /// The result of restoring the state machine.
    Restored {
        upto: Slot,
        machine: Result<Box<dyn AnyMachine>, String>,
    },
    /// A paused state machine may be able to continue.
    Resume,
    /// The group has skipped a command that this replica has applied.
    AppliedSkipped(Skip),
    /// Stops the group, with this reason.
    Stop(&'static str),
}
