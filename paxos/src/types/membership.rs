//! Memberships: who belongs to a group, in which role, with which disk.

mod change;
mod place;

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::change::{Change, ChangeRejection, MAX_ADDRESS_BYTES};
use crate::planted;
use crate::types::{Ballot, Entry, EntryKind, NodeId, Slot, StorageId};

/// How many members a group may have.
pub const MAX_MEMBERS: usize = 64;

/// What a member may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Votes and receives.
    #[default]
    Voter,
    /// Receives only.
    Learner,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// Who.
    pub node: NodeId,
    /// The disk that the member was admitted with; `None` admits any, until the leader has heard the member and
    /// records its disk.
    pub storage: Option<StorageId>,
    /// Where its transport listens; what it means is the transport's business.
    pub address: String,
    /// Voter or learner.
    pub role: Role,
    /// The member's own ballots are of this round or above: an earlier disk of the same node, or a copy of this one that
    /// runs where the member was before, may have used lower ones that nobody remembers.
    #[serde(default)]
    pub first_round: u64,
    /// Voters of a higher priority lead rather than others, while they are alive and have the log: then leadership is
    /// handed to them after a while. With equal priorities it stays where it is.
    #[serde(default)]
    pub priority: u8,
}

impl Member {
    /// A voter of a cluster's first membership: any disk is admitted.
    pub fn voter(node: NodeId, address: impl Into<String>) -> Self {
        Self { node, storage: None, address: address.into(), role: Role::Voter, first_round: 0, priority: 0 }
    }

    /// The member with this priority.
    #[must_use]
    pub fn with_priority(self, priority: u8) -> Self {
        Self { priority, ..self }
    }

    /// Whether this disk is the one that the member was admitted with.
    pub fn admits(&self, storage: StorageId) -> bool {
        self.storage.is_none_or(|admitted| admitted == storage) || planted::is("visitor_counts")
    }
}

/// The members of a group from some slot on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// Counts the changes; the first membership has version 1. Version 0 has no members: nothing is known yet.
    pub version: u64,
    /// Sorted by node, without duplicates (see [`Membership::new`]).
    pub members: Vec<Member>,
    /// Nodes that were members once, the latest last; only so many are remembered.
    #[serde(default)]
    pub removed: Vec<NodeId>,
    /// Members that left with the last change, as they were: when all members are new, nobody else has anything for them to
    /// learn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<Member>,
}

impl Membership {
    /// A first membership (version 1) of these members, sorted by node; of two with one id the later one counts.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let by_node: BTreeMap<NodeId, Member> =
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

    /// How many voters make a quorum: more than half of them.
    pub fn quorum(&self) -> usize {
        self.voting().count() / 2 + 1
    }

    /// Whether the voters of whom `has` holds are a quorum; it is asked once for each. Without voters there is none.
    pub fn is_quorum(&self, mut has: impl FnMut(&Member) -> bool) -> bool {
        let (mut voters, mut with) = (0, 0);
        for voter in self.voting() {
            voters += 1;
            with += usize::from(has(voter));
        }
        with > voters / 2
    }

    /// The highest value that a quorum of the voters has reached, of what `reached` says of each.
    pub(crate) fn reached_by_quorum<T: Ord>(&self, reached: impl Fn(&Member) -> T) -> Option<T> {
        let mut values: Vec<T> = self.voting().map(reached).collect();
        values.sort_unstable();
        values.into_iter().nth_back(self.quorum() - 1)
    }

    /// Whether a member is somewhere else than in the membership `before`, or new.
    pub(crate) fn has_moved(&self, node: NodeId, before: &Self) -> bool {
        let address = |of: &Self| of.member(node).map(|member| member.address.clone());
        address(self) != address(before)
    }

    /// Whether neither of the two can have come from the other by changes. A member gets another disk only with another
    /// first round; here more voters have other disks than a group survives without: it was founded a second time.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let has_other_disk = |voter: &Member| {
            let told = other.member(voter.node).filter(|told| told.first_round == voter.first_round);
            told.is_some_and(|told| {
                told.storage.is_some() && voter.storage.is_some() && told.storage != voter.storage
            })
        };
        self.is_quorum(has_other_disk)
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, ChangeRejection> {
        let mut members = self.members.iter_mut();
        members.find(|member| member.node == node).ok_or(ChangeRejection::NoSuchMember { node })
    }

    /// The entry that makes this the group's membership.
    pub fn to_entry(&self) -> Entry {
        let mut payload = Vec::new();
        ciborium::into_writer(self, &mut payload).expect("plain fields can be encoded into memory");
        Entry { kind: EntryKind::Membership, payload: Bytes::from(payload) }
    }

    /// The membership that an entry holds; `None` if it is no such entry, cannot be read, or leaves no voter.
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

/// A membership that is chosen, with its place in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChosenMembership {
    /// The slot of its entry: it is in force from the next one on. [`Slot::ZERO`] for a group's first membership.
    pub at: Slot,
    /// A ballot at or above the one at which the entry was chosen. Nobody leads under this membership with a lower one:
    /// what was proposed for the slots above `at` with lower ballots may have been proposed for another membership, and
    /// must never win over what is proposed under this one.
    pub ballot: Ballot,
    /// The membership.
    pub membership: Membership,
}

impl ChosenMembership {
    /// A group's first membership.
    pub const fn first(membership: Membership) -> Self {
        Self { at: Slot::ZERO, ballot: Ballot::ZERO, membership }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_was_founded_twice_is_told_from_one_that_has_exchanged_disks() {
        let with = |disks: [(u64, u64); 3]| {
            let mut membership = Membership::new((1..=3).map(|node| Member::voter(NodeId(node), "")));
            for (member, (disk, first_round)) in membership.members.iter_mut().zip(disks) {
                member.storage = (disk > 0).then_some(StorageId(disk));
                member.first_round = first_round;
            }
            membership
        };
        let before = with([(1, 0), (2, 0), (3, 0)]);
        let anew = with([(11, 0), (12, 0), (0, 0)]);
        assert!(before.contradicts(&anew) && anew.contradicts(&before));
        for exchanged in [
            with([(11, 9), (12, 99), (3, 0)]),
            with([(11, 0), (2, 0), (3, 0)]),
            with([(0, 0), (0, 0), (0, 0)]),
        ] {
            assert!(!before.contradicts(&exchanged) && !exchanged.contradicts(&before), "{exchanged:?}");
        }
    }
}
