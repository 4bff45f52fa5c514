//! What a replica shows of itself.

use alloc::collections::BTreeMap;
use core::time::Duration;

use serde::Serialize;

use super::report::Checkpoint;
use crate::types::{Ballot, GroupId, Membership, NodeId, Quarantine, Slot};

/// What a replica is, for people and tests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The group that it is a replica of.
    pub group: GroupId,
    /// The replica's part.
    pub phase: Phase,
    /// Whether the group rests, as far as this replica knows: nothing is to be done, so nothing is said.
    pub resting: bool,
    /// The leader's ballot, as far as known.
    pub leader: Option<Ballot>,
    /// The highest ballot promised, durable or not yet.
    pub promised: Ballot,
    /// The chosen watermark.
    pub chosen: Slot,
    /// The highest watermark heard of: this replica lags behind while it is above `chosen`.
    pub known: Slot,
    /// The last entry handed out to apply.
    pub applied: Slot,
    /// The running hash over everything handed out to apply: equal on all replicas that have applied as much.
    pub checkpoint: Checkpoint,
    /// Why the replica takes no part in the group any more.
    pub quarantine: Option<Quarantine>,
    /// As of which slot the newest durable snapshot of this node is; zero if there is none.
    pub snapshot: Slot,
    /// The snapshot that is being fetched from a peer.
    pub fetch: Option<FetchStatus>,
    /// As of which slot a peer has a snapshot that this replica needs and cannot take: see [`Alarm::Stranded`](super::Alarm::Stranded).
    pub stranded: Option<Slot>,
    /// All slots up to this one are trimmed.
    pub trimmed: Slot,
    /// Whether the log is trimmed and no snapshot of this node reaches it any more, because all are damaged or gone: one is
    /// sought from the peers. Until then nothing is applied.
    pub lacks_snapshot: bool,
    /// How many slots of the log are damaged on this node's disk and not repaired yet.
    pub damaged: usize,
    /// The slot for which a leader can propose nothing yet, because too few voters can tell what they have accepted there.
    pub undecided: Option<Slot>,
    /// How many damaged slots have been repaired in this life, by writing them again or by trimming behind a snapshot.
    pub repaired: u64,
    /// The highest slot that holds an entry.
    pub last: Slot,
    /// The membership in force at the slot after the watermark.
    pub membership: Membership,
    /// What this node is in it.
    pub standing: Standing,
    /// Whether this node takes no commands, because the leader is about to take it out of the group.
    pub draining: bool,
    /// What a leader knows of its peers; empty elsewhere.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// Commands of this node's users, waiting or in flight.
    pub pending_commands: usize,
    /// Their bytes.
    pub pending_bytes: usize,
    /// Slots in flight (leader).
    pub window_entries: usize,
}

/// A snapshot on its way from a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FetchStatus {
    /// Who sends it.
    pub peer: NodeId,
    /// As of which slot it is; zero while that is not known.
    pub upto: Slot,
    /// How many bytes of it are stored.
    pub done_bytes: u64,
    /// How many it has; zero while that is not known.
    pub total_bytes: u64,
}

/// What a node is in its group, as far as it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// Votes.
    Voter,
    /// Receives only.
    Learner,
    /// Has not learned yet that it belongs to the group.
    #[default]
    Joining,
    /// The member with this id was admitted with another disk: this node receives, and is admitted anew by the leader
    /// when it has caught up.
    NotAdmitted,
    /// Belongs to the group no more; it can be shut down.
    Removed,
}

/// A replica's part in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Asks whether its candidacy has a chance.
    Canvassing,
    /// Collects promises (phase 1).
    Candidate,
    /// Leads (phase 2).
    Leader,
}

/// What a leader knows of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PeerStatus {
    /// The peer has durably accepted everything up to this slot, or knows it chosen.
    pub matched: Slot,
    /// Whether it answered a heartbeat within the election timeout; while the group rests, whether its node is heard.
    pub alive: bool,
    /// How long ago the leader last heard it, at the time of the status.
    pub heard_before: Option<Duration>,
}
