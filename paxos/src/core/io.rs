//! The inputs and outputs of a replica.

use alloc::{string::String, vec, vec::Vec};
use core::ops::Deref;

use bytes::Bytes;

use super::{
    alarm::Alarm,
    batch::Command,
    message::Message,
    rejection::{Rejection, TransferRejection},
};
use crate::snapshot::SnapshotHeader;
use crate::types::{
    Accepted, Ballot, Change, ChangeRejection, ChosenMembership, GroupId, HardState, Identity, Incarnation,
    Membership, NodeId, Slot, StorageId, WriteOp,
};

/// The identity and recovered state from which a replica is created.
#[derive(Clone, Debug)]
pub struct Start {
    /// The replica's group.
    pub group: GroupId,
    /// The cluster, node and storage ids.
    pub identity: Identity,
    /// Must be greater than every earlier incarnation of this group on this node, including across restarts.
    pub incarnation: Incarnation,
    /// Seeds all of the replica's randomness (election timeouts).
    pub seed: u64,
    /// The membership in effect after `hard_state.chosen`: the entry stored at `hard_state.membership` (with
    /// its stored ballot), the newest snapshot's membership, or the group's initial one. A joining node
    /// starts with an empty membership of version 0.
    pub membership: ChosenMembership,
    /// The recovered hard state.
    pub hard_state: HardState,
    /// All slots up to and including this one are trimmed.
    pub trimmed: Slot,
    /// All stored entries above `hard_state.chosen`, in slot order.
    pub tail: Vec<(Slot, Accepted)>,
    /// The slots whose records are damaged. Their entries are requested from peers, and this node's promises
    /// do not count for these slots until they are repaired. If they include `hard_state.membership` and no
    /// snapshot has that membership, `membership` must be version 0 at that slot; the replica then does not
    /// vote until it has learned the members.
    pub damaged: Vec<Slot>,
    /// The header of the newest intact, durable local snapshot. Required if any slot is trimmed. The replica
    /// starts from it even if it is above `hard_state.chosen`, which happens after a crash between storing
    /// and installing a peer's snapshot. The driver restores the state machine from it unless the machine has
    /// already reached that slot.
    pub snapshot: Option<SnapshotHeader>,
}

/// The sequence number of a replica's write, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistId(pub u64);

