//! The protocol's basic types: ids, slots, ballots, entries and memberships.
//!
//! These are plain data, shared by the protocol core, the pluggable traits and the drivers.

mod membership;

use alloc::vec::Vec;
use core::{fmt, num::NonZeroU64, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::membership::{
    Change, ChangeRejection, ChosenMembership, GroupIdentity, MAX_ADDRESS_BYTES, MAX_MEMBERS, Member,
    Membership, Role,
};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

id! {
    /// Identifies a node in a cluster. It is stable across restarts and address changes. Zero is not a valid
    /// id.
    NodeId(u64)
}
id! {
    /// Identifies a group: an independent Paxos log with its own members, leader and state machine. A node
    /// can host many groups. The id `0xffff_dead` is reserved.
    GroupId(u32)
}

/// Identifies a cluster. Every frame and every store carries it, so that nodes of different clusters never
/// mix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Derives a cluster id from a name, using the 64-bit FNV-1a hash.
    ///
    /// ```
    /// use paxos::ClusterId;
    /// assert_eq!(ClusterId::from_name("orders"), ClusterId::from_name("orders"));
    /// assert_ne!(ClusterId::from_name("orders"), ClusterId::from_name("invoices"));
    /// ```
    pub fn from_name(name: &str) -> Self {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for byte in name.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        Self(hash)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Identifies a store. It is generated randomly when the store is created, so a node that restarts with an
/// empty disk has a different storage id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StorageId(pub u64);

impl StorageId {
    /// The upper half of a witness's id. Every frame and every membership therefore shows who is a witness.
    const WITNESS: u64 = u32::from_be_bytes(*b"witn") as u64;

    /// Whether the store belongs to a witness, which keeps the log but no state; see
    /// `paxos/book/internals/protocol.md#witnesses`.
    pub const fn is_witness(self) -> bool {
        self.0 >> 32 == Self::WITNESS
    }

    /// The id under which this store acts as a witness.
    #[must_use]
    pub const fn to_witness(self) -> Self {
        Self(Self::WITNESS << 32 | self.0 & 0xffff_ffff)
    }
}

impl fmt::Display for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The cluster, node and storage ids, which are recorded in every store and carried by every frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster that the store belongs to.
    pub cluster: ClusterId,
    /// The node that the store belongs to.
    pub node: NodeId,
    /// The id of the store.
    pub storage: StorageId,
}

/// A position in a group's log. The first entry is at slot 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(pub u64);

impl Slot {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);
    /// A position after every entry.
    pub const MAX: Self = Self(u64::MAX);

    /// The slot after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The slot before this one, saturating at [`Slot::ZERO`].
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// The slot `count` after this one.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// The distance from `other` up to this slot, saturating at zero.
    #[must_use]
    pub const fn since(self, other: Self) -> u64 {
        self.0.saturating_sub(other.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A proposal number. Ballots are totally ordered, and each is used by only one incarnation of one node.
///
/// The default ballot is lower than every real one. A leader's ballot can serve as a fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// The round, which is compared first.
    pub round: u64,
    /// The node that owns the ballot, which breaks ties.
    pub node: NodeId,
}

impl Ballot {
    /// Lower than every real ballot.
    pub const ZERO: Self = Self { round: 0, node: NodeId(0) };
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.node)
    }
}

/// Identifies one run of a node. It increases each time the node opens its store, and is durable before the
/// node sends any message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(pub u64);

/// Uniquely identifies a proposed command.
///
/// The id is stored in the entry, so a node recognizes its own commands without comparing their contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProposalId {
    /// The node on which the command was proposed.
    pub node: NodeId,
    /// The incarnation of that node's replica. It starts at the node's incarnation, and increases when the
    /// group is removed from the node and added again.
    pub incarnation: Incarnation,
    /// The command's number within that incarnation and group, consecutive from 1.
    pub sequence: u64,
}

/// Formats as `node.incarnation.sequence`.
impl fmt::Display for ProposalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.node, self.incarnation.0, self.sequence)
    }
}

/// The type of an [`Entry`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum EntryKind {
    /// A no-op, with which a new leader fills a gap in the log.
    #[default]
    Noop = 0,
    /// A batch of client commands (see [`crate::core::batch`]).
    Commands = 1,
    /// A [`Membership`], in CBOR.
    Membership = 2,
}

impl EntryKind {
    /// Decodes a stored kind. Returns `None` if this version does not know it.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Noop),
            1 => Some(Self::Commands),
            2 => Some(Self::Membership),
            _ => None,
        }
    }
}

/// The value of a slot. Cloning is cheap because the payload is shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The type of the payload.
    pub kind: EntryKind,
    /// The encoded value, which is identical on the wire and on disk. Empty for a no-op.
    pub payload: Bytes,
}

impl Entry {
    /// The no-op entry.
    pub const NOOP: Self = Self { kind: EntryKind::Noop, payload: Bytes::new() };

    /// The size that counts towards byte limits: the payload length plus a fixed overhead.
    pub fn size(&self) -> usize {
        self.payload.len() + Self::OVERHEAD
    }

    /// The bytes that each entry counts towards limits in addition to its payload.
    pub const OVERHEAD: usize = 64;
}

/// An accepted or learned entry, with the ballot at which it was proposed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Accepted {
    /// The ballot at which the entry was proposed.
    pub ballot: Ballot,
    /// The entry.
    pub entry: Entry,
}

