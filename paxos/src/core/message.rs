//! The messages exchanged by the replicas of a group.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::{
    rejection::TransferRejection,
    report::{DurableState, HeartbeatState, LogHash, Reported},
};
use crate::types::{Accepted, Ballot, Change, ChangeRejection, Entry, Incarnation, Membership, NodeId, Slot};

/// A protocol message. The sender's node id, its storage id and the group are carried outside the message:
/// see [`Envelope`](crate::wire::Envelope).
///
/// A reply names the ballot or request that it answers, and counts only for that one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A pre-vote request: asks whether the receiver would promise `ballot`. It precedes any ballot increase,
    /// so that a node that cannot win does not disrupt the group.
    Canvass {
        /// The ballot that the candidate would use. Nothing is promised yet.
        ballot: Ballot,
        /// The candidate's commit index.
        chosen: Slot,
    },
    /// Answers [`Message::Canvass`].
    CanvassReply {
        /// The ballot of the request.
        ballot: Ballot,
        /// False if the sender has a live leader, is bound by a lease, has promised an equal or higher
        /// ballot, or has trimmed entries that the candidate lacks.
        granted: bool,
        /// The highest ballot that the sender has seen, so that the candidate can pick a higher one.
        highest: Ballot,
        /// The sender's commit index, so that a lagging candidate catches up.
        chosen: Slot,
    },
    /// Phase 1a, for all slots from `from` on.
    Prepare {
        /// The candidate's ballot. It is durable on the candidate before this message is sent.
        ballot: Ballot,
        /// The first slot for which the candidate still needs a report.
        from: Slot,
        /// The ballot of the leader that told the candidate to take over. Leases granted to it no longer
        /// apply.
        released: Option<Ballot>,
    },
    /// Phase 1b: answers [`Message::Prepare`], in chunks. Reports every accepted entry that is at or after
    /// `from` and above the sender's commit index. The promise is durable before this message is sent.
    Promise {
        /// The ballot promised.
        ballot: Ballot,
        /// The sender's commit index. The candidate must learn the entries up to it before proposing.
        chosen: Slot,
        /// The slots that this chunk reports.
        reported: Reported,
    },
    /// Rejects a message from a candidate or leader whose ballot is too low.
    Refuse {
        /// The rejected ballot.
        ballot: Ballot,
        /// The higher ballot that the sender has promised or follows.
        promised: Ballot,
    },
    /// Phase 2a, for a run of consecutive slots.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The first slot of this leadership. All lower slots were chosen when it began.
        start: Slot,
        /// The slot of the first entry.
        first: Slot,
        /// The proposed entries, for consecutive slots.
        entries: Vec<Entry>,
        /// The leader's commit index.
        chosen: Slot,
    },
    /// Phase 2b: answers [`Message::Accept`]. The entries are durable before this message is sent.
    Accepted {
        /// The ballot at which the entries were accepted.
        ballot: Ballot,
        /// Every slot from `max(start, chosen + 1)` up to this one has been accepted at `ballot`, where
        /// `start` is the leader's first slot.
        upto: Slot,
        /// The sender's commit index. Slots up to it are *not* claimed to be accepted at `ballot`.
        chosen: Slot,
    },
    /// Asserts leadership, carries the commit index and requests a reply.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// As in [`Message::Accept`].
        start: Slot,
        /// The leader's commit index.
        chosen: Slot,
        /// The heartbeat's sequence number. Replies from a quorum to this round or a later one prove that the
        /// sender was still leader when it sent this round. Zero in a *keepalive*, which only prevents an
        /// election while the control lane is busy.
        round: u64,
        /// The requested lease duration, or zero for no lease.
        lease: Duration,
        /// The leader's running hash at a slot that the receiver should also have applied.
        checkpoint: LogHash,
    },
    /// Answers [`Message::Heartbeat`].
    HeartbeatReply {
        /// The leader's ballot.
        ballot: Ballot,
        /// The sender's state.
        pulse: HeartbeatState,
    },
    /// Carries a new commit index when there is no `Accept` to piggyback it on. Has no reply.
    Chosen {
        /// The leader's ballot.
        ballot: Ballot,
        /// As in [`Message::Accept`].
        start: Slot,
        /// The leader's commit index.
        chosen: Slot,
    },
    /// Requests a range of chosen entries.
    Learn {
        /// The first requested slot.
        from: Slot,
        /// The last requested slot. The reply may end earlier.
        upto: Slot,
    },
    /// Answers [`Message::Learn`] with a run of *chosen* entries.
    Learned {
        /// The first requested slot, which is the slot of the first entry.
        from: Slot,
        /// Chosen entries for consecutive slots. Empty if the sender cannot supply the first one.
        entries: Vec<Accepted>,
        /// The sender's commit index.
        chosen: Slot,
    },
    /// Answers [`Message::Learn`] when the sender has trimmed the entries and offers a snapshot instead.
    Trimmed {
        /// The slot of the sender's newest snapshot.
        snapshot: Slot,
    },
    /// Requests a chunk of a snapshot.
    FetchSnapshot {
        /// The slot of the snapshot, or [`Slot::ZERO`] for the newest.
        upto: Slot,
        /// The byte offset of the chunk.
        offset: u64,
    },
    /// Answers [`Message::FetchSnapshot`].
    SnapshotChunk {
        /// The slot of the snapshot.
        upto: Slot,
        /// The size of the snapshot in bytes, or zero if the sender no longer has it. Two other reserved
        /// values are sent without data: `u64::MAX` while the sender is writing a snapshot, and
        /// `u64::MAX - 1` if its log ends below `upto`.
        total: u64,
        /// The byte offset of the chunk.
        offset: u64,
        /// The chunk, whose size the sender adapts to the link.
        data: Bytes,
    },
    /// Forwards a follower's commands to the leader, in order.
    ///
    /// At [`Ballot::ZERO`], which no leader has, it instead carries an *extension* between any two members.
    Forward {
        /// The leader's ballot. The commands are ignored at any other ballot.
        ballot: Ballot,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The sequence number of the first command. The others are numbered consecutively.
        first: u64,
        /// The commands.
        commands: Vec<Bytes>,
    },
    /// Acknowledges [`Message::Forward`] cumulatively.
    Forwarded {
        /// The leader's ballot.
        ballot: Ballot,
        /// The incarnation that forwarded the commands.
        incarnation: Incarnation,
        /// The leader has all commands below this sequence number.
        expected: u64,
    },
    /// Requests a read index for linearizable reads. The reply also answers the sender's earlier requests.
    ReadIndex {
        /// A request id that increases across all incarnations of the sender. A request may be retransmitted;
        /// any reply generated after its first transmission is valid.
        token: u64,
    },
    /// Answers [`Message::ReadIndex`].
    ReadIndexReply {
        /// The request id.
        token: u64,
        /// The read index. A read that waits until this slot is applied sees every write acknowledged before
        /// the request was sent. `None` if the sender cannot confirm that it is leader.
        slot: Option<Slot>,
    },
    /// Tells the leader's successor, which is caught up, to start phase 1 immediately. Has no reply.
    TakeOver {
        /// The leader's ballot. A receiver that does not follow it ignores the message.
        ballot: Ballot,
        /// As in [`Message::Accept`].
        start: Slot,
        /// The leader's commit index.
        chosen: Slot,
        /// A client explicitly named the receiver, which overrides leader priorities and balancing.
        by_hand: bool,
    },
    /// Asks the leader to transfer leadership to `to`, or to keep it if `to` is the leader. Success is
    /// observed as a leader change or as [`Message::LeadsOn`].
    TransferLeadership {
        /// The sender's request id.
        request: u64,
        /// The requested leader.
        to: NodeId,
    },
    /// Rejects [`Message::TransferLeadership`].
    TransferRefused {
        /// The request id.
        request: u64,
        /// The reason for the rejection.
        reason: TransferRejection,
    },
    /// Answers a [`Message::TransferLeadership`] that named the current leader, which has recorded that it
    /// should remain leader.
    LeadsOn {
        /// The request id.
        request: u64,
    },
    /// A heartbeat from an idle leader that asks the receiver to quiesce. Answered with
    /// [`Message::HeartbeatReply`], and also with [`Message::Rests`] if the receiver quiesces.
    Rest {
        /// As in [`Message::Heartbeat`].
        ballot: Ballot,
        /// As in [`Message::Heartbeat`].
        start: Slot,
        /// As in [`Message::Heartbeat`].
        chosen: Slot,
        /// As in [`Message::Heartbeat`].
        round: u64,
        /// As in [`Message::Heartbeat`].
        checkpoint: LogHash,
    },
    /// Answers [`Message::Rest`]: the sender is caught up and has stopped its election timer.
    Rests {
        /// The leader's ballot.
        ballot: Ballot,
        /// The round of the request.
        round: u64,
    },
    /// Forwards a membership change request to the leader.
    ChangeMembership {
        /// A request id that is unique across all incarnations of the sender. The request is never
        /// retransmitted.
        token: u64,
        /// The membership version to which the changes apply.
        expected: u64,
        /// The requested changes.
        changes: Vec<Change>,
        /// Whether to proceed even if voters are unreachable or lagging.
        force: bool,
    },
    /// Answers [`Message::ChangeMembership`] once the change is complete or rejected.
    MembershipChanged {
        /// The request id.
        token: u64,
        /// The new membership, or the reason why the change will never take effect.
        result: Result<Membership, ChangeRejection>,
    },
    /// Tells a node that is about to be removed to reject new commands and to report when none is pending.
    /// The leader sends it before proposing the membership, and repeats it with each heartbeat until the
    /// membership is chosen.
    Drain {
        /// The leader's ballot. A receiver that does not follow it ignores the message.
        ballot: Ballot,
        /// The sequence number of the drain within this leadership.
        number: u64,
    },
    /// Answers [`Message::Drain`]: the sender has no pending commands.
    Drained {
        /// The leader's ballot.
        ballot: Ballot,
        /// The sequence number of the drain.
        number: u64,
    },
    /// Tells the receiver that it may not lead: it was removed, is not a voter, or no longer has the disk
    /// with which it was admitted.
    NotAdmitted {
        /// The slot at which the membership was chosen.
        at: Slot,
        /// The membership that bars the receiver.
        membership: Membership,
    },
    /// Announces the membership to a joining node that must find its peers, or to a node that may not know
    /// that it is a voter. It only supplies addresses and prompts catch-up; it never confers the right to
    /// vote.
    Members {
        /// The slot at which the membership was chosen.
        at: Slot,
        /// The membership.
        membership: Membership,
    },
    /// Tells the receiver that its hash differs from a quorum's. The receiver verifies this and quarantines
    /// itself.
    Diverged {
        /// The leader's ballot. A receiver that does not follow it ignores the message.
        ballot: Ballot,
        /// The quorum's running hash.
        right: LogHash,
    },
    /// Says that the receiver's disk was rolled back. It is ignored: release 0.2.6 sends it before evidence that says the same.
    RolledBack {
        /// The leader's ballot.
        ballot: Ballot,
        /// The receiver's incarnation that started without the lost state.
        incarnation: Incarnation,
        /// The state that the receiver had previously reported as durable.
        lost: DurableState,
    },
}

