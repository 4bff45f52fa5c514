//! A node removes its replica of one group, as `Node::remove_group` does, and later joins the group again.

use std::{format, vec, vec::Vec};

use super::{calm::align, recovery::becomes_healthy};
use crate::{
    host,
    recovery::fence::Fence,
    testing::sim::{
        cluster::{Cluster, index_of},
        coverage::MachineEvent,
        disk::DiskState,
        faults::{Fault, MS},
        history::Request,
        operator::changes,
        oracle::{Check, Violation, ensure},
        simulation::Simulation,
    },
    types::{Change, Slot},
};

pub(super) fn remove_and_rejoin(sim: &mut Simulation<'_>, group: usize) -> Check {
    let cluster = &mut sim.cluster;
    let victim = cluster.any_node();
    let node = cluster.nodes[victim].id();
    // A voter that forgets counts as failed, and a learner may be promoted at any time.
    let may_stay = !cluster.world.plan.config.promote_learners && cluster.world.random.chance(500);
    let is_ready = |cluster: &Cluster<'_>| {
        let membership = cluster.membership(group);
        if may_stay {
            membership.voters().all(|voter| voter != node)
        } else {
            membership.member(node).is_none()
        }
    };

    let has_fence = cluster.world.plan.config.snapshots && cluster.world.random.chance(700);
    let mut stale = Vec::new();
    if !is_ready(cluster) {
        let leave = if may_stay { Change::Demote { node } } else { Change::Remove { node } };
        if cluster.world.has(Fault::Isolation) && cluster.world.random.chance(700) {
            stale = change_without_minority(sim, victim, group, leave)?;
        } else {
            change(sim, group, leave)?;
        }
    }
    let cluster = &mut sim.cluster;
    let others = cluster.members(group).into_iter().filter(|member| *member != victim);
    let mut known = others.filter_map(|member| Some(cluster.nodes[member].instance(group)?.membership()));
    let fence = known.find(|it| it.membership.version == cluster.membership(group).version).map(Fence::at);
    let Some(fence) = fence.filter(|_| is_ready(cluster)) else {
        cluster.network.heal_all();
        return becomes_healthy(sim);
    };
    remove(sim, victim, group)?;
    sim.cluster.world.trace(|| format!("-- n{node} joins group {} again; fenced: {has_fence}", group + 1));
    if has_fence && fence.slot > Slot::ZERO {
        sim.cluster.fence_group(victim, group, fence);
        sim.run_for(100 * MS)?;
    }
    sim.cluster.join_group(victim, group)?;
    if !stale.is_empty() {
        meet_stale_voters(sim, victim, group, &stale)?;
    }
    if !sim.cluster.is_member(victim, group) {
        let address = sim.cluster.nodes[victim].hardware.address.clone();
        change(sim, group, Change::AddLearner { node, address })?;
    }
    becomes_healthy(sim)
}

/// A node deletes its replica and joins again, whatever its role.
pub(super) fn forget_any(sim: &mut Simulation<'_>) -> Check {
    let victim = sim.cluster.any_node();
    let group = sim.cluster.any_group();
    if sim.cluster.nodes[victim].instance(group).is_none() {
        return Ok(());
    }
    remove(sim, victim, group)?;
    sim.cluster.join_group(victim, group)
}

/// Forces a change while as many voters as possible are isolated, and returns those.
fn change_without_minority(
    sim: &mut Simulation<'_>,
    victim: usize,
    group: usize,
    change: Change,
) -> Result<Vec<usize>, Violation> {
    let cluster = &mut sim.cluster;
    let Some(leader) = cluster.leader(group) else { return Ok(Vec::new()) };
    let membership = cluster.membership(group);
    let version = membership.version;
    let spare = membership.voters().count() - membership.quorum();
    let others = membership.voters().map(index_of).filter(|voter| ![victim, leader].contains(voter));
    let stale: Vec<usize> = others.take(spare).collect();
    stale.iter().for_each(|voter| cluster.network.isolate(*voter));
    changes::request(cluster, leader, group, version, vec![change], true);
    sim.run_for_elections(4).map(|()| stale)
}

/// For a while the new replica reaches only the voters that still count it as one of them.
fn meet_stale_voters(sim: &mut Simulation<'_>, victim: usize, group: usize, stale: &[usize]) -> Check {
    let cluster = &mut sim.cluster;
    cluster.network.heal_all();
    for node in (0..cluster.nodes.len()).filter(|node| *node != victim && !stale.contains(node)) {
        cluster.network.isolate(node);
    }
    for _ in 0..3 {
        stale.iter().for_each(|voter| _ = sim.cluster.propose(*voter, group));
        sim.run_for_elections(4)?;
    }
    sim.cluster.network.heal_all();
    sim.cluster.world.coverage.record_machine(MachineEvent::RejoinedBesideStaleVoters);
    sim.run_for_elections(6)
}

/// Requests a change at the leader, and waits until all members know of it.
fn change(sim: &mut Simulation<'_>, group: usize, change: Change) -> Check {
    sim.run_until(|cluster| cluster.leader(group).is_some())?;
    if let Some(leader) = sim.cluster.leader(group) {
        let version = sim.cluster.membership(group).version;
        changes::request(&mut sim.cluster, leader, group, version, vec![change], false);
    }
    sim.run_for_elections(4)?;
    align(sim)
}

/// Removes the replica while it has open requests. The node may crash before the removal is durable.
fn remove(sim: &mut Simulation<'_>, victim: usize, group: usize) -> Check {
    let cluster = &mut sim.cluster;
    cluster.propose(victim, group);
    cluster.request(victim, group, Request::Read);
    cluster.administer(victim, group, host::Request::SaveSnapshot);
    let delay = cluster.world.random.below(3 * MS);
    sim.run_for(delay)?;
    let cluster = &mut sim.cluster;
    cluster.world.trace(|| format!("-- n{} removes group {}", victim + 1, group + 1));
    cluster.remove_group(victim, group)?;
    if cluster.world.random.chance(300) {
        cluster.crash(victim)?;
        cluster.start(victim)?;
        cluster.remove_group(victim, group)?;
    }
    sim.run_for_elections(2)?;
    let node = &sim.cluster.nodes[victim];
    ensure!(
        *node.durable(group) == DiskState::default() && node.hardware.files[group].covered() == Slot::ZERO,
        "removal",
        "{} still holds data of group {}, which it has removed",
        node.id(),
        group + 1
    );
    sim.cluster.world.coverage.record_machine(MachineEvent::GroupRemoved);
    Ok(())
}
