//! Silent disk corruption: an entry is altered without breaking its checksum, or a whole disk is rolled back.
//!
//! This is injected at the end of a run, with no other fault active. The affected node, and no other, must be
//! quarantined or halt. The rest of the group must keep working, and the node must rejoin with an empty disk.

use std::{format, vec::Vec};

use super::calm::{align, all_admitted, probe};
use crate::{
    testing::sim::{
        cluster::{Cluster, Node, group_id},
        coverage::Event,
        disk::DiskState,
        faults::{Fault, MS},
        history::Outcome,
        nemesis::can_lose_disk,
        oracle::{Check, Violation, ensure},
        simulation::{Simulation, TIMEOUT_STEPS},
    },
    types::{EntryKind, Quarantine, Slot},
};

/// Injects the fault into a random member of a random group, if the group can survive it.
pub(super) fn tamper(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let victims: Vec<usize> =
        (0..cluster.nodes.len()).filter(|node| may_be_altered(cluster, *node, group)).collect();
    if victims.is_empty() || !cluster.world.has(Fault::Alteration) {
        return Ok(());
    }
    let victim = cluster.world.random.pick(&victims);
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
    // No other fault is injected during an alteration, so a victim that is down has halted.
    sim.run_until(|cluster| {
        cluster.nodes[victim].status(group).is_none_or(|status| status.quarantine.is_some())
    })?;
    let cluster = &mut sim.cluster;
    match cluster.nodes[victim].status(group).map(|status| status.quarantine) {
        None => {}
        Some(Some(Quarantine::Diverged { .. })) => cluster.world.coverage.record(Event::DivergedQuarantined),
        Some(Some(Quarantine::RolledBack { .. })) => {
            cluster.world.coverage.record(Event::RolledBackQuarantined);
        }
        Some(None) => {
            ensure!(
                is_entry && matches_its_leader(cluster, victim, group),
                "quarantine",
                "{id} has diverged from its group, but is not quarantined"
            );
            // A peer's snapshot replaced the altered entry before any hashes were compared.
            cluster.world.altered.remove(&id);
            return align(sim);
        }
    }
    only_victim_is_quarantined(cluster, victim, group)?;
    others_make_progress(sim, victim, group)?;
    rejoin_empty(sim, victim)
}

/// Whether the node is running, every group can survive the loss of its disk, and this group has a running
/// quorum without it.
fn may_be_altered(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let node = &cluster.nodes[victim];
    let is_running = |id| cluster.node(id).is_some_and(Node::is_running);
    node.is_running()
        && node.hardware.store.is_none()
        && cluster.membership(group).is_quorum(|voter| voter.node != node.id() && is_running(voter.node))
        && (0..cluster.groups.len()).all(|group| can_lose_disk(cluster, victim, group))
}

/// Alters a random entry that the node will replay, if there is one.
fn alter_an_entry(cluster: &mut Cluster<'_>, victim: usize, group: usize) -> Check {
    cluster.crash(victim)?;
    let node = &mut cluster.nodes[victim];
    let (state, snapshot) = (node.durable(group), node.hardware.files[group].covered());
    let commands = state.entries.iter().filter(|(slot, held)| {
        snapshot < **slot && **slot <= state.hard.chosen && held.entry.kind == EntryKind::Commands
    });
    let slots: Vec<Slot> = commands.map(|(slot, _)| *slot).collect();
    if !slots.is_empty() {
        let slot = cluster.world.random.pick(&slots);
        cluster.world.trace(|| format!("-- n{} has an altered entry in slot {slot}", victim + 1));
        if node.hardware.disk.alter(group_id(group), slot) {
            cluster.world.altered.insert(node.id());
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
    let (copy, files, incarnation) =
        (hardware.disk.durable.clone(), hardware.files.clone(), hardware.disk.incarnation);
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
        let (now, then) = (node.durable(other), copy.group(group_id(other)));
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

/// Whether the node is a follower with the same log hash as its leader.
fn matches_its_leader(cluster: &Cluster<'_>, victim: usize, group: usize) -> bool {
    let hash = |node: usize| Some(cluster.nodes[node].status(group)?.checkpoint);
    cluster.leader(group).is_some_and(|leader| leader != victim && hash(leader) == hash(victim))
}

fn only_victim_is_quarantined(cluster: &Cluster<'_>, victim: usize, group: usize) -> Check {
    for (index, node) in cluster.nodes.iter().enumerate() {
        for other in 0..cluster.groups.len() {
            ensure!(
                (index, other) == (victim, group)
                    || node.status(other).is_none_or(|status| status.quarantine.is_none()),
                "quarantine",
                "{} is quarantined in group {}, but nothing is wrong with it",
                node.id(),
                other + 1
            );
        }
    }
    Ok(())
}

fn others_make_progress(sim: &mut Simulation<'_>, victim: usize, group: usize) -> Check {
    for _ in 0..TIMEOUT_STEPS {
        let nodes = &sim.cluster.nodes;
        let Some(leader) = (0..nodes.len()).find(|node| *node != victim && nodes[*node].leads(group)) else {
            sim.run_for(100 * MS)?;
            continue;
        };
        let token = sim.cluster.propose(leader, group);
        sim.run_for(500 * MS)?;
        if token.is_some_and(|token| sim.cluster.outcome(token) == Some(Outcome::Answered)) {
            return Ok(());
        }
    }
    let detail =
        format!("group {} makes no progress without {}, whose disk was altered", group + 1, victim + 1);
    Err(Violation::new("quarantine", detail))
}

/// Restarts the node with an empty disk, and checks that the cluster is healthy again.
fn rejoin_empty(sim: &mut Simulation<'_>, victim: usize) -> Check {
    let cluster = &mut sim.cluster;
    cluster.crash(victim)?;
    let hardware = &mut cluster.nodes[victim].hardware;
    hardware.replace_disk();
    hardware.create_databases(cluster.world.workload);
    cluster.world.altered.remove(&hardware.id);
    cluster.start(victim)?;
    align(sim)?;
    sim.run_until(|cluster| all_admitted(cluster).is_ok())?;
    // The node may have been the leader of other groups.
    sim.run_for_elections(4)?;
    probe(sim)?;
    sim.run_for_elections(2)?;
    align(sim)
}