impl Message {
    /// The leader's commit index, if this is a replication or heartbeat message from a leader.
    pub(super) const fn leader_commit_index(&self) -> Option<Slot> {
        match self {
            Self::Accept { chosen, .. }
            | Self::Heartbeat { chosen, .. }
            | Self::Rest { chosen, .. }
            | Self::Chosen { chosen, .. } => Some(*chosen),
            _ => None,
        }
    }

    /// The ballot of a message from a leader or candidate. It must belong to the sender.
    pub(super) const fn sender_ballot(&self) -> Option<Ballot> {
        match self {
            Self::Prepare { ballot, .. }
            | Self::Accept { ballot, .. }
            | Self::Heartbeat { ballot, .. }
            | Self::Rest { ballot, .. }
            | Self::Chosen { ballot, .. }
            | Self::TakeOver { ballot, .. }
            | Self::Drain { ballot, .. }
            | Self::Diverged { ballot, .. }
            | Self::RolledBack { ballot, .. } => Some(*ballot),
            _ => None,
        }
    }

    /// Whether this is a reply. A late reply does not wake a quiesced leader.
    pub(super) const fn is_reply(&self) -> bool {
        matches!(
            self,
            Self::CanvassReply { .. }
                | Self::Promise { .. }
                | Self::Accepted { .. }
                | Self::HeartbeatReply { .. }
                | Self::Rests { .. }
                | Self::Learned { .. }
                | Self::Trimmed { .. }
                | Self::SnapshotChunk { .. }
                | Self::Forwarded { .. }
                | Self::ReadIndexReply { .. }
                | Self::LeadsOn { .. }
                | Self::MembershipChanged { .. }
                | Self::Drained { .. }
        )
    }

