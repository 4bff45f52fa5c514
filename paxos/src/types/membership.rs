//! Memberships: the members of a group, with their roles, addresses and storage ids.

mod address;
mod change;
mod identity;

use alloc::{string::String, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    change::{Change, ChangeRejection, MAX_ADDRESS_BYTES},
    identity::GroupIdentity,
};
use crate::{
    support::SmallMap,
    types::{Ballot, Entry, EntryKind, NodeId, Slot, StorageId},
};

/// The maximum number of members in a group.
pub const MAX_MEMBERS: usize = 64;

/// A member's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Receives the log and votes.
    #[default]
    Voter,
    /// Receives the log but does not vote.
    Learner,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The member's node id.
    pub node: NodeId,
    /// The storage id with which the member was admitted. `None` admits any disk, until the leader hears from
    /// the member and records its storage id.
    pub storage: Option<StorageId>,
    /// The address on which the member listens, in the transport's own format.
    pub address: String,
    /// Voter or learner.
    pub role: Role,
    /// The lowest round that the member may use for its own ballots. An earlier disk of this node, or a copy
    /// of its disk at its old address, may have used lower rounds without leaving a record of them.
    #[serde(default)]
    pub first_round: u64,
    /// Leadership moves to a healthy voter with a higher priority, however slow its links are; see
    /// `paxos/book/internals/protocol.md#leader-placement`.
    #[serde(default)]
    pub priority: u8,
}

impl Member {
    /// A voter for a group's initial membership, admitted with any disk.
    pub fn voter(node: NodeId, address: impl Into<String>) -> Self {
        Self { node, storage: None, address: address.into(), role: Role::Voter, first_round: 0, priority: 0 }
    }

    /// Sets the leadership priority.
    #[must_use]
    pub fn with_priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    /// Whether the member's recorded disk is that of a [witness](StorageId::is_witness).
    pub fn is_witness(&self) -> bool {
        self.storage.is_some_and(StorageId::is_witness)
    }

    /// Whether `storage` is the member's admitted disk, or none is recorded yet.
    pub fn admits(&self, storage: StorageId) -> bool {
        self.storage.is_none_or(|admitted| admitted == storage)
    }
}

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// Increases by one with each change, starting at 1. Version 0 has no members and means that the
    /// membership is unknown.
    pub version: u64,
    /// Sorted by node, without duplicates (see [`Membership::new`]).
    pub members: Vec<Member>,
    /// Former members, most recently removed last. The list is bounded. In log entries, snapshot headers and
    /// messages, two more entries encode the [`GroupIdentity`].
    #[serde(default)]
    pub removed: Vec<NodeId>,
    /// The members that the latest change removed. If all members were replaced, only these can supply the
    /// log to the new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<Member>,
}

