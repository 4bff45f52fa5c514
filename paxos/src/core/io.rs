//! What goes into a replica and what comes out of it.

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

/// What a replica is made from: who it is and what its store holds.
#[derive(Clone, Debug)]
pub struct Start {
    /// The group that it is a replica of.
    pub group: GroupId,
    /// Cluster, node and disk.
    pub identity: Identity,
    /// This life of the replica; larger than every earlier one of this group on this node, across restarts too.
    pub incarnation: Incarnation,
    /// Seeds all of the replica's randomness (election timeouts).
    pub seed: u64,
    /// The membership in force after `hard_state.chosen`: the one that the store holds at `hard_state.membership` (with
    /// the ballot it is stored with), or the newest snapshot's, or the group's first one. A node that joins begins with
    /// one of version 0, without members.
    pub membership: ChosenMembership,
    /// As recovered.
    pub hard_state: HardState,
    /// As recovered: all slots up to this one are trimmed.
    pub trimmed: Slot,
    /// All entries held above `hard_state.chosen`, in order.
    pub tail: Vec<(Slot, Accepted)>,
    /// As recovered: slots whose records are damaged. What they held is asked of the peers, and nothing is promised for
    /// them meanwhile. If the entry of `hard_state.membership` is among them and no snapshot has it, `membership` is one
    /// of version 0 at that slot: the replica does not vote until it has learned who the members are.
    pub damaged: Vec<Slot>,
    /// What the newest snapshot that is whole and durable on this node says; needed when anything is trimmed. The
    /// replica begins from it, even if it is above `hard_state.chosen`: a crash came between making a peer's snapshot
    /// durable and installing it. The driver restores the machine from it, unless the machine is as far already.
    pub snapshot: Option<SnapshotHeader>,
}

/// Numbers the writes of one replica, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistId(pub u64);