/// An acceptor's durable state, apart from its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HardState {
    /// The highest promised ballot. It never decreases, and learning an entry does not change it.
    pub promised: Ballot,
    /// The stored commit index: the store holds the chosen entry for every untrimmed slot up to this one. It
    /// may lag behind the replica's commit index.
    pub chosen: Slot,
    /// The slot of the membership in effect after `chosen`, or [`Slot::ZERO`] for the group's initial
    /// membership.
    pub membership: Slot,
    /// Set permanently once the replica is found to have diverged or been rolled back.
    pub quarantine: Option<Quarantine>,
}

/// Why a replica has stopped participating in its group. It can rejoin only after its node restarts with an
/// empty store. The old store must be kept, because it may hold writes that the other replicas have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Quarantine {
    /// At `slot`, this replica's log or state differs from that of a quorum of the voters.
    Diverged {
        /// The first slot known to be affected. Earlier slots may be affected too.
        slot: Slot,
    },
    /// The store has lost state that the node had reported as durable.
    RolledBack {
        /// The highest slot that the store had held.
        slot: Slot,
    },
}

impl Quarantine {
    /// Ends every explanation of a quarantine.
    pub(crate) const ADVICE: &str = "do not delete its files, which may hold the only copy of some writes. If a \
        majority of the voters is healthy, stop the node, move its data directory away with any files of the \
        state machine, and start it empty";

    pub(crate) fn cause(self) -> alloc::string::String {
        match self {
            Self::Diverged { slot } => alloc::format!(
                "this replica is quarantined: its log or state at slot {slot} differs from the majority's. \
                 Either this node is faulty, or the majority has lost writes of which it holds the only copy"
            ),
            Self::RolledBack { slot } => alloc::format!(
                "this replica is quarantined: its store held the log up to slot {slot} but was rolled back \
                 to an older state, for example from a VM image"
            ),
        }
    }
}

impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause(), Self::ADVICE)
    }
}

/// One operation on a store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriteOp {
    /// Replaces the group's hard state. Creates the group if it is new.
    HardState {
        /// The group.
        group: GroupId,
        /// The new state. Its `promised` is never lower than the stored one.
        state: HardState,
    },
    /// Writes an entry, replacing any previous one in that slot. Gaps between slots are allowed.
    Accept {
        /// The group.
        group: GroupId,
        /// The slot, which is at least 1.
        slot: Slot,
        /// The ballot of the proposal.
        ballot: Ballot,
        /// The accepted entry.
        entry: Entry,
    },
    /// Drops all entries up to and including `upto`.
    Trim {
        /// The group.
        group: GroupId,
        /// The last slot to drop.
        upto: Slot,
    },
    /// Deletes a group and all of its state.
    RemoveGroup {
        /// The group.
        group: GroupId,
    },
}

impl WriteOp {
    /// The bytes that the operation counts towards write limits. Only entries count.
    pub(crate) fn entry_bytes(&self) -> usize {
        if let Self::Accept { entry, .. } = self { entry.size() } else { 0 }
    }

    /// The group to which the operation applies.
    pub const fn group(&self) -> GroupId {
        match self {
            Self::HardState { group, .. }
            | Self::Accept { group, .. }
            | Self::Trim { group, .. }
            | Self::RemoveGroup { group } => *group,
        }
    }
}

/// Operations that are applied in order and become durable atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// Whether the batch, and every batch before it, must be durable when `write` returns.
    pub sync: bool,
    /// The operations, in order. They may belong to any number of groups.
    pub ops: Vec<WriteOp>,
}

/// An instant on a monotonic clock chosen by the driver, with nanosecond resolution. Only differences are
/// meaningful.
// Stores the nanoseconds since the origin plus one, so that `Option<Time>`, of which a replica has many, is
// no larger than `Time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(NonZeroU64);

impl Time {
    /// The instant `since_origin` after the clock's origin. Saturates at about 584 years.
    #[must_use]
    pub const fn at(since_origin: Duration) -> Self {
        Self(NonZeroU64::MIN.saturating_add(nanos(since_origin)))
    }

    /// The time elapsed from the clock's origin.
    #[must_use]
    pub const fn since_origin(self) -> Duration {
        Duration::from_nanos(self.0.get() - 1)
    }

    /// This instant plus `after`, saturating.
    #[must_use]
    pub const fn plus(self, after: Duration) -> Self {
        Self(self.0.saturating_add(nanos(after)))
    }

    /// The first instant after this one that is a multiple of `interval` from the origin. Aligns periodic
    /// timers that were started at different times.
    #[must_use]
    pub const fn next_multiple_of(self, interval: Duration) -> Self {
        let now = self.0.get() - 1;
        let interval = nanos(interval);
        match now.checked_rem(interval) {
            Some(past) => self.plus(Duration::from_nanos(interval - past)),
            None => self,
        }
    }

    /// The time elapsed from `earlier`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.get().saturating_sub(earlier.0.get()))
    }
}

/// `duration` in nanoseconds, saturating at `u64::MAX`.
pub(crate) const fn nanos(duration: Duration) -> u64 {
    let seconds = duration.as_secs().saturating_mul(1_000_000_000);
    seconds.saturating_add(duration.subsec_nanos() as u64)
}

impl Default for Time {
    /// The clock's origin.
    fn default() -> Self {
        Self::at(Duration::ZERO)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = self.since_origin();
        write!(f, "{}.{:06}s", since.as_secs(), since.subsec_micros())
    }
}
