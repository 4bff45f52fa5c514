//! What a node does next about one group, as pure functions of the map.
//!
//! A step may be executed only if the map was read linearizably. Every step can be repeated after a crash.

use std::{vec, vec::Vec};

use super::map::{GroupEntry, Map, Move};
use crate::{
    planted::{self, Bug},
    recovery::fence::Fence,
    types::{Change, Member, Membership, NodeId, Role, StorageId},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ReplicaState {
    Closed,
    Running,
    Halted,
}

/// A step for the node's own replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum ReplicaStep {
    Open(Opening),
    /// Opens the replica if it fits, and records the move as ready or refused.
    Receive {
        id: u64,
        opening: Opening,
    },
    /// The replica has halted before it became a voter.
    Refuse {
        id: u64,
    },
    /// Records that the node has a replica of which the map does not know.
    Disown,
    /// Deletes the replica, and records that.
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Opening {
    Initial(Membership),
    Join(Option<Fence>),
}

/// A step for the group's leader. Its changes are conditional on a membership that was read before the map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum LeaderStep {
    Change(Vec<Change>),
    /// Makes one more change, and records the result as done. That change invalidates all late proposals of the
    /// move, and is chosen only once a quorum of the new voters has the whole log.
    Seal {
        id: Option<u64>,
        changes: Vec<Change>,
    },
}

pub(super) fn for_replica(
    entry: &GroupEntry,
    node: NodeId,
    storage: StorageId,
    state: ReplicaState,
) -> Option<ReplicaStep> {
    let opening = || {
        if entry.original.contains(&node) && entry.initial.may_vote(node, storage) {
            Opening::Initial(entry.initial.clone())
        } else {
            Opening::Join(entry.fence.filter(|_| !planted::is(Bug::PlacementWithoutFence)))
        }
    };
    if entry.unreleased.contains(&node) {
        return Some(ReplicaStep::Release);
    }
    match (entry.moving.filter(|moving| moving.to == Some(node)), state) {
        (Some(Move { id, is_cancelled: false, .. }), ReplicaState::Halted) => {
            Some(ReplicaStep::Refuse { id })
        }
        (Some(Move { id, is_cancelled: false, is_ready: false, .. }), _) => {
            Some(ReplicaStep::Receive { id, opening: opening() })
        }
        // Even after a cancellation, the node may be a voter.
        (Some(Move { is_ready: true, .. }), ReplicaState::Closed) => Some(ReplicaStep::Open(opening())),
        (None, ReplicaState::Closed) if entry.voters.contains(&node) => Some(ReplicaStep::Open(opening())),
        (None, ReplicaState::Running | ReplicaState::Halted)
            if !entry.needs(node) && !entry.is_unconfirmed =>
        {
            Some(ReplicaStep::Disown)
        }
        _ => None,
    }
}

pub(super) fn for_leader(map: &Map, entry: &GroupEntry, members: &Membership) -> Option<LeaderStep> {
    let update = || {
        let updates: Vec<_> = members.members.iter().flat_map(|member| updates(map, entry, member)).collect();
        (!updates.is_empty()).then_some(LeaderStep::Change(updates))
    };
    let Some(Move { id, from, to, is_ready, is_cancelled, .. }) = entry.moving else {
        if entry.is_unconfirmed
            || !members.members.iter().map(|it| it.node).eq(entry.voters.iter().copied())
            || members.voters().count() < members.members.len()
        {
            return Some(seal(None, members));
        }
        return update();
    };
    let from = from.filter(|node| members.member(*node).is_some());
    let to = to.filter(|node| members.voters().all(|voter| voter != *node));
    let change = match (from, to) {
        _ if is_cancelled => return Some(seal(Some(id), members)),
        (None, None) => return Some(seal(Some(id), members)),
        _ if let Some(step) = update() => return Some(step),
        (_, Some(_)) if !is_ready => return None,
        (_, Some(node)) if members.member(node).is_none() => {
            Change::AddLearner { node, address: map.nodes.get(&node)?.address.clone() }
        }
        (Some(node), Some(by)) if !planted::is(Bug::PlacementPromotesFirst) => {
            Change::Replace { node, by, address: map.nodes.get(&by)?.address.clone() }
        }
        (_, Some(node)) => Change::Promote { node },
        (Some(node), None) => Change::Remove { node },
    };
    Some(LeaderStep::Change(vec![change]))
}

/// Removes the learners, and changes nothing else but the version.
fn seal(id: Option<u64>, members: &Membership) -> LeaderStep {
    let change = |&Member { node, role, priority, .. }: &Member| match role {
        Role::Voter => Change::SetPriority { node, priority },
        Role::Learner => Change::Remove { node },
    };
    LeaderStep::Seal { id, changes: members.members.iter().map(change).collect() }
}

/// Gives a member the address and the priority that the map has for it.
fn updates(map: &Map, entry: &GroupEntry, member: &Member) -> impl Iterator<Item = Change> + use<> {
    let node = member.node;
    let priority = u8::from(entry.preferred_leader == Some(member.node));
    let address = map.nodes.get(&node).map(|it| &it.address).filter(|address| **address != member.address);
    let moved = address.map(|address| Change::SetAddress { node, address: address.clone() });
    moved.into_iter().chain((priority != member.priority).then_some(Change::SetPriority { node, priority }))
}