/// Names a proposal or a read of this node's user; chosen by the driver, larger each time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// What happens to a replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// Only time has passed.
    Tick,
    /// A message came in.
    Message {
        /// The node that sent it.
        from: NodeId,
        /// That node's disk.
        storage: StorageId,
        /// What it said.
        message: Message,
    },
    /// This write, and all before it, are durable. A write that did not ask for a sync may be reported once the store
    /// has taken it, or never.
    Persisted(PersistId),
    /// A user of this node proposes a command. Ends in exactly one of [`Output::Apply`] with its token,
    /// [`Output::Rejected`] or [`Output::Unknown`].
    Propose {
        /// Names the proposal in the answer.
        token: Token,
        /// The command, opaque.
        command: Bytes,
    },
    /// A user of this node wants to read linearizably. Ends in exactly one of [`Output::ReadReady`] and
    /// [`Output::Rejected`].
    Read {
        /// Names the read in the answer.
        token: Token,
    },
    /// As [`Input::Read`], but answered at once while this node leads under a lease ([`Config::lease`](super::Config)).
    ReadByLease {
        /// Names the read in the answer.
        token: Token,
    },
    /// A user of this node wants another node to lead, or this one not to. Ends in exactly one [`Output::Transferred`],
    /// within two election timeouts.
    TransferLeadership {
        /// Names the request in the answer.
        token: Token,
        /// Who shall lead; `None`: anybody else, if this node leads.
        to: Option<NodeId>,
    },
    /// A user of this node wants the membership changed. Ends in exactly one of [`Output::MembershipChanged`] and
    /// [`Output::Unknown`]. The nodes that it takes out end what their users have under way first.
    ChangeMembership {
        /// Names the request in the answer.
        token: Token,
        /// The version of the membership that the changes are for: a retry can never change anything twice.
        expected: u64,
        /// The changes: made together or not at all.
        changes: Vec<Change>,
        /// Make the change even if voters of the new membership are not reached or lag behind, so that the group may
        /// stand still. An invalid change stays invalid.
        force: bool,
    },
    /// The user waits no longer. A proposal that may already have left this queue and a change of the membership end
    /// [`Output::Unknown`]; other proposals, and reads, end [`Output::Rejected`] with [`Rejection::Expired`]. Does nothing
    /// if the token has ended already, nor to a request for another leader, which ends soon anyway.
    Cancel {
        /// The proposal, read or change.
        token: Token,
    },
    /// Answers [`Output::Load`]: what the store holds in these slots, up to the first damaged one.
    Loaded {
        /// The first slot asked for.
        from: Slot,
        /// The entries found there, in order.
        entries: Vec<(Slot, Accepted)>,
    },
    /// A user wants a snapshot as of now. It is taken unless nothing was applied since the newest one
    /// ([`Status::applied`](super::Status::applied), [`Status::snapshot`](super::Status::snapshot)); while another one is being saved, after that.
    TakeSnapshot,
    /// Answers [`Output::TakeSnapshot`]: the snapshot is durable.
    SnapshotTaken {
        /// As of which slot it is.
        upto: Slot,
    },
    /// Answers [`Output::TakeSnapshot`], or an [`Output::StoreChunk`]: there will be no such snapshot here. The machine
    /// could not be frozen or written, or what a peer sent is not a whole snapshot. What was stored of it is gone.
    SnapshotFailed {
        /// As of which slot it would have been.
        upto: Slot,
    },
    /// From now on at least so many bytes of entries are applied between two snapshots, unless a user wants one: a large state takes long
    /// to write.
    SnapshotGap(u64),
    /// The machine cannot apply for the time being, because it is being restored (true), or can again (false). Meanwhile
    /// no [`Output::Apply`] comes out, beyond those on their way already, and this replica does not stand for election.
    HoldApply(bool),
    /// The driver can keep no snapshots any more: its place for them has failed for good. From now on this replica is one
    /// without ([`Config::snapshots`](super::Config::snapshots)), but for those that it has already.
    SnapshotsOff,
    /// A user wants the log to be trimmed no more (true), or again (false).
    PauseTrimming(bool),
    /// On these nodes somebody waits for whatever is chosen: while this replica leads, it sends them entries and tells them the
    /// watermark at once, as it does for a while after their own commands. Takes the place of those named before.
    HurryTo(Vec<NodeId>),
    /// Answers [`Output::LoadChunk`].
    ChunkLoaded {
        /// The peer that it is for.
        to: NodeId,
        /// The slot that the snapshot is of.
        upto: Slot,
        /// How many bytes it has as a whole; 0 if there is no such snapshot (any more), or it cannot be read.
        total: u64,
        /// Where the piece begins.
        offset: u64,
        /// The piece: up to as many bytes as were asked for, fewer only at the snapshot's end.
        data: Bytes,
    },
    /// Answers [`Output::StoreChunk`] unless the snapshot is complete or failed.
    ChunkStored {
        /// The slot that the snapshot is of.
        upto: Slot,
        /// How many bytes of it are stored, without a gap: where to go on. More than the chunk's end if they have been
        /// stored by an earlier attempt.
        next_offset: u64,
    },
    /// Answers the last [`Output::StoreChunk`] of a snapshot: the whole has been verified and is durable.
    SnapshotReceived(SnapshotHeader),
    /// The store has found records damaged, in a read or otherwise. They are repaired from memory or by the peers. Comes
    /// before the [`Input::Loaded`] of the read that found them, which has what stands before them.
    Damaged {
        /// Which: at most a few thousand at once.
        slots: Vec<Slot>,
    },
    /// The transport can send to this peer, which it could not before: perhaps to a process that has just been started.
    Connected(NodeId),
    /// The connection to a peer broke: a hint that it may be gone.
    Disconnected(NodeId),
    /// The transport refused a message to this peer (its queue is full or there is no connection).
    SendRefused(NodeId),
    /// The driver hears this peer's node: see [`peers`](super::peers). A group rests only with peers of whom this was
    /// said last.
    PeerAlive(NodeId),
    /// The driver has not heard this peer's node for an election timeout, or it was started anew.
    PeerSilent(NodeId),
}