/// Identifies a local client request. The driver assigns tokens in increasing order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// An event that the driver passes to a replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A message has arrived from a peer.
    Message {
        /// The sender.
        from: NodeId,
        /// The sender's storage id.
        storage: StorageId,
        /// The message.
        message: Message,
    },
    /// This write and all earlier ones are durable. A write that did not request a sync may be reported as
    /// soon as storage has accepted it, or not at all.
    Persisted(PersistId),
    /// A local client proposes a command. Completes with exactly one of [`Output::Apply`] carrying the token,
    /// [`Output::Rejected`] or [`Output::Unknown`].
    Propose {
        /// Identifies the proposal in the result.
        token: Token,
        /// The opaque command.
        command: Bytes,
    },
    /// A local client requests a linearizable read. Completes with exactly one of [`Output::ReadReady`] or
    /// [`Output::Rejected`].
    Read {
        /// Identifies the read in the result.
        token: Token,
    },
    /// Like [`Input::Read`], but completes immediately if this node holds a leader lease
    /// ([`Config::lease`](super::Config)).
    ReadByLease {
        /// Identifies the read in the result.
        token: Token,
    },
    /// A local client requests a leadership transfer. Completes with exactly one [`Output::Transferred`]
    /// within two election timeouts.
    TransferLeadership {
        /// Identifies the request in the result.
        token: Token,
        /// The new leader. `None` means any node other than this one.
        to: Option<NodeId>,
    },
    /// A local client requests a membership change. Completes with exactly one of
    /// [`Output::MembershipChanged`] or [`Output::Unknown`]. Nodes that the change removes drain their
    /// pending commands first.
    ChangeMembership {
        /// Identifies the request in the result.
        token: Token,
        /// The membership version to which the changes apply. This makes retries idempotent.
        expected: u64,
        /// The changes, which are applied atomically.
        changes: Vec<Change>,
        /// Apply the change even if voters of the new membership are unreachable or lagging, which may stall
        /// the group. Invalid changes are still rejected.
        force: bool,
    },
    /// The client has stopped waiting. Membership changes, and proposals that may already have been sent,
    /// complete with [`Output::Unknown`]. Other proposals and reads complete with [`Output::Rejected`] and
    /// [`Rejection::Expired`]. Has no effect on a completed request or on a leadership transfer, which has
    /// its own timeout.
    Cancel {
        /// The proposal, read or membership change to cancel.
        token: Token,
    },
    /// Answers [`Output::Load`] with the stored entries, up to the first damaged slot.
    Loaded {
        /// The first requested slot.
        from: Slot,
        /// The entries, in slot order.
        entries: Vec<(Slot, Accepted)>,
    },
    /// A client requests a snapshot of the current state. Has no effect if nothing was applied since the
    /// newest one ([`Status::applied`](super::Status::applied),
    /// [`Status::snapshot`](super::Status::snapshot)). If a snapshot is being saved, the new one starts
    /// afterwards.
    TakeSnapshot,
    /// Answers [`Output::TakeSnapshot`]: the snapshot is durable.
    SnapshotTaken {
        /// The slot of the snapshot.
        upto: Slot,
    },
    /// Answers [`Output::TakeSnapshot`] or [`Output::StoreChunk`] with a failure: the state could not be
    /// frozen or written, or the peer's data is not a valid snapshot. Any partial data has been discarded.
    SnapshotFailed {
        /// The slot of the failed snapshot.
        upto: Slot,
    },
    /// Sets the minimum bytes of entries applied between automatic snapshots, because a large state is
    /// expensive to write.
    SnapshotGap(u64),
    /// Suspends (true) or resumes (false) applying, while the state machine is restored. A suspended replica
    /// emits no [`Output::Apply`] beyond those already queued, and does not start elections.
    HoldApply(bool),
    /// The snapshot store has failed permanently. The replica now behaves as if
    /// [`Config::snapshots`](super::Config::snapshots) were false, but still relies on its existing
    /// snapshots.
    SnapshotsOff,
    /// Pauses (true) or resumes (false) log trimming.
    PauseTrimming(bool),
    /// Names the nodes on which clients are waiting for every chosen entry. While this replica leads, it
    /// sends them entries and the commit index without delay, as it does after they forward a command.
    /// Replaces the previous list.
    HurryTo(Vec<NodeId>),
    /// Answers [`Output::LoadChunk`].
    ChunkLoaded {
        /// The peer that requested the chunk.
        to: NodeId,
        /// The slot of the snapshot.
        upto: Slot,
        /// The size of the snapshot in bytes, or 0 if it does not exist or cannot be read.
        total: u64,
        /// The byte offset of the chunk.
        offset: u64,
        /// The chunk. It is shorter than requested only at the end of the snapshot.
        data: Bytes,
    },
    /// Answers [`Output::StoreChunk`] unless the snapshot is complete or failed.
    ChunkStored {
        /// The slot of the snapshot.
        upto: Slot,
        /// The length of the stored prefix, which is where the fetch continues. May be past the end of the
        /// chunk if an earlier attempt stored more.
        next_offset: u64,
    },
    /// Answers the last [`Output::StoreChunk`] of a snapshot: the snapshot is verified and durable.
    SnapshotReceived(SnapshotHeader),
    /// Storage has found damaged records, which are then repaired from memory or from peers. If a load found
    /// them, this must precede its [`Input::Loaded`], which carries the entries before the damage.
    Damaged {
        /// The damaged slots; at most a few thousand per input.
        slots: Vec<Slot>,
    },
    /// The transport has connected to this peer, which may have just restarted.
    Connected(NodeId),
    /// The connection to this peer was lost, which suggests that the peer is down.
    Disconnected(NodeId),
    /// The transport refused a message to this peer (its queue is full or there is no connection).
    SendRefused(NodeId),
    /// The driver's failure detector considers this peer alive: see [`peers`](crate::peers). A replica
    /// quiesces only with peers last reported as alive.
    PeerAlive(NodeId),
    /// The driver has not heard from this peer for an election timeout, or the peer has restarted.
    PeerSilent(NodeId),
}

