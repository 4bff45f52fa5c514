//! Which losses a group can survive. Unless only safety is checked, the nemesis never destroys the last copy of
//! anything.

use std::vec::Vec;

use crate::{
    testing::sim::cluster::{Cluster, Node, Startup},
    types::{Member, Membership, NodeId, Role, Slot},
};

/// Whether the other voters can restore this node's state for all the slots that it has trimmed from its log.
pub(super) fn can_spare_state(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let trimmed = cluster.nodes[victim].durable(group).trimmed;
    (1..=trimmed.0).all(|slot| can_spare_record(cluster, victim, group, Slot(slot)))
}

/// Whether the group can recover if this node loses its record of a slot. The voters with undamaged records
/// must form a quorum, so that they find whatever was chosen in that slot. If the slot was chosen under an
/// earlier membership, a quorum of the current voters must hold it. The same must be true of every proposed
/// membership.
pub(super) fn can_spare_record(cluster: &Cluster<'_>, victim: usize, group: usize, slot: Slot) -> bool {
    if cluster.world.exceeds_tolerance() {
        return true;
    }
    let oracle = &cluster.groups[group].oracle;
    let is_later = oracle.memberships().all(|(at, _)| at < slot);
    let is_intact = |voter: &Member| {
        let node = cluster.node(voter.node);
        node.filter(|node| node.hardware.index() != victim && voter.admits(node.hardware.storage))
            .is_some_and(|node| {
                let disk = node.durable(group);
                let covered = slot <= disk.trimmed
                    && !node.hardware.is_witness()
                    && node.hardware.files[group].covered() >= disk.trimmed;
                let held = covered || disk.entries.contains_key(&slot);
                !disk.damaged.contains(&slot) && (held || (is_later && slot > disk.trimmed))
            })
    };
    oracle.membership().is_quorum(is_intact)
        && stays_decidable(cluster, victim, group, slot)
        && has_other_copy(cluster, victim, group)
        && oracle.proposed_memberships().all(|next| next.is_quorum(is_intact))
}

/// A slot that no node knows to be chosen must be chosen again by its own voters, whatever membership follows it. If
/// a majority of them have lost their records, the leader cannot determine the value.
fn stays_decidable(cluster: &Cluster<'_>, victim: usize, group: usize, slot: Slot) -> bool {
    let can_report = |voter: &Member| {
        cluster.node(voter.node).is_some_and(|node| {
            node.hardware.index() != victim
                && voter.admits(node.hardware.storage)
                && !node.durable(group).damaged.contains(&slot)
        })
    };
    let earlier = cluster.groups[group].oracle.memberships().filter(|(at, _)| *at < slot);
    // Promises repair only the slots of the current voters. For earlier ones, a commit index needs its own record.
    let is_current = cluster.groups[group].oracle.memberships().all(|(at, _)| at < slot);
    let keeps_record =
        |node: &Node| node.hardware.index() != victim && !node.durable(group).damaged.contains(&slot);
    cluster
        .nodes
        .iter()
        .any(|node| node.durable(group).hard.chosen >= slot && (is_current || keeps_record(node)))
        || earlier.last().is_none_or(|(_, membership)| membership.is_quorum(can_report))
}

/// Whether every damaged record and lost state of the group can still be repaired if this node loses its disk.
pub(super) fn damage_stays_repairable(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let damaged = cluster.nodes.iter().flat_map(|node| &node.durable(group).damaged);
    let stateless = cluster
        .nodes
        .iter()
        .filter(|node| node.hardware.files[group].covered() < node.durable(group).trimmed);
    let lost = stateless.map(|node| node.durable(group).trimmed.0).max().unwrap_or_default();
    damaged.copied().chain((1..=lost).map(Slot)).all(|slot| can_spare_record(cluster, victim, group, slot))
}

/// Whether the other nodes know the storage id of this node's disk, and form a quorum without it.
pub(crate) fn can_lose_disk(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let (id, storage) = cluster.nodes[victim].hardware.acceptor();
    let oracle = &cluster.groups[group].oracle;
    let pinned =
        |membership: &Membership| membership.member(id).is_some_and(|member| member.storage == Some(storage));
    let known: Vec<(Slot, &Membership)> = oracle.memberships().collect();
    let since = known.iter().rev().take_while(|(_, membership)| pinned(membership)).last();
    let Some((since, _)) = since.copied() else {
        return false;
    };
    let knows = |node: NodeId, membership: Slot| {
        node != id && cluster.node(node).is_some_and(|node| node.durable(group).hard.membership >= membership)
    };
    // A node that still uses a membership from before this disk's storage id was recorded would count the new
    // disk's votes.
    let forgets = |(at, membership): &(Slot, &Membership)| {
        let counts = membership
            .member(id)
            .is_some_and(|member| member.role == Role::Voter && member.storage.is_none());
        let unaware = membership.voters().filter(|node| !knows(*node, since)).count();
        *at < since && counts && unaware >= membership.quorum()
    };
    if cluster.world.exceeds_tolerance() {
        // Safety assumes that much. An empty node joins here, so it never uses the initial membership.
        let uses_initial = |node: &Node| {
            node.hardware.startup[group] == Startup::Add && node.durable(group).hard.membership == Slot::ZERO
        };
        return !known.iter().skip(usize::from(!cluster.nodes.iter().any(uses_initial))).any(forgets);
    }
    let has_quorum = |membership: &Membership| {
        membership.is_quorum(|voter| {
            let has = cluster.node(voter.node).map(|node| node.hardware.storage);
            voter.node != id && voter.storage.is_none_or(|storage| has == Some(storage))
        })
    };
    // If no surviving node knows that the latest membership is chosen, the previous voters must choose it
    // again.
    let latest = known.last().map_or(Slot::ZERO, |(at, _)| *at);
    oracle.membership().is_quorum(|voter| knows(voter.node, latest))
        && can_find_group(cluster, victim, group)
        && has_other_copy(cluster, victim, group)
        && !known.iter().any(forgets)
        && has_quorum(oracle.membership())
        && oracle.proposed_memberships().all(|next| has_quorum(&next))
}

/// Whether a voter with data other than `victim` can get every entry that the witnesses have given up, or may
/// give up because `victim` has confirmed it.
fn has_other_copy(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let node = &cluster.nodes[victim];
    if cluster.world.plan.witnesses.is_empty() {
        return true;
    }
    let confirmed = node.status(group).map_or(node.durable(group).hard.chosen, |status| status.chosen);
    let has_copy = |voter: &Member| {
        cluster.node(voter.node).is_some_and(|other| {
            let hardware = &other.hardware;
            let disk = other.durable(group);
            other.id() != node.id()
                && !hardware.is_witness()
                && voter.admits(hardware.storage)
                && disk.hard.chosen >= confirmed
                && disk.damaged.is_empty()
                && hardware.files[group].covered() >= disk.trimmed
        })
    };
    let oracle = &cluster.groups[group].oracle;
    oracle.membership().voting().any(has_copy)
        && oracle.proposed_memberships().all(|next| next.voting().any(has_copy))
}

/// Whether the node, once it is empty, still has the address of another member in its initial membership.
fn can_find_group(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let id = cluster.nodes[victim].id();
    let group = &cluster.groups[group];
    let is_current = |seed: &Member| {
        let has_seed =
            |members: &Membership| members.member(seed.node).is_some_and(|it| it.address == seed.address);
        has_seed(group.oracle.membership()) && group.oracle.proposed_memberships().all(|next| has_seed(&next))
    };
    group.first.members.iter().any(|seed| seed.node != id && is_current(seed))
}
