//! Nodes lose their files while they run, or start on current copies of them. For old copies, see
//! [`restored_image`](super::restored_image).
//!
//! Neither kind of node may vote. Everything else must serve: a quorum of the others, a cluster whose directories were
//! all moved, and a majority that reboots afterwards.

use std::{format, vec::Vec};

use super::restored_image::{GROUP, is_quorum, votes, write};
use crate::{
    host::Event,
    testing::sim::{
        cluster::Cluster,
        coverage::MachineEvent,
        oracle::{Check, ensure},
        simulation::Simulation,
    },
    types::{Ballot, Slot},
};

pub(super) fn lose_or_move(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let members = cluster.members(GROUP);
    let is_healthy = |node: &usize| {
        cluster.nodes[*node].instance(GROUP).is_some() && cluster.nodes[*node].hardware.store.is_none()
    };
    if cluster.groups.len() > 1 || !members.iter().all(is_healthy) || !cluster.world.random.chance(400) {
        return Ok(());
    }
    let first = cluster.world.random.pick(&members);
    let share = cluster.world.random.pick(&[0, 500, 1_000]);
    let is_victim = |node: &usize| *node == first || cluster.world.random.chance(share);
    let victims: Vec<_> = members.iter().copied().filter(is_victim).collect();
    if cluster.world.random.chance(500) {
        lose(sim, &members, &victims)
    } else {
        move_to_copies(sim, &members, &victims)
    }
}

fn lose(sim: &mut Simulation<'_>, members: &[usize], victims: &[usize]) -> Check {
    sim.cluster.world.trace(|| format!("-- the nodes at {victims:?} lose their files"));
    sim.cluster.world.coverage.record_machine(MachineEvent::FilesLost);
    for node in victims {
        sim.cluster.notify(*node, GROUP, Event::FilesLost(Some("its directory is gone".into())));
    }
    sim.run_for_elections(1)?;
    let before = votes_of(&sim.cluster, victims);
    let others: Vec<_> = members.iter().copied().filter(|node| !victims.contains(node)).collect();
    match server_among(&sim.cluster, &others) {
        Some(node) => write(sim, node)?,
        None => sim.run_for_elections(6)?,
    }
    ensure!(votes_of(&sim.cluster, victims) == before, "files", "a node has voted without its files");
    for node in victims {
        ensure!(!sim.cluster.nodes[*node].leads(GROUP), "files", "{} leads without its files", node + 1);
        sim.cluster.notify(*node, GROUP, Event::FilesLost(None));
    }
    write(sim, victims[0])
}

fn move_to_copies(sim: &mut Simulation<'_>, members: &[usize], victims: &[usize]) -> Check {
    let cluster = &mut sim.cluster;
    cluster.world.trace(|| format!("-- the nodes at {victims:?} move to copies of their files"));
    cluster.world.coverage.record_machine(MachineEvent::DirectoryMoved);
    let absent = cluster.world.random.pick(members);
    let present: Vec<_> = members.iter().copied().filter(|node| *node != absent).collect();
    let copies: Vec<_> = victims.iter().copied().filter(|node| *node != absent).collect();
    cluster.crash(absent)?;
    for node in victims {
        cluster.crash(*node)?;
        cluster.nodes[*node].hardware.is_copy.fill(true);
    }
    // The frames in flight may carry evidence.
    sim.run_for_elections(2)?;
    if votes(&sim.cluster, absent) {
        let promises = |cluster: &Cluster<'_>| {
            votes_of(cluster, &copies).into_iter().map(|(ballot, _)| ballot).collect::<Vec<_>>()
        };
        let before = promises(&sim.cluster);
        for _ in 0..2 {
            start(sim, &present)?;
            let waits = copies.iter().all(|node| sim.cluster.nodes[*node].hardware.is_copy[GROUP]);
            ensure!(
                waits && promises(&sim.cluster) == before,
                "files",
                "a copy has not waited for {}",
                absent + 1
            );
            copies.iter().try_for_each(|node| sim.cluster.crash(*node))?;
        }
        if let Some(node) =
            server_among(&sim.cluster, &present).filter(|_| sim.cluster.world.random.chance(500))
        {
            start(sim, &present)?;
            copies.iter().for_each(|node| sim.cluster.notify(*node, GROUP, Event::TrustCopy));
            write(sim, node)?;
        }
    }
    start(sim, members)?;
    victims.iter().try_for_each(|node| write(sim, *node))?;

    sim.cluster.world.trace(|| format!("-- all nodes but n{} reboot", absent + 1));
    members.iter().try_for_each(|node| sim.cluster.crash(*node))?;
    start(sim, &present)?;
    server_among(&sim.cluster, &present).map_or(Ok(()), |node| write(sim, node))
}

fn start(sim: &mut Simulation<'_>, nodes: &[usize]) -> Check {
    nodes.iter().try_for_each(|node| sim.cluster.start(*node))?;
    sim.run_for_elections(6)
}

/// A voter with data, if these nodes form a quorum.
fn server_among(cluster: &Cluster<'_>, nodes: &[usize]) -> Option<usize> {
    let may_lead = |node: &usize| votes(cluster, *node) && !cluster.nodes[*node].hardware.is_witness();
    nodes.iter().copied().find(may_lead).filter(|_| is_quorum(cluster, nodes))
}

/// The promise and the last entry on each node's disk.
fn votes_of(cluster: &Cluster<'_>, nodes: &[usize]) -> Vec<(Ballot, Slot)> {
    let disks = nodes.iter().map(|node| cluster.nodes[*node].durable(GROUP));
    let last = |entries: Option<&Slot>, trimmed| entries.copied().unwrap_or(trimmed);
    disks.map(|disk| (disk.hard.promised, last(disk.entries.keys().next_back(), disk.trimmed))).collect()
}
