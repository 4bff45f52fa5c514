//! Membership changes.

use std::{format, string::String, vec, vec::Vec};

use crate::{
    host::Request,
    testing::sim::{
        cluster::{Cluster, Node, index_of},
        coverage::Event,
        oracle::{Check, ensure},
    },
    types::{Change, ChangeRejection, Membership, NodeId, Role},
};

/// Requests one or two random changes in a random group, usually at its leader.
pub(crate) fn request_any(cluster: &mut Cluster<'_>) {
    let group = cluster.any_group();
    let node = cluster.any_node();
    let node = cluster.leader(group).filter(|_| cluster.world.random.chance(800)).unwrap_or(node);
    for _ in 0..cluster.world.random.pick(&[1, 1, 1, 2]) {
        request_at(cluster, node, group);
    }
}

pub(super) fn request_at(cluster: &mut Cluster<'_>, node: usize, group: usize) {
    let present = cluster.membership(group).clone();
    let (changes, force) = draw_changes(cluster, &present);
    // Force may leave only voters without the state, and the one peer that they learn from may be damaged.
    // It also admits a node whose disk is unknown, which may be a witness.
    let is_tolerable = !cluster.has_damage(group) && cluster.world.plan.witnesses.is_empty();
    let force = force && (is_tolerable || cluster.world.exceeds_tolerance());
    let expected = present.version + u64::from(cluster.world.random.chance(50));
    request(cluster, node, group, expected, changes, force);
}

/// Asks the leader, without force, to promote the learner or to replace itself with it.
pub(super) fn promote(cluster: &mut Cluster<'_>, group: usize, learner: NodeId) {
    let Some(leader) = cluster.leader(group) else { return };
    let change = if cluster.world.random.chance(500) {
        Change::Promote { node: learner }
    } else {
        Change::Replace { node: cluster.nodes[leader].id(), by: learner, address: String::new() }
    };
    let version = cluster.membership(group).version;
    request(cluster, leader, group, version, vec![change], false);
}

pub(crate) fn request(
    cluster: &mut Cluster<'_>,
    node: usize,
    group: usize,
    expected: u64,
    changes: Vec<Change>,
    force: bool,
) {
    if changes.is_empty() {
        return;
    }
    if force {
        cluster.groups[group].promotions.note_forced(expected);
    }
    let deadline = cluster.deadline(node, cluster.world.plan.client_timeout);
    cluster.administer(node, group, Request::ChangeMembership { expected, changes, force, deadline });
}

/// Checks the result of a change, which is `None` if its outcome is unknown.
pub(crate) fn ended(
    cluster: &mut Cluster<'_>,
    node: usize,
    group: usize,
    result: Option<Result<Membership, ChangeRejection>>,
) -> Check {
    let id = cluster.nodes[node].id();
    cluster.world.coverage.record(match result {
        None => Event::ChangeUnknown,
        Some(Ok(membership)) => {
            ensure!(
                cluster.groups[group]
                    .oracle
                    .memberships()
                    .any(|(_, chosen)| chosen.clone().without_identity() == membership),
                "membership",
                "{id} answers with a membership that was never chosen: {membership:?}"
            );
            let group = &cluster.groups[group];
            ensure!(
                group.oracle.memberships().any(|(at, chosen)| chosen.version >= membership.version
                    && chosen.is_quorum(|voter| group.stored_memberships.get(&voter.node) >= Some(&at))),
                "membership",
                "{id} acknowledges version {} before a quorum of its voters has stored it",
                membership.version
            );
            Event::ChangeAnswered
        }
        Some(Err(ChangeRejection::VersionMismatch { .. })) => Event::ChangeOfOldVersion,
        Some(Err(ChangeRejection::UnderWay)) => Event::ChangeWhileAnother,
        Some(Err(ChangeRejection::NotReady)) => Event::ChangeAtNewLeader,
        Some(Err(ChangeRejection::NoLeader)) => Event::ChangeWithoutLeader,
        Some(Err(ChangeRejection::Unreachable { .. } | ChangeRejection::Behind { .. })) => {
            Event::ChangeNotReady
        }
        Some(Err(_)) => Event::ChangeInvalid,
    });
    Ok(())
}

