//! Silent disk corruption: an entry is altered without breaking its checksum, or a whole disk is rolled back.
//!
//! This is injected at the end of a run, with no other fault active. The affected node, and no other, must be
//! quarantined or halt. The rest of the group must keep working, and the node must rejoin with an empty disk.

use std::{format, vec::Vec};

use super::{
    calm::align,
    recovery::{becomes_healthy, dispensable_node, others_continue, wipe},
};
use crate::{
    testing::sim::{
        cluster::{Cluster, group_id},
        coverage::Event,
        disk::DiskState,
        oracle::{Check, ensure},
        simulation::Simulation,
    },
    types::{EntryKind, Quarantine, Slot},
};

/// Injects the fault into a random member of a random group, if the group can survive it.
pub(super) fn tamper(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let Some(victim) = dispensable_node(cluster, group) else { return Ok(()) };
    let id = cluster.nodes[victim].id();
    let is_entry = cluster.world.random.chance(500);
    if is_entry {
        alter_an_entry(cluster, victim, group)?;
    } else {
        roll_back(sim, victim, group)?;
    }
    if !sim.cluster.world.is_altered(id) {
        // The attempt may have restarted the node.
        return align(sim);
    }
    sim.run_until(|cluster| cluster.nodes[victim].instance(group).is_none())?;
    if sim.cluster.nodes[victim].instance(group).is_some() {
        ensure!(
            is_entry && matches_a_peer(&sim.cluster, victim, group),
            "quarantine",
            "{id} has diverged from its group, but is not quarantined"
        );
        // A peer's snapshot replaced the altered entry before any hashes were compared.
        sim.cluster.world.altered.remove(&id);
        return align(sim);
    }
    others_continue(sim, victim, group)?;
    let cluster = &mut sim.cluster;
    match cluster.nodes[victim].quarantine(group) {
        Some(Quarantine::Diverged { .. }) => cluster.world.coverage.record(Event::DivergedQuarantined),
        Some(Quarantine::RolledBack { .. }) => cluster.world.coverage.record(Event::RolledBackQuarantined),
        // Its machine has failed on the altered entry.
        None => {}
    }
    wipe(cluster, victim)?;
    becomes_healthy(sim)
}

/// Alters a random entry that the node will replay, if there is one.
fn alter_an_entry(cluster: &mut Cluster<'_>, victim: usize, group: usize) -> Check {
    cluster.crash(victim)?;
    let node = &mut cluster.nodes[victim];
    let state = node.durable(group);
    let snapshot = node.hardware.files[group].covered();
    let commands = state.entries.iter().filter(|(slot, held)| {
        snapshot < **slot && **slot <= state.hard.chosen && held.entry.kind == EntryKind::Commands
    });
    let slots: Vec<Slot> = commands.map(|(slot, _)| *slot).collect();
    if !slots.is_empty() {
        let slot = cluster.world.random.pick(&slots);
        cluster.world.trace(|| format!("-- n{} has an altered entry in slot {slot}", victim + 1));
        if node.hardware.disk.alter(group_id(group), slot) {
            cluster.world.altered.insert(node.id());
            // The running hash must detect this without the help of state digests.
            cluster.world.plan.are_digests_stable = false;
        }
    }
    cluster.start(victim)
}

/// Rolls a voting follower's disk back to before an entry that it acknowledged, if that can be arranged.
fn roll_back(sim: &mut Simulation<'_>, victim: usize, group: usize) -> Check {
    let cluster = &mut sim.cluster;
    let hardware = &cluster.nodes[victim].hardware;
    let votes = cluster.membership(group).may_vote(hardware.id, hardware.storage);
    let Some(leader) = cluster.leader(group).filter(|leader| *leader != victim && votes) else {
        return Ok(());
    };
    let led_by = |cluster: &Cluster<'_>| cluster.nodes[leader].status(group).and_then(|status| status.leader);
    let ballot = led_by(cluster);
    let copy = hardware.disk.durable.clone();
    let files = hardware.files.clone();
    let incarnation = hardware.disk.incarnation;
    for _ in 0..cluster.world.random.below(3) {
        cluster.crash(victim)?;
        cluster.start(victim)?;
    }
    cluster.propose(leader, group);
    sim.run_for_elections(4)?;
    let cluster = &mut sim.cluster;
    let node = &cluster.nodes[victim];
    let last = |state: &DiskState| state.entries.keys().next_back().copied();
    let forgets = last(node.durable(group)) > last(copy.group(group_id(group)));
    let spares_others = (0..cluster.groups.len()).filter(|other| *other != group).all(|other| {
        let now = node.durable(other);
        let then = copy.group(group_id(other));
        now.entries == then.entries && now.hard.promised == then.hard.promised
    });
    if !forgets || !spares_others || led_by(cluster) != ballot {
        return Ok(());
    }
    cluster.world.trace(|| format!("-- the disk of n{} is rolled back", victim + 1));
    cluster.crash(victim)?;
    let hardware = &mut cluster.nodes[victim].hardware;
    hardware.disk.roll_back(&copy);
    hardware.files = files;
    cluster.world.altered.insert(hardware.id);
    if cluster.world.random.chance(300) {
        // The clock is rolled back too, so incarnation numbers are reused. Wait until no message of the
        // earlier incarnations is in flight.
        cluster.world.coverage.record(Event::LivesNumberedAgain);
        hardware.disk.incarnation = incarnation;
        sim.run_for_elections(8)?;
    }
    sim.cluster.start(victim)
}

/// Whether the node has the same log hash as a peer, whose log is not altered.
fn matches_a_peer(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let hash = |node: usize| Some(cluster.nodes[node].status(group)?.checkpoint);
    cluster.members(group).into_iter().any(|peer| peer != victim && hash(peer) == hash(victim))
}