impl Input {
    /// Whether this is a client request that expects a result.
    pub(super) const fn is_request(&self) -> bool {
        matches!(
            self,
            Self::Propose { .. }
                | Self::Read { .. }
                | Self::ReadByLease { .. }
                | Self::TransferLeadership { .. }
                | Self::ChangeMembership { .. }
        )
    }
}

/// An action that the driver must perform for a replica.
#[derive(Clone, Debug, Hash)]
pub enum Output {
    /// Send the message to each receiver immediately. The transport may refuse it ([`Input::SendRefused`]).
    Send {
        /// The receivers: at least one, never the replica's own node.
        to: Receivers,
        /// The message.
        message: Message,
    },
    /// Make these changes durable, atomically, after all earlier ones; then step [`Input::Persisted`].
    Persist {
        /// The id of this write.
        id: PersistId,
        /// The changes, in order.
        ops: Vec<WriteOp>,
        /// False if nothing depends on this write, so its sync may be deferred to a later one.
        sync: bool,
    },
    /// Apply the next chosen entry. Each incarnation emits slots once, in order and without gaps, starting
    /// after the snapshot that the replica started from or last installed.
    Apply(ChosenEntry),
    /// Snapshot the state machine, with this header, after executing all earlier outputs; it is then at the
    /// header's slot. Freeze the state now and write it in the background while applying continues. Then step
    /// [`Input::SnapshotTaken`] or [`Input::SnapshotFailed`]; also report a failure if the machine is not at
    /// that slot because it started ahead of the log. At most one such request is outstanding.
    TakeSnapshot(SnapshotHeader),
    /// Restore the state machine from the snapshot last reported by [`Input::SnapshotReceived`], before
    /// applying any later entry. The snapshot is ahead of the applied index. The driver must retain it until
    /// the restore completes, even if a newer one arrives.
    InstallSnapshot {
        /// The slot of the snapshot.
        upto: Slot,
    },
    /// Read a snapshot chunk for a peer, then step [`Input::ChunkLoaded`]. At most one is outstanding per
    /// peer.
    LoadChunk {
        /// The peer that requested the chunk.
        to: NodeId,
        /// The slot of the snapshot.
        upto: Slot,
        /// The byte offset of the chunk, which may be past the end.
        offset: u64,
        /// The maximum length of the chunk.
        max_bytes: usize,
    },
    /// Store a chunk of a peer's snapshot. Append it if `offset` equals the stored length; otherwise only
    /// report that length. A chunk at offset 0 with a different slot or total discards the stored data and
    /// starts over. Then step [`Input::ChunkStored`]. After the last chunk, instead verify the snapshot, make
    /// it durable, and step [`Input::SnapshotReceived`] or [`Input::SnapshotFailed`]. At most a window of
    /// chunks is outstanding at a time, all for the same snapshot.
    StoreChunk {
        /// The slot of the snapshot.
        upto: Slot,
        /// The size of the snapshot in bytes.
        total: u64,
        /// The byte offset of the chunk.
        offset: u64,
        /// The chunk.
        data: Bytes,
    },
    /// Read these slots from storage and step [`Input::Loaded`], preceded by [`Input::Damaged`] if any are
    /// damaged. At most one is outstanding.
    Load {
        /// The first slot.
        from: Slot,
        /// The last slot.
        upto: Slot,
        /// As in [`Storage::read`](crate::Storage::read).
        max_bytes: usize,
    },
    /// The read may be answered once this slot has been applied.
    ReadReady {
        /// The token of the read.
        token: Token,
        /// The read index: the slot that must be applied first.
        slot: Slot,
        /// The ballot of the lease, for a lease read. After running the query, the driver must check
        /// [`Replica::lease`](super::Replica::lease), and step [`Input::Read`] with the same token if the
        /// lease has ended.
        lease: Option<Ballot>,
    },
    /// The proposal or read was rejected and will never take effect.
    Rejected {
        /// The token of the proposal or read.
        token: Token,
        /// The reason for the rejection.
        reason: Rejection,
    },
    /// The outcome of the proposal or membership change is unknown: it may have taken effect, or may still do
    /// so.
    Unknown {
        /// The token of the proposal or change.
        token: Token,
    },
    /// This replica's view of the leader has changed.
    Leader(Option<Ballot>),
    /// A new membership is in effect from the slot after `at`. The driver must make its members reachable.
    /// Not emitted for the membership that the replica started with.
    Membership {
        /// The slot of its entry.
        at: Slot,
        /// The new membership.
        membership: Membership,
    },
    /// Answers [`Input::TransferLeadership`].
    Transferred {
        /// The token of the request.
        token: Token,
        /// The current leader, which may be unchanged, or the reason for the failure.
        result: Result<NodeId, TransferRejection>,
    },
    /// Answers [`Input::ChangeMembership`].
    MembershipChanged {
        /// The token of the request.
        token: Token,
        /// The new membership, which a quorum of its voters has stored as chosen, or the reason why the change will
        /// never take effect.
        result: Result<Membership, ChangeRejection>,
    },
    /// These nodes are members or may soon be. The driver should make them reachable too.
    Peers(Membership),
    /// A removed node is asking for the current membership. The driver should make it reachable for the
    /// reply.
    Departed {
        /// The removed node.
        node: NodeId,
        /// The address that it had as a member.
        address: String,
    },
    /// The replica has detected a fault. Each [`Alarm`] variant describes the consequences.
    Alarm(Alarm),
}

