//! The bounds of a state space exploration.

use paxos::{Member, Membership, NodeId, Role, StorageId, core::Message};

use super::Packet;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// How many times each of nodes 1, 2 and 3 runs for election.
    pub(crate) candidacies: [usize; 3],
    /// How many commands each of nodes 1, 2 and 3 proposes at the start.
    pub(crate) proposals: [usize; 3],
    /// How many linearizable reads each of nodes 1, 2 and 3 starts, at any time.
    pub(crate) reads: [usize; 3],
    /// If set, node 1 requests a membership change once it leads, and then proposes a command. The change
    /// makes the given node the only voter.
    pub(crate) last_voter: Option<u64>,
    /// The total number of restarts across all nodes.
    pub(crate) restarts: usize,
    /// How many heartbeats a leader sends after its first. With `None`, all heartbeats are lost.
    pub(crate) heartbeats: Option<usize>,
    /// Whether the heartbeats that confirm reads are delivered, even if all others are lost.
    pub(crate) read_rounds: bool,
    /// Two nodes between which all messages are lost.
    pub(crate) cut: Option<[u64; 2]>,
    /// Whether a message may be delivered more than once.
    pub(crate) repeats: bool,
    /// Whether standalone commit index messages are delivered.
    pub(crate) commit_index_messages: bool,
    /// Whether refusals are delivered. If not, a leader learns of a higher ballot only from that ballot's
    /// owner.
    pub(crate) refusals: bool,
    /// Whether nodes fetch chosen entries from each other.
    pub(crate) learning: bool,
    /// The nodes whose writes are asynchronous and can be lost in a crash. On the others, writes are durable
    /// immediately. If any disk lags, only nodes with a lagging disk restart.
    pub(crate) disks_lag: [bool; 3],
    /// Whether node 3 is a witness. Every command then gets its own slot, and every slot is a snapshot interval.
    pub(crate) has_witness: bool,
    /// Whether node 4 is a learner, with which node 1 replaces node 3 as for `last_voter`.
    pub(crate) replaces: bool,
    /// What a restart destroys.
    pub(crate) loss: Loss,
    /// With leases: how often the clocks of all nodes advance by the lease duration.
    pub(crate) expiries: Option<u32>,
    /// If set, the only heartbeats are those from node 1 to this node.
    pub(crate) heartbeats_to: Option<u64>,
    /// Whether the exploration starts after node 2 has elected node 1, with the other `Prepare` lost.
    pub(crate) is_led: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    PendingWrites,
    /// Any one record is damaged too.
    Record,
    /// Node 3 starts with a new disk.
    Disk,
}

impl Bounds {
    pub(crate) const fn requests_change(&self) -> bool {
        self.last_voter.is_some() || self.replaces
    }

    pub(crate) fn initial_members(&self) -> Membership {
        let member = |id| Member {
            role: if id == 4 { Role::Learner } else { Role::Voter },
            storage: (self.loss == Loss::Disk || self.expiries.is_some()).then_some(StorageId(id)),
            ..Member::voter(NodeId(id), "")
        };
        Membership::new((1..=3 + u64::from(self.replaces)).map(member))
    }

    /// Whether the network delivers this packet.
    pub(crate) fn carries(&self, Packet { from, to, message, .. }: &Packet) -> bool {
        match message {
            _ if self.cut.is_some_and(|cut| cut.contains(from) && cut.contains(to)) => false,
            Message::Heartbeat { .. } if self.heartbeats_to.is_some_and(|only| (*from, *to) != (1, only)) => {
                false
            }
            Message::Prepare { .. }
            | Message::Promise { .. }
            | Message::Accept { .. }
            | Message::Accepted { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. } => true,
            Message::Chosen { .. } => self.commit_index_messages,
            Message::Refuse { .. } => self.refusals,
            Message::Learn { .. } | Message::Learned { .. } => self.learning,
            Message::Heartbeat { round, .. } => self.heartbeats.is_some() || (self.read_rounds && *round > 1),
            _ => matches!(message.name(), "endorsement" | "ask_stored" | "stored"),
        }
    }
}

/// Two of the three acceptors are proposers, each with one command and one candidacy. All explorations extend
/// these bounds.
pub(crate) const BASE: Bounds = Bounds {
    candidacies: [1, 1, 0],
    proposals: [1, 1, 0],
    reads: [0; 3],
    last_voter: None,
    restarts: 0,
    heartbeats: None,
    read_rounds: false,
    cut: None,
    repeats: false,
    commit_index_messages: true,
    refusals: false,
    learning: false,
    disks_lag: [false; 3],
    has_witness: false,
    replaces: false,
    loss: Loss::PendingWrites,
    expiries: None,
    heartbeats_to: None,
    is_led: false,
};

/// The size of the explorations, from `PAXOS_SEARCH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// The default: only the first states within the small bounds, which the test build explores in a
    /// second.
    Quick,
    /// Exhaustive within the small bounds; CI runs this with optimizations.
    Small,
    /// Exhaustive within the large bounds: minutes and gigabytes each, with optimizations.
    Large,
}

pub(crate) fn size() -> Size {
    match paxos_testkit::search::factor() {
        ..5 => Size::Quick,
        5..1_000 => Size::Small,
        1_000.. => Size::Large,
    }
}

pub(crate) fn small_or_large(small: Bounds, large: Bounds) -> Bounds {
    if size() == Size::Large { large } else { small }
}