impl Membership {
    /// Creates an initial membership (version 1), sorted by node id. If an id is repeated, the last one wins.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let by_node: SmallMap<NodeId, Member> =
            members.into_iter().map(|member| (member.node, member)).collect();
        Self { version: 1, members: by_node.into_values().collect(), removed: Vec::new(), left: Vec::new() }
    }

    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Whether `node`, with the disk `storage`, may vote.
    pub fn may_vote(&self, node: NodeId, storage: StorageId) -> bool {
        self.member(node).is_some_and(|member| member.role == Role::Voter && member.admits(storage))
    }

    /// The members that vote.
    pub fn voting(&self) -> impl Iterator<Item = &Member> + Clone + '_ {
        self.members.iter().filter(|member| member.role == Role::Voter)
    }

    /// The ids of all voters.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voting().map(|member| member.node)
    }

    /// The size of a quorum: a majority of the voters.
    pub fn quorum(&self) -> usize {
        self.voting().count() / 2 + 1
    }

    /// Whether the voters that satisfy `has` form a quorum. Calls `has` once per voter. False if there are no
    /// voters.
    pub fn is_quorum(&self, mut has: impl FnMut(&Member) -> bool) -> bool {
        let mut voters = 0;
        let mut with = 0;
        for voter in self.voting() {
            voters += 1;
            with += usize::from(has(voter));
        }
        with > voters / 2
    }

    /// Whether the change from `before` lets witnesses form a quorum alone, or adds to their lead if they already
    /// do. They could then choose an entry that no node with data has stored.
    pub(crate) fn favors_witnesses(&self, before: &Self) -> bool {
        let lead = |of: &Self| of.voting().map(|voter| if voter.is_witness() { 1 } else { -1 }).sum::<i32>();
        lead(self) > lead(before).max(0) || self.voting().all(Member::is_witness)
    }

    /// The highest value `v` such that `reached(voter) >= v` for a quorum of the voters.
    pub(crate) fn reached_by_quorum<T: Ord>(&self, reached: impl Fn(&Member) -> T) -> Option<T> {
        let mut values: Vec<T> = self.voting().map(reached).collect();
        values.sort_unstable();
        values.into_iter().nth_back(self.quorum() - 1)
    }

    /// Whether `node` is new or has a different address than in `before`.
    pub(crate) fn has_moved(&self, node: NodeId, before: &Self) -> bool {
        let address = |of: &Self| of.member(node).map(|member| member.address.clone());
        address(self) != address(before)
    }

    /// Whether the two memberships belong to different histories of the group. Readmitting a member with a
    /// new disk always changes its `first_round`. So if a quorum of members has a different disk but the same
    /// `first_round` in each membership, the group was bootstrapped twice.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let has_other_disk = |voter: &Member| {
            let other_voter =
                other.member(voter.node).filter(|other_voter| other_voter.first_round == voter.first_round);
            other_voter.is_some_and(|other_voter| {
                other_voter.storage.is_some()
                    && voter.storage.is_some()
                    && other_voter.storage != voter.storage
            })
        };
        self.is_quorum(has_other_disk)
    }

    /// Whether an initial member has a different disk in each membership, which only two bootstraps can
    /// cause: readmitting a member raises its `first_round`.
    #[cfg(feature = "runtime")]
    pub(crate) fn has_other_initial_disk(&self, other: &Self) -> bool {
        let initial_disk = |member: &Member| member.storage.filter(|_| member.first_round == 0);
        self.members.iter().any(|member| {
            let disks = initial_disk(member).zip(other.member(member.node).and_then(initial_disk));
            disks.is_some_and(|(ours, theirs)| ours != theirs)
        })
    }

    /// Whether `node` is a member whose recorded disk is `storage`.
    #[cfg(feature = "runtime")]
    pub(crate) fn lists(&self, node: NodeId, storage: StorageId) -> bool {
        self.member(node).is_some_and(|member| member.storage == Some(storage))
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, ChangeRejection> {
        let mut members = self.members.iter_mut();
        members.find(|member| member.node == node).ok_or(ChangeRejection::NoSuchMember { node })
    }

    /// Encodes this membership as a log entry.
    pub fn to_entry(&self) -> Entry {
        let mut payload = Vec::new();
        ciborium::into_writer(self, &mut payload).expect("plain fields can be encoded into memory");
        Entry { kind: EntryKind::Membership, payload: Bytes::from(payload) }
    }

    /// Decodes a membership entry. Returns `None` if the entry is of another kind, is malformed or has no
    /// voters.
    pub fn from_entry(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Membership {
            return None;
        }
        let mut rest = &entry.payload[..];
        let membership: Self = ciborium::from_reader(&mut rest).ok()?;
        let sorted = membership.members.windows(2).all(|pair| pair[0].node < pair[1].node);
        (rest.is_empty() && sorted && membership.voters().next().is_some()).then_some(membership)
    }
}

/// A chosen membership and its position in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChosenMembership {
    /// The slot of its entry, or [`Slot::ZERO`] for the initial membership. It is in effect from the next
    /// slot on.
    pub at: Slot,
    /// A ballot at or above the one at which the entry was chosen. No leader under this membership uses a
    /// lower ballot: lower-ballot proposals above `at` may have been made for another membership, and must
    /// never take precedence over proposals made under this one.
    pub ballot: Ballot,
    /// The membership.
    pub membership: Membership,
}

impl ChosenMembership {
    /// A group's initial membership.
    pub const fn first(membership: Membership) -> Self {
        Self { at: Slot::ZERO, ballot: Ballot::ZERO, membership }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_bootstrap_is_distinguished_from_replaced_disks() {
        let with = |disks: [(u64, u64); 3]| {
            let mut membership = Membership::new((1..=3).map(|node| Member::voter(NodeId(node), "")));
            for (member, (disk, first_round)) in membership.members.iter_mut().zip(disks) {
                member.storage = (disk > 0).then_some(StorageId(disk));
                member.first_round = first_round;
            }
            membership
        };
        let before = with([(1, 0), (2, 0), (3, 0)]);
        let rebootstrapped = with([(11, 0), (12, 0), (0, 0)]);
        assert!(before.contradicts(&rebootstrapped) && rebootstrapped.contradicts(&before));
        for exchanged in [
            with([(11, 9), (12, 99), (3, 0)]),
            with([(11, 0), (2, 0), (3, 0)]),
            with([(0, 0), (0, 0), (0, 0)]),
        ] {
            assert!(!before.contradicts(&exchanged) && !exchanged.contradicts(&before), "{exchanged:?}");
        }
    }
}
