//! A voter is restored from an old image while a random set of the other members is absent, often including
//! the leader and every other holder of the latest writes.
//!
//! Each member has either been present while the victim outgrew its image, and so has evidence, or has been
//! absent since before the image. A loss is *excused* only if the image is no file copy, no member with
//! evidence is present, and the victim completes a quorum of those without.
//! Then the oracles are switched off, and the members that hold the
//! lost writes must be quarantined with their state intact when they return. In every other case the oracles
//! stay on, and the victim alone must be quarantined.
//!
//! This is the last phase, because a forked group has no single history left to check.

use std::{format, vec::Vec};

use crate::{
    support::SmallMap,
    testing::sim::{
        cluster::{Cluster, Node, group_id, index_of},
        coverage::MachineEvent,
        oracle::{Check, Violation, ensure},
        simulation::Simulation,
    },
    types::Quarantine,
};

/// An image holds all groups of a node, but the cases are told apart for only one.
pub(super) const GROUP: usize = 0;

pub(super) fn restore(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let members = cluster.members(GROUP);
    let victim = cluster.world.random.pick(&members);
    let is_possible = cluster.groups.len() == 1
        && cluster.nodes[victim].hardware.store.is_none()
        && cluster.membership(GROUP).voters().count() > 1
        && votes(cluster, victim);
    if !is_possible {
        return Ok(());
    }
    let mut present: Vec<usize> = members.into_iter().filter(|node| *node != victim).collect();
    let unaware = leave_while_a_quorum_remains(cluster, &mut present, victim);
    cluster.crash(victim)?;
    let hardware = &cluster.nodes[victim].hardware;
    let log = hardware.disk.durable.clone();
    let files = hardware.files.clone();
    let databases: Vec<_> = hardware.databases.iter().map(|database| database.current.backup()).collect();
    cluster.start(victim)?;
    // Evidence names only the last slot, so the victim must outgrow the unchosen entries in its image too.
    let last = log.group(group_id(GROUP)).entries.last_key_value().map(|(slot, _)| *slot);
    write(sim, victim)?;
    while Some(sim.cluster.groups[GROUP].oracle.chosen()) <= last {
        write(sim, victim)?;
    }
    let mut aware = leave_while_a_quorum_remains(&mut sim.cluster, &mut present, victim);
    write(sim, victim)?;

    let cluster = &mut sim.cluster;
    cluster.world.trace(|| format!("-- n{} is restored from its image", victim + 1));
    cluster.crash(victim)?;
    let hardware = &mut cluster.nodes[victim].hardware;
    hardware.disk.roll_back(&log);
    hardware.files = files;
    hardware.databases.iter_mut().zip(databases).for_each(|(database, image)| database.current = image);
    cluster.world.altered.insert(hardware.id);
    aware.append(&mut present);
    aware.iter().for_each(|node| leave(cluster, *node));
    // The frames in flight may carry evidence.
    sim.run_for_elections(1)?;
    let observers: Vec<usize> =
        aware.iter().copied().filter(|_| sim.cluster.world.random.chance(300)).collect();
    let side = [&[victim], &unaware[..]].concat();
    let is_file_copy = sim.cluster.world.random.chance(500);
    sim.cluster.nodes[victim].hardware.is_copy.fill(is_file_copy);
    if !observers.is_empty() {
        meet(sim, &[&[victim], &observers[..]].concat())?;
    } else if is_quorum(&sim.cluster, &side) && !is_file_copy {
        return fork(sim, &side, &aware);
    } else {
        if is_quorum(&sim.cluster, &side) {
            sim.cluster.world.coverage.record_machine(MachineEvent::OldCopyWaited);
        }
        meet(sim, &side)?;
        let leader = side.iter().find(|node| sim.cluster.nodes[**node].leads(GROUP));
        ensure!(leader.is_none(), "rollback", "the node at index {leader:?} leads without the latest writes");
        meet(sim, &[&[victim], &aware[..]].concat())?;
    }
    only_victim_is_quarantined(&sim.cluster, victim)?;
    sim.cluster.world.coverage.record_machine(MachineEvent::RestoredVoterStopped);
    meet(sim, &[side, aware].concat())?;
    only_victim_is_quarantined(&sim.cluster, victim)
}

