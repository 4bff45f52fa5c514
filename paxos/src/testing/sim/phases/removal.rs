//! A node removes its replica of one group, as `Node::remove_group` does, and later joins the group again.

use std::{format, vec};

use super::{
    calm::{admissible_command, align},
    recovery::becomes_healthy,
};
use crate::{
    host,
    testing::sim::{
        cluster::Cluster,
        coverage::MachineEvent,
        disk::DiskState,
        faults::MS,
        history::Request,
        operator::changes,
        oracle::{Check, ensure},
        simulation::Simulation,
    },
    types::{Change, Slot},
};

pub(super) fn remove_and_rejoin(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let (group, victim) = (cluster.any_group(), cluster.any_node());
    let node = cluster.nodes[victim].id();
    // A voter must not forget its promises, and a learner may be promoted at any time.
    let may_stay = !cluster.world.plan.config.promote_learners && cluster.world.random.chance(500);
    let is_ready = |cluster: &Cluster<'_>| {
        let membership = cluster.membership(group);
        if may_stay {
            membership.voters().all(|voter| voter != node)
        } else {
            membership.member(node).is_none()
        }
    };
    if !is_ready(cluster) {
        change(sim, group, if may_stay { Change::Demote { node } } else { Change::Remove { node } })?;
    }
    if !is_ready(&sim.cluster) {
        return align(sim);
    }
    remove(sim, victim, group)?;
    sim.cluster.world.trace(|| format!("-- n{node} joins group {} again", group + 1));
    sim.cluster.join_group(victim, group)?;
    if !sim.cluster.is_member(victim, group) {
        let address = sim.cluster.nodes[victim].hardware.address.clone();
        change(sim, group, Change::AddLearner { node, address })?;
    }
    // A quiesced leader does not notice that a learner has started again.
    sim.run_until(|cluster| cluster.leader(group).is_some())?;
    if let Some(leader) = sim.cluster.leader(group) {
        let command = admissible_command(&mut sim.cluster)?;
        sim.cluster.request(leader, group, Request::Write(command));
    }
    becomes_healthy(sim)
}

/// Requests a change at the leader, and waits until all members know of it.
fn change(sim: &mut Simulation<'_>, group: usize, change: Change) -> Check {
    sim.run_until(|cluster| cluster.leader(group).is_some())?;
    if let Some(leader) = sim.cluster.leader(group) {
        let version = sim.cluster.membership(group).version;
        changes::request(&mut sim.cluster, (leader, group), version, vec![change], false);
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
