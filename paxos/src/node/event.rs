//! What reaches a group beside its users' commands and reads.

use std::{boxed::Box, string::String, vec::Vec};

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
    snapshot::{Chunk, Received, SnapshotError},
    types::{self, Membership, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Report, Round},
};

pub(super) enum Event {
    Message {
        from: NodeId,
        storage: StorageId,
        message: Message,
        /// How many bytes of the group's inbox it takes.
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
    /// What the node has found out about a peer.
    Peer(Change),
    /// The transport refused a message to this peer that had waited for the store.
    Refused(NodeId),
    /// A write that the group waits for is durable, or the node halts.
    Wake,
    /// The state machine is back from a run of commands.
    Applied(Box<Applied>),
    /// The state machine is back, unchanged, from a thread that only read it.
    MachineReturned(Box<dyn AnyMachine>),
    /// A batch of serial reads has ended; it had no time for the `postponed` ones.
    Queried {
        executed: Vec<Executed>,
        postponed: Vec<Token>,
    },
    /// A parallel read has ended.
    ViewClosed(Executed),
    /// The entries that the replica has asked for, from this slot on.
    Loaded {
        from: Slot,
        loaded: Loaded,
    },
    /// The scrub has found damage in the log.
    Damaged(Loaded),
    Status(Responder<GroupStatus>),
    /// A user asks for another leader; `None` for any.
    Transfer {
        to: Option<NodeId>,
        reply: Responder<Result<NodeId, TransferError>>,
    },
    SaveSnapshot(Responder<Result<Slot, SnapshotError>>),
    /// A user asks for the log to be trimmed no more, or again.
    PauseTrimming(bool),
    /// Users on these nodes wait for whatever is chosen.
    HurryTo(Vec<NodeId>),
    /// A user asks for another membership, and waits until this time.
    ChangeMembership {
        expected: u64,
        changes: Vec<types::Change>,
        force: bool,
        reply: Responder<Result<Membership, ChangeError>>,
        deadline: Time,
    },
    /// A snapshot of the group is durable, with so many bytes, or not.
    SnapshotSaved {
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    },
    /// A checkpoint of the group is durable, with so many bytes, or not.
    CheckpointSaved {
        upto: Slot,
        began: Instant,
        result: Result<u64, SnapshotError>,
    },
    /// A piece of a snapshot for a peer.
    ChunkLoaded {
        request: ChunkRequest,
        chunk: Result<Chunk, SnapshotError>,
    },
    /// What became of a peer's piece.
    ChunkStored {
        upto: Slot,
        stored: Result<Received, SnapshotError>,
    },
    /// The machine is back from being restored, or why not.
    Restored {
        upto: Slot,
        machine: Result<Box<dyn AnyMachine>, String>,
    },
    /// The group is to end, for this reason.
    Stop(&'static str),
}