impl Input {
    /// Whether a user asks for something, and waits for the answer.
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

/// What a replica wants done.
#[derive(Clone, Debug, Hash)]
pub enum Output {
    /// Send this message to each of these nodes, at once. To refuse is allowed ([`Input::SendRefused`]).
    Send {
        /// The receivers: at least one, never the replica's own node.
        to: Receivers,
        /// What to say.
        message: Message,
    },
    /// Make these changes durable, atomically, after all earlier ones; then step [`Input::Persisted`].
    Persist {
        /// The number of this write.
        id: PersistId,
        /// The changes, in order.
        ops: Vec<WriteOp>,
        /// False when nothing waits for it: it may ride along with a later write.
        sync: bool,
    },
    /// Apply the next chosen entry. Slots come in order, without gaps, once per life, from the first one held above the
    /// snapshot that the replica began with, or has installed.
    Apply(ChosenEntry),
    /// Save the machine as it is when all earlier outputs are carried out, which is after the header's slot, together
    /// with the header: freeze it now, write it elsewhere while applying goes on. Then step [`Input::SnapshotTaken`] or
    /// [`Input::SnapshotFailed`] (also if the machine is not at that slot, because it was ahead of the log when it was
    /// started). One is open at a time.
    TakeSnapshot(SnapshotHeader),
    /// Replace the machine's state by this snapshot, the last one reported by [`Input::SnapshotReceived`], before anything
    /// that comes later is applied. It is ahead of all that was applied. It must be kept until then, even if a newer one
    /// is received before.
    InstallSnapshot {
        /// As of which slot it is.
        upto: Slot,
    },
    /// Read a piece of a snapshot for a peer and step [`Input::ChunkLoaded`]. One is open for each peer.
    LoadChunk {
        /// Who asked for it.
        to: NodeId,
        /// The slot that the snapshot is of.
        upto: Slot,
        /// Where the piece begins, in bytes; may be beyond the end.
        offset: u64,
        /// How long it may be.
        max_bytes: usize,
    },
    /// Keep a piece of a peer's snapshot: append it to what is stored of that snapshot if it begins just there, else
    /// only say where to go on. A piece at offset 0 of another snapshot, or of one with another total, begins anew and
    /// drops what was stored. Then step [`Input::ChunkStored`]; or, with the last piece, verify the whole, make it durable
    /// and step [`Input::SnapshotReceived`] or [`Input::SnapshotFailed`]. Few are open at once, all of one snapshot.
    StoreChunk {
        /// The slot that the snapshot is of.
        upto: Slot,
        /// How many bytes it has as a whole.
        total: u64,
        /// Where the piece begins.
        offset: u64,
        /// The bytes of the piece.
        data: Bytes,
    },
    /// Read the entries of these slots from the store and step [`Input::Loaded`], after [`Input::Damaged`] if some of them
    /// are. One load is open at a time.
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
        /// The read, as it was named.
        token: Token,
        /// Wait for this slot.
        slot: Slot,
        /// The ballot under whose lease the read is answered: the driver has to look again after the query has run, as
        /// [`Replica::lease`](super::Replica::lease) says, and steps [`Input::Read`] with the same token if it is over.
        lease: Option<Ballot>,
    },
    /// The proposal or read certainly did not happen.
    Rejected {
        /// The proposal or read, as it was named.
        token: Token,
        /// Why it did not happen.
        reason: Rejection,
    },
    /// The proposal, or the change of the membership, may or may not happen later.
    Unknown {
        /// The proposal or change, as it was named.
        token: Token,
    },
    /// Who leads has changed, as far as this replica knows.
    Leader(Option<Ballot>),
    /// Another membership is in force from the slot after `at` on: the driver must be able to reach its members. The one
    /// that the replica started with does not come this way.
    Membership {
        /// The slot of its entry.
        at: Slot,
        /// Who belongs to the group now.
        membership: Membership,
    },
    /// Answers [`Input::TransferLeadership`].
    Transferred {
        /// The request, as it was named.
        token: Token,
        /// Who leads now; it may have been so already.
        result: Result<NodeId, TransferRejection>,
    },
    /// A request for another membership has ended.
    MembershipChanged {
        /// The request, as it was named.
        token: Token,
        /// The new membership, which is chosen; or why it was certainly not changed.
        result: Result<Membership, ChangeRejection>,
    },
    /// These nodes belong to the group, or may do so soon: the driver should be able to reach them too.
    Peers(Membership),
    /// A node that was removed asks, from there, what has become of the group: the driver should be able to answer it.
    Departed {
        /// The node that asks.
        node: NodeId,
        /// Where it was when it was a member.
        address: String,
    },
    /// Something that must never happen was seen; the replica has refused it and goes on.
    Alarm(Alarm),
}

/// A chosen entry on its way to the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChosenEntry {
    /// The slot that the entry stands in.
    pub slot: Slot,
    /// The ballot of the leader that first proposed the commands: the same on every replica. Zero without commands.
    pub ballot: Ballot,
    /// The commands to apply, in order: none for a no-op or a membership, and none that an earlier slot already held.
    pub commands: Vec<ChosenCommand>,
}

/// A command on its way to the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChosenCommand {
    /// Who proposed it.
    pub command: Command,
    /// The proposal of this node's user that this command is, if any still waits: its reply goes there.
    pub token: Option<Token>,
}

/// The nodes that a message is for: as a slice, in the order in which they were added. A single one, as it mostly is, takes
/// no allocation.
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
