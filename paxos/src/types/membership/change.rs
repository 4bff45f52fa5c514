//! Membership changes, their validation and the reasons for rejecting them.

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::{MAX_MEMBERS, Member, Membership, Role, address};
use crate::types::NodeId;

/// Maximum number of removed node ids that a membership records.
const MAX_REMOVED: usize = 1_024;

/// The maximum length of a member's address, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 512;

/// One change to a membership. Several can be applied atomically.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Change {
    /// Adds a learner, which receives the log but does not vote.
    AddLearner {
        /// The new member.
        node: NodeId,
        /// Its transport address.
        address: String,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter.
        node: NodeId,
    },
    /// Removes a member, which first rejects new commands and finishes its pending ones. Its id can be added
    /// again later, with the same disk or an empty one.
    Remove {
        /// The member to remove.
        node: NodeId,
    },
    /// Atomically removes a member and gives its role to another node, ideally a learner that has caught up.
    Replace {
        /// The member to remove.
        node: NodeId,
        /// The replacement: a learner or a node that is not yet a member.
        by: NodeId,
        /// The replacement's address. May be empty for a learner, which then keeps its address.
        address: String,
    },
    /// Sets a member's leadership priority.
    SetPriority {
        /// The member.
        node: NodeId,
        /// See [`Member::priority`].
        priority: u8,
    },
    /// Changes a member's address.
    SetAddress {
        /// The member.
        node: NodeId,
        /// The new address.
        address: String,
    },
}

/// Why a membership change was rejected. A rejected change never takes effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeRejection {
    /// The change applies to a different version of the membership.
    #[error(
        "the change is for membership version {expected}, but the current version is {present}; review it \
         and retry"
    )]
    VersionMismatch {
        /// The version that the caller named.
        expected: u64,
        /// The current version.
        present: u64,
    },
    /// Another membership change or a leadership transfer is in progress.
    #[error("another membership change or a leadership transfer is in progress; retry shortly")]
    UnderWay,
    /// The leader has not yet committed the entries that it inherited from earlier leaders.
    #[error("the new leader is still committing entries from earlier leaders; retry shortly")]
    NotReady,
    /// No leader is known to this node.
    #[error("no leader is known; try again when one has been elected")]
    NoLeader,
    /// The list of changes is empty.
    #[error("the list of changes is empty; specify at least one")]
    NothingToChange,
    /// The node is not a member.
    #[error("node {node} is not a member of the group; list the members and try again")]
    NoSuchMember {
        /// The node.
        node: NodeId,
    },
    /// The node is already a member.
    #[error("node {node} is already a member of the group; promote it, or choose another id")]
    AlreadyMember {
        /// The node.
        node: NodeId,
    },
    /// The member already has the requested role.
    #[error("node {node} is already a {}", match .role { Role::Voter => "voter", Role::Learner => "learner" })]
    WrongRole {
        /// The member.
        node: NodeId,
        /// Its role.
        role: Role,
    },
    /// No voter would be left.
    #[error("the group would be left without a voter; add and promote another node first")]
    LastVoter,
    /// The address is empty, or longer than [`MAX_ADDRESS_BYTES`].
    #[error("the address of node {node} must be 1 to {MAX_ADDRESS_BYTES} bytes long")]
    BadAddress {
        /// The node whose address is invalid.
        node: NodeId,
    },
    /// Another member has that address.
    #[error("node {node} cannot use the address of node {by}; specify the peer address of node {node}")]
    AddressTaken {
        /// The node for which the address was given.
        node: NodeId,
        /// The member that already has the address.
        by: NodeId,
    },
    /// The change would exceed the maximum number of members.
    #[error("a group has at most {max} members; remove one first")]
    TooManyMembers {
        /// The maximum.
        max: usize,
    },
    /// Voters of the new membership are unreachable, so the change could stall the group.
    #[error(
        "the new membership needs voters that are unreachable ({}); start them or force the change",
        list(nodes)
    )]
    Unreachable {
        /// The unreachable voters.
        nodes: Vec<NodeId>,
    },
    /// Voters of the new membership are lagging, so the group could stall until they catch up.
    #[error(
        "the new membership needs voters that have not caught up ({}); wait or force the change",
        list(nodes)
    )]
    Behind {
        /// The lagging voters.
        nodes: Vec<NodeId>,
    },
    /// Witnesses would form a majority. Forcing the change does not help.
    #[error(
        "witnesses would form a majority of the voters; promote a node with data, or remove a witness first"
    )]
    TooManyWitnesses,
}

/// Applying changes.
impl Membership {
    /// Returns the membership that results from applying `changes` in order. Added and moved nodes start
    /// their ballots at `first_round`, because they may have used lower rounds before.
    pub(crate) fn changed(&self, changes: &[Change], first_round: u64) -> Result<Self, ChangeRejection> {
        let mut next = self.clone();
        next.version += 1;
        next.left.clear();
        let identity = next.take_identity();
        if changes.is_empty() {
            return Err(ChangeRejection::NothingToChange);
        }
        for change in changes {
            next.apply(change, first_round)?;
        }
        if next.voters().next().is_none() {
            return Err(ChangeRejection::LastVoter);
        }
        next.check_addresses(self)?;
        if next.members.len() > MAX_MEMBERS {
            return Err(ChangeRejection::TooManyMembers { max: MAX_MEMBERS });
        }
        if let Some(identity) = identity {
            next.identify(identity);
        }
        Ok(next)
    }