    /// A short name for logs and counters.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Canvass { .. } => "canvass",
            Self::CanvassReply { .. } => "canvass_reply",
            Self::Prepare { .. } => "prepare",
            Self::Promise { .. } => "promise",
            Self::Refuse { .. } => "refuse",
            Self::Accept { .. } => "accept",
            Self::Accepted { .. } => "accepted",
            Self::Heartbeat { .. } => "heartbeat",
            Self::HeartbeatReply { .. } => "heartbeat_reply",
            Self::Chosen { .. } => "chosen",
            Self::Learn { .. } => "learn",
            Self::Learned { .. } => "learned",
            Self::Trimmed { .. } => "trimmed",
            Self::FetchSnapshot { .. } => "fetch_snapshot",
            Self::SnapshotChunk { .. } => "snapshot_chunk",
            Self::Forward { .. } => match self.as_extension() {
                Some((kind, _)) => kind.name(),
                None => "forward",
            },
            Self::Forwarded { .. } => "forwarded",
            Self::ReadIndex { .. } => "read_index",
            Self::ReadIndexReply { .. } => "read_index_reply",
            Self::TakeOver { .. } => "take_over",
            Self::TransferLeadership { .. } => "transfer_leadership",
            Self::TransferRefused { .. } => "transfer_refused",
            Self::LeadsOn { .. } => "leads_on",
            Self::Rest { .. } => "rest",
            Self::Rests { .. } => "rests",
            Self::ChangeMembership { .. } => "change_membership",
            Self::MembershipChanged { .. } => "membership_changed",
            Self::Drain { .. } => "drain",
            Self::Drained { .. } => "drained",
            Self::NotAdmitted { .. } => "not_admitted",
            Self::Members { .. } => "members",
            Self::Diverged { .. } => "diverged",
            Self::RolledBack { .. } => "rolled_back",
        }
    }

    /// Whether the message may be large and is not urgent. Such messages use the bulk lane, so that control
    /// messages can overtake them.
    ///
    /// `Accept` is a control message: the window bounds its size, and a heartbeat that overtook it would
    /// announce entries that have not arrived yet. A keepalive and its reply use the bulk lane, to get past
    /// a large `Accept` or `Forward`.
    pub const fn is_bulk(&self) -> bool {
        matches!(
            self,
            Self::Promise { .. }
                | Self::Learned { .. }
                | Self::SnapshotChunk { .. }
                | Self::Heartbeat { round: 0, .. }
                | Self::HeartbeatReply { pulse: HeartbeatState { round: 0, .. }, .. }
        )
    }
}