/// Moves the nodes whose new addresses were chosen, and records what else has changed.
pub(super) fn follow(cluster: &mut Cluster<'_>, group: usize, before: &Membership, after: &Membership) {
    let has_damage = cluster.has_damage(group);
    let coverage = &mut cluster.world.coverage;
    coverage.record(Event::MembershipChosen);
    coverage.record_if(has_damage, Event::MembershipBesideDamage);
    coverage.record_if(cluster.network.has_cuts(), Event::ChangeAcrossCut);
    for member in &after.members {
        let address = &mut cluster.nodes[index_of(member.node)].hardware.address;
        coverage.record_if(*address != member.address, Event::Moved);
        address.clone_from(&member.address);
        if let Some(old) = before.member(member.node)
            && member.storage.is_some()
            && old.storage != member.storage
        {
            coverage.record(if old.storage.is_none() { Event::DiskPinned } else { Event::DiskReadmitted });
        }
    }
    let stays = before.voters().any(|voter| after.voters().any(|other| other == voter));
    coverage.record_if(!stays, Event::DisjointChange);
}

fn address_of(cluster: &Cluster<'_>, node: NodeId) -> String {
    cluster.nodes[index_of(node)].hardware.address.clone()
}

/// Random changes, and whether to force them.
fn draw_changes(cluster: &mut Cluster<'_>, present: &Membership) -> (Vec<Change>, bool) {
    let all: Vec<NodeId> = cluster.nodes.iter().map(Node::id).collect();
    let others: Vec<NodeId> = all.iter().copied().filter(|node| present.member(*node).is_none()).collect();
    let random = &mut cluster.world.random;
    let node = random.pick(&all);
    let other = if others.is_empty() { node } else { random.pick(&others) };
    let force = random.chance(300);
    let learner = present.members.iter().find(|member| member.role == Role::Learner);
    if let Some(learner) = learner.filter(|_| random.chance(300)) {
        return (vec![Change::Promote { node: learner.node }], force);
    }
    let change = match random.below(11) {
        0 | 1 => Change::AddLearner { node: other, address: address_of(cluster, other) },
        2 | 3 => match present.member(node).map(|member| member.role) {
            None => Change::AddLearner { node, address: address_of(cluster, node) },
            Some(Role::Learner) => Change::Promote { node },
            Some(Role::Voter) => Change::Demote { node },
        },
        4 => Change::Remove { node },
        5 => Change::Replace { node, by: other, address: address_of(cluster, other) },
        // Nodes move only if there is one group, since groups that disagree on an address would be an
        // operator error. They also need a third voter, from which the other two can learn each other's
        // addresses.
        6 | 7 if cluster.groups.len() == 1 && present.voters().count() > 2 => {
            Change::SetAddress { node, address: format!("{node}, place {}", cluster.unique()) }
        }
        6 => Change::SetAddress { node, address: address_of(cluster, node) },
        7 | 8 => Change::SetPriority { node, priority: random.below(3) as u8 },
        _ => return (draw_other_voters(cluster, present, &all), true),
    };
    (vec![change], force)
}

/// Makes a random set of nodes the voters, possibly disjoint from the current ones, and removes all others.
fn draw_other_voters(cluster: &mut Cluster<'_>, present: &Membership, all: &[NodeId]) -> Vec<Change> {
    let disjoint = cluster.world.random.chance(600);
    let mut wanted: Vec<NodeId> = all.to_vec();
    wanted.retain(|node| {
        let votes = present.voters().any(|voter| voter == *node);
        cluster.world.random.chance(600) && !(disjoint && votes)
    });
    if wanted.is_empty() {
        return Vec::new();
    }
    let mut changes = Vec::new();
    for &node in all {
        match (present.member(node), wanted.contains(&node)) {
            (None, true) => {
                changes.push(Change::AddLearner { node, address: address_of(cluster, node) });
                changes.push(Change::Promote { node });
            }
            (Some(member), true) if member.role == Role::Learner => changes.push(Change::Promote { node }),
            (Some(_), false) => changes.push(Change::Remove { node }),
            _ => {}
        }
    }
    changes
}