/// Lets the nodes of `side` choose other entries, and then brings back the `holders` of the lost ones.
fn fork(sim: &mut Simulation<'_>, side: &[usize], holders: &[usize]) -> Check {
    let cluster = &mut sim.cluster;
    cluster.world.coverage.record_machine(MachineEvent::LossExcused);
    cluster.world.altered.extend(cluster.nodes.iter().map(Node::id));
    cluster.world.is_forked = true;
    let logs = |cluster: &Cluster<'_>| -> Vec<SmallMap<_, _>> {
        holders
            .iter()
            .map(|node| cluster.nodes[*node].durable(GROUP).entries.iter())
            .map(|log| log.map(|(slot, held)| (*slot, held.entry.clone())).collect())
            .collect()
    };
    let before = logs(cluster);
    meet(sim, side)?;
    for _ in 0..=sim.cluster.world.random.below(4) {
        write(sim, side[0])?;
    }
    meet(sim, &[side, holders].concat())?;
    let cluster = &sim.cluster;
    for node in holders {
        let why = quarantine(cluster, *node);
        ensure!(
            matches!(why, Some(Quarantine::Diverged { .. })),
            "rollback",
            "{} holds writes that the group has lost, but its quarantine is {why:?}",
            node + 1
        );
    }
    // A holder may learn later entries from another holder before either is quarantined.
    let is_kept = before.iter().zip(logs(cluster)).all(|(own, now)| {
        let is_held = |(slot, entry)| before.iter().any(|log| log.get(slot) == Some(entry));
        now.is_empty() || (now.keys().next_back() >= own.keys().next_back() && now.iter().all(is_held))
    });
    ensure!(is_kept, "rollback", "a log with the only copy of acknowledged writes was changed");
    let stopped = side.iter().find(|node| quarantine(cluster, **node).is_some());
    ensure!(stopped.is_none(), "rollback", "the side with a quorum has lost the node at index {stopped:?}");
    Ok(())
}

pub(super) fn votes(cluster: &Cluster<'_>, node: usize) -> bool {
    let (id, storage) = cluster.nodes[node].hardware.acceptor();
    cluster.membership(GROUP).may_vote(id, storage)
}

pub(super) fn is_quorum(cluster: &Cluster<'_>, nodes: &[usize]) -> bool {
    nodes.iter().filter(|node| votes(cluster, **node)).count() >= cluster.membership(GROUP).quorum()
}

fn quarantine(cluster: &Cluster<'_>, node: usize) -> Option<Quarantine> {
    cluster.nodes[node].durable(GROUP).hard.quarantine
}

fn leave(cluster: &mut Cluster<'_>, node: usize) {
    cluster.world.trace(|| format!("-- n{} leaves", node + 1));
    cluster.network.isolate(node);
}

/// Takes a random subset out of `present`, which keeps a quorum with the victim, and returns it.
fn leave_while_a_quorum_remains(
    cluster: &mut Cluster<'_>,
    present: &mut Vec<usize>,
    victim: usize,
) -> Vec<usize> {
    let mut left = Vec::new();
    for node in present.clone() {
        let rest: Vec<usize> = present.iter().copied().filter(|other| *other != node).collect();
        if cluster.world.random.chance(500) && is_quorum(cluster, &[&rest[..], &[victim]].concat()) {
            leave(cluster, node);
            left.push(node);
            *present = rest;
        }
    }
    left
}

/// Lets exactly these nodes run and reach each other for a while.
fn meet(sim: &mut Simulation<'_>, nodes: &[usize]) -> Check {
    let cluster = &mut sim.cluster;
    cluster.network.heal_all();
    for node in 0..cluster.nodes.len() {
        if nodes.contains(&node) { cluster.start(node)? } else { leave(cluster, node) }
    }
    sim.run_for_elections(6)
}

/// Has the group of `node` choose an entry, and waits until the evidence of that has spread.
pub(super) fn write(sim: &mut Simulation<'_>, node: usize) -> Check {
    let status = |cluster: &Cluster<'_>| cluster.nodes[node].status(GROUP).map(|it| (it.leader, it.chosen));
    for _ in 0..20 {
        let Some((Some(leader), before)) = status(&sim.cluster) else {
            sim.run_for_elections(1)?;
            continue;
        };
        let token = sim.cluster.propose(index_of(leader.node), GROUP);
        sim.run_for_elections(3)?;
        if token.is_some()
            && status(&sim.cluster).is_some_and(|(now, chosen)| now == Some(leader) && chosen > before)
        {
            return sim.run_for_elections(2);
        }
    }
    Err(Violation::new("L1", format!("the quorum around {} chooses nothing", node + 1)))
}

fn only_victim_is_quarantined(cluster: &Cluster<'_>, victim: usize) -> Check {
    for node in 0..cluster.nodes.len() {
        let why = quarantine(cluster, node);
        let is_right =
            if node == victim { matches!(why, Some(Quarantine::RolledBack { .. })) } else { why.is_none() };
        ensure!(
            is_right,
            "rollback",
            "{} was restored and has met a node with evidence, but the quarantine of {} is {why:?}",
            victim + 1,
            node + 1
        );
    }
    Ok(())
}
