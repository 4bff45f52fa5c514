//! The status that a replica reports.

use alloc::collections::BTreeMap;
use core::time::Duration;

use serde::Serialize;

use super::report::LogHash;
use crate::types::{Ballot, GroupId, Membership, NodeId, Quarantine, Slot};

/// A replica's status, for operators and tests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The replica's group.
    pub group: GroupId,
    /// The replica's role.
    pub phase: Phase,
    /// Whether the replica has quiesced: it is idle and sends no messages.
    pub resting: bool,
    /// The leader's ballot, if known.
    pub leader: Option<Ballot>,
    /// The highest promised ballot. It may not be durable yet.
    pub promised: Ballot,
    /// The commit index.
    pub chosen: Slot,
    /// The highest commit index reported by any node. The replica is lagging while this exceeds `chosen`.
    pub known: Slot,
    /// The last slot passed to the state machine.
    pub applied: Slot,
    /// The running hash at `applied`. It is equal on all replicas at the same slot.
    pub checkpoint: LogHash,
    /// Why the replica is quarantined, if it is.
    pub quarantine: Option<Quarantine>,
    /// The slot of the newest durable local snapshot, or zero if there is none.
    pub snapshot: Slot,
    /// The snapshot that is being fetched from a peer.
    pub fetch: Option<FetchStatus>,
    /// The slot of a peer's snapshot that this replica needs but cannot store: see
    /// [`Alarm::Stranded`](super::Alarm::Stranded).
    pub stranded: Option<Slot>,
    /// All slots up to this one are trimmed.
    pub trimmed: Slot,
    /// Whether no local snapshot covers the trimmed part of the log, because all snapshots are damaged or
    /// missing. Nothing is applied until one is fetched from a peer.
    pub lacks_snapshot: bool,
    /// Whether the driver keeps the state from the peers, because it is wrong or unconfirmed.
    pub withholds_state: bool,
    /// The number of damaged slots that are not repaired yet.
    pub damaged: usize,
    /// The slot at which the leader is blocked because too few voters have an intact record of it.
    pub undecided: Option<Slot>,
    /// The number of damaged slots repaired in this incarnation, by rewriting or trimming them.
    pub repaired: u64,
    /// The highest slot that holds an entry.
    pub last: Slot,
    /// The membership in effect at the slot after the commit index.
    pub membership: Membership,
    /// This node's standing in the group.
    pub standing: Standing,
    /// Whether this node rejects commands because the leader is about to remove it.
    pub draining: bool,
    /// The leader's view of its peers. Empty on other replicas.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// The number of local commands that are queued or in flight.
    pub pending_commands: usize,
    /// The total bytes of those commands.
    pub pending_bytes: usize,
    /// The number of slots in flight. Zero except on the leader.
    pub window_entries: usize,
}

/// The progress of a snapshot fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FetchStatus {
    /// The peer that is sending the snapshot.
    pub peer: NodeId,
    /// The slot of the snapshot, or zero until it is known.
    pub upto: Slot,
    /// The bytes stored so far.
    pub done_bytes: u64,
    /// The size of the snapshot in bytes, or zero until it is known.
    pub total_bytes: u64,
}

/// A node's standing in its group, according to the newest membership that it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// A voting member.
    Voter,
    /// A non-voting member, which only receives the log.
    Learner,
    /// The node has not yet learned a membership that includes it.
    #[default]
    Joining,
    /// This node id was admitted with a different disk. The node receives the log without voting, until the
    /// leader readmits it after it has caught up.
    NotAdmitted,
    /// The node was removed from the group and can be shut down.
    Removed,
}

/// A replica's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Collects pre-votes.
    Canvassing,
    /// Collects promises (phase 1).
    Candidate,
    /// Leads (phase 2).
    Leader,
}

/// The leader's view of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PeerStatus {
    /// The peer has durably accepted, or knows to be chosen, every slot up to this one.
    pub matched: Slot,
    /// Whether the peer replied within the last election timeout. While the group is quiesced, whether the
    /// peer's node is alive.
    pub alive: bool,
    /// The time since the leader last heard from the peer.
    pub heard_before: Option<Duration>,
}