    fn apply(&mut self, change: &Change, first_round: u64) -> Result<(), ChangeRejection> {
        match change {
            Change::AddLearner { node, address } => self.add(*node, address, Role::Learner, first_round),
            Change::Promote { node } => self.set_role(*node, Role::Learner, Role::Voter),
            Change::Demote { node } => self.set_role(*node, Role::Voter, Role::Learner),
            Change::Remove { node } => self.remove(*node).map(|_| ()),
            Change::Replace { node, by, address } => {
                if node == by {
                    return Err(ChangeRejection::AlreadyMember { node: *by });
                }
                let role = self.remove(*node)?.role;
                match self.member(*by).map(|member| member.role) {
                    None => return self.add(*by, address, role, first_round),
                    Some(Role::Voter) => return Err(ChangeRejection::AlreadyMember { node: *by }),
                    Some(Role::Learner) => {}
                }
                self.member_mut(*by)?.role = role;
                if address.is_empty() { Ok(()) } else { self.relocate(*by, address, first_round) }
            }
            Change::SetPriority { node, priority } => {
                self.member_mut(*node)?.priority = *priority;
                Ok(())
            }
            Change::SetAddress { node, address } => self.relocate(*node, address, first_round),
        }
    }

    /// Changes a member's address. The process at the new address may run on a copy of the member's disk, so
    /// it starts at `first_round` to avoid sharing a ballot with the original.
    fn relocate(&mut self, node: NodeId, address: &str, first_round: u64) -> Result<(), ChangeRejection> {
        let member = self.member_mut(node)?;
        let address = valid(node, address)?;
        if member.address != address {
            member.address = address;
            member.first_round = first_round;
        }
        Ok(())
    }

    /// Rejects a new or changed address that another member has. Existing duplicates are allowed to remain.
    fn check_addresses(&self, before: &Self) -> Result<(), ChangeRejection> {
        for member in self.members.iter().filter(|member| self.has_moved(member.node, before)) {
            let is_there = |other: &&Member| {
                other.node != member.node && address::is_same(&other.address, &member.address)
            };
            if let Some(other) = self.members.iter().find(is_there) {
                return Err(ChangeRejection::AddressTaken { node: member.node, by: other.node });
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        node: NodeId,
        address: &str,
        role: Role,
        first_round: u64,
    ) -> Result<(), ChangeRejection> {
        let Err(place) = self.members.binary_search_by_key(&node, |member| member.node) else {
            return Err(ChangeRejection::AlreadyMember { node });
        };
        let address = valid(node, address)?;
        self.removed.retain(|removed| *removed != node);
        self.left.retain(|left| left.node != node);
        let member = Member {
            node,
            storage: None,
            address,
            role,
            // Set this even for a node that seems new: it may be a former member that has dropped out of the
            // bounded `removed` list.
            first_round,
            priority: 0,
        };
        self.members.insert(place, member);
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<Member, ChangeRejection> {
        let place = self.members.binary_search_by_key(&node, |member| member.node);
        let place = place.map_err(|_| ChangeRejection::NoSuchMember { node })?;
        if self.removed.len() >= MAX_REMOVED {
            self.removed.remove(0);
        }
        self.removed.push(node);
        let member = self.members.remove(place);
        self.left.push(member.clone());
        Ok(member)
    }

    fn set_role(&mut self, node: NodeId, from: Role, to: Role) -> Result<(), ChangeRejection> {
        let member = self.member_mut(node)?;
        if member.role != from {
            return Err(ChangeRejection::WrongRole { node, role: member.role });
        }
        member.role = to;
        Ok(())
    }
}

fn valid(node: NodeId, address: &str) -> Result<String, ChangeRejection> {
    if address.is_empty() || address.len() > MAX_ADDRESS_BYTES {
        return Err(ChangeRejection::BadAddress { node });
    }
    Ok(address.into())
}

fn list(nodes: &[NodeId]) -> String {
    let mut text = String::new();
    for (place, node) in nodes.iter().enumerate() {
        let before = match place {
            0 => "node ",
            _ => ", node ",
        };
        text.push_str(before);
        text.push_str(&node.to_string());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_id_that_is_no_longer_listed_as_removed_does_not_reuse_ballots() {
        let step = |present: &Membership, change| {
            let next = present.changed(&[change], 7);
            next.expect("the change is valid")
        };
        let add = |node| Change::AddLearner { node: NodeId(node), address: "somewhere".into() };
        let mut present = Membership::new([Member::voter(NodeId(1), "")]);
        let last = MAX_REMOVED as u64 + 3;
        for node in 2..=last {
            present = step(&present, add(node));
            present = step(&present, Change::Remove { node: NodeId(node) });
        }
        assert!(!present.removed.contains(&NodeId(2)), "the id was evicted from `removed`");
        present = step(&present, add(last));
        present = step(&present, add(2));
        let member = present.member(NodeId(2)).expect("it was added");
        assert_eq!(member.first_round, 7);
    }
}
