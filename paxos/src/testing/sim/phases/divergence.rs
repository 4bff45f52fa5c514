//! One replica's state silently differs from the others', although their logs are equal.
//!
//! If digests are declared stable, that replica must quarantine itself. Otherwise it must only notice.

use std::format;

use super::recovery::{becomes_healthy, dispensable_node, others_continue, wipe};
use crate::{
    host::Event,
    testing::sim::{
        cluster::Instance,
        coverage::MachineEvent,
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
    let (id, defects) = (cluster.nodes[victim].id(), cluster.nodes[victim].hardware.defects[group].clone());
    cluster.world.trace(|| format!("-- the state of n{id}{} diverges", cluster.world.tag(group)));
    cluster.world.altered.insert(id);
    cluster.groups[group].has_had_altered_replica = true;
    defects.set_diverged(true);
    cluster.notify(victim, group, Event::CompareDigests);
    let are_stable = cluster.world.plan.are_digests_stable;
    sim.run_until(|cluster| {
        cluster.nodes[victim]
            .instance(group)
            .is_none_or(|instance| !are_stable && instance.has_seen_mismatch())
    })?;
    // The reports of the other peers are still on their way.
    sim.run_for_elections(1)?;
    defects.set_diverged(false);
    let node = &sim.cluster.nodes[victim];
    if !are_stable {
        ensure!(
            node.instance(group).is_some_and(Instance::has_seen_mismatch),
            "quarantine",
            "{id} has another digest than its peers, which is not declared stable; it must notice that and continue"
        );
        sim.cluster.world.altered.remove(&id);
        return Ok(());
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
