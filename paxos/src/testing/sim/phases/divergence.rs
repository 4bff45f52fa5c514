//! One replica's state silently differs from the others', although their logs are equal.
//!
//! That replica must take a peer's state. Without snapshots it must quarantine itself if digests are declared stable, and
//! otherwise withhold its state.

use std::format;

use super::recovery::{becomes_healthy, dispensable_node, others_continue, wipe};
use crate::{
    host::Event,
    testing::sim::{
        cluster::Instance,
        coverage::MachineEvent,
        faults::MS,
        oracle::{Check, ensure},
        simulation::Simulation,
    },
    types::Quarantine,
};

pub(super) fn diverge(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let Some(victim) = dispensable_node(cluster, group) else { return Ok(()) };
    if cluster.world.workload.machine().freeze_digest().is_none() {
        return Ok(());
    }
    // Only replicas that have agreed since their last restart are proof against the victim.
    cluster.notify(victim, group, Event::CompareDigests);
    sim.run_for(3000 * MS)?;
    let cluster = &mut sim.cluster;
    let id = cluster.nodes[victim].id();
    let defects = cluster.nodes[victim].hardware.defects[group].clone();
    cluster.world.trace(|| format!("-- the state of n{id}{} diverges", cluster.world.tag(group)));
    cluster.world.altered.insert(id);
    cluster.groups[group].has_had_altered_replica = true;
    defects.set_diverged(true);
    cluster.notify(victim, group, Event::CompareDigests);
    if cluster.world.plan.config.snapshots {
        sim.run_until(|_| !defects.has_diverged())?;
        ensure!(
            !defects.has_diverged(),
            "quarantine",
            "{id} has another digest than a quorum of its peers, but is not repaired"
        );
        sim.cluster.world.altered.remove(&id);
        others_continue(sim, victim, group)?;
        return becomes_healthy(sim);
    }
    let are_stable = cluster.world.plan.are_digests_stable;
    sim.run_until(|cluster| {
        cluster.nodes[victim].instance(group).is_none_or(|instance| !are_stable && instance.withholds_state())
    })?;
    // The reports of the other peers are still on their way.
    sim.run_for_elections(1)?;
    defects.set_diverged(false);
    let node = &sim.cluster.nodes[victim];
    if !are_stable {
        ensure!(
            node.instance(group).is_some_and(Instance::withholds_state),
            "quarantine",
            "{id} has another digest than its peers, which is not declared stable; it must withhold its state and continue"
        );
        sim.cluster.world.altered.remove(&id);
        sim.cluster.crash(victim)?;
        sim.cluster.start(victim)?;
        return becomes_healthy(sim);
    }
    ensure!(
        matches!(node.quarantine(group), Some(Quarantine::Diverged { .. })) && node.instance(group).is_none(),
        "quarantine",
        "{id} has another digest than a quorum of its peers, but is not quarantined"
    );
    sim.cluster.world.coverage.record_machine(MachineEvent::QuarantinedByDigest);
    others_continue(sim, victim, group)?;
    wipe(&mut sim.cluster, victim)?;
    becomes_healthy(sim)
}