/// A chosen entry, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChosenEntry {
    /// The slot of the entry.
    pub slot: Slot,
    /// The ballot of the leader that first proposed the commands, which is the same on every replica. Zero
    /// for a no-op or a membership.
    pub ballot: Ballot,
    /// The commands to apply, in order and without duplicates of earlier slots. Empty for a no-op or a
    /// membership.
    pub commands: Vec<ChosenCommand>,
}

/// A chosen command, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChosenCommand {
    /// The command and its origin.
    pub command: Command,
    /// The token of the local client that is waiting for the reply, if any.
    pub token: Option<Token>,
}

/// The receivers of a message. Dereferences to a slice in insertion order. The common case of a single
/// receiver does not allocate.
#[derive(Clone, Debug, Hash)]
pub struct Receivers(OneOrMany);

#[derive(Clone, Debug, Hash)]
enum OneOrMany {
    One([NodeId; 1]),
    Many(Vec<NodeId>),
}

impl Receivers {
    /// Adds a node.
    pub fn push(&mut self, node: NodeId) {
        match &mut self.0 {
            OneOrMany::Many(nodes) if nodes.is_empty() => self.0 = OneOrMany::One([node]),
            OneOrMany::Many(nodes) => nodes.push(node),
            OneOrMany::One([first]) => self.0 = OneOrMany::Many(vec![*first, node]),
        }
    }
}

impl Default for Receivers {
    fn default() -> Self {
        Self(OneOrMany::Many(Vec::new()))
    }
}

impl From<NodeId> for Receivers {
    fn from(node: NodeId) -> Self {
        Self(OneOrMany::One([node]))
    }
}

impl FromIterator<NodeId> for Receivers {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut receivers = Self::default();
        for node in nodes {
            receivers.push(node);
        }
        receivers
    }
}

impl Deref for Receivers {
    type Target = [NodeId];

    fn deref(&self) -> &[NodeId] {
        match &self.0 {
            OneOrMany::One(node) => node,
            OneOrMany::Many(nodes) => nodes,
        }
    }
}
