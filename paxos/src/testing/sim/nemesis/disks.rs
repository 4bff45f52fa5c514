//! Detectable losses: corrupted log records, and lost snapshots, databases and disks.

use std::{format, vec::Vec};

use super::tolerance::{can_lose_disk, can_spare_record, can_spare_state, damage_stays_repairable};
use crate::{
    testing::sim::{
        cluster::{Cluster, Startup, group_id},
        coverage::{Event, MachineEvent},
        faults::Fault,
        oracle::Violation,
    },
    types::Slot,
};

/// Corrupts some of a node's log records. On a running node only chosen entries are affected, since it reads
/// no others from disk.
pub(super) fn damage_log(cluster: &mut Cluster<'_>, victim: usize) {
    for group in 0..cluster.groups.len() {
        for slot in slots_to_damage(cluster, victim, group) {
            cluster.world.trace(|| format!("-- the disk of n{} is damaged at slot {slot}", victim + 1));
            cluster.nodes[victim].hardware.disk.damage(group_id(group), slot);
        }
    }
}

fn slots_to_damage(cluster: &mut Cluster<'_>, victim: usize, group: usize) -> Vec<Slot> {
    let node = &cluster.nodes[victim];
    let random = &mut cluster.world.random;
    let known = node.status(group).map_or(Slot::MAX, |status| status.chosen);
    let state = node.durable(group);
    let held: Vec<Slot> = state.entries.range(..=known).map(|(slot, _)| *slot).collect();
    if held.is_empty() {
        return Vec::new();
    }
    let newest = random.chance(500);
    // The entries that a lagging node will request.
    let behind = cluster.nodes.iter().filter_map(|node| node.status(group)).map(|status| status.chosen);
    let behind = behind.min().filter(|_| known < Slot::MAX).unwrap_or_default();
    let needed = held.iter().position(|slot| *slot > behind);
    let first = if let Some(needed) = needed.filter(|_| behind > Slot::ZERO && newest) {
        needed
    } else if newest {
        held.len() - 1 - random.index(held.len().min(8))
    } else {
        random.index(held.len())
    };
    let count = random.between(1, 4) as usize;
    let mut slots: Vec<Slot> = held.into_iter().skip(first).take(count).collect();
    if random.chance(200) && state.hard.membership > Slot::ZERO {
        slots.push(state.hard.membership);
    }
    slots.retain(|slot| can_spare_record(cluster, victim, group, *slot));
    slots
}

/// Deletes all snapshots of a stopped node, if its peers can replace them.
pub(super) fn lose_snapshots(cluster: &mut Cluster<'_>, victim: usize) {
    for group in 0..cluster.groups.len() {
        let node = &cluster.nodes[victim];
        if node.is_running()
            || node.durable(group).trimmed == Slot::ZERO
            || !can_spare_state(cluster, victim, group)
        {
            continue;
        }
        cluster.world.trace(|| format!("-- n{} loses its snapshots of group {}", victim + 1, group + 1));
        cluster.world.coverage.record(Event::SnapshotsLost);
        let hardware = &mut cluster.nodes[victim].hardware;
        hardware.files[group].lock().lose_above(Slot::ZERO);
        cluster.groups[group].oracle.lost_snapshots(hardware.acceptor(), Slot::ZERO);
    }
}

/// Sometimes deletes a stopped node's database, or puts an older copy back, if its peers can repair that.
pub(super) fn damage_databases(cluster: &mut Cluster<'_>, victim: usize) {
    for group in 0..cluster.nodes[victim].hardware.databases.len() {
        if !cluster.world.goes_wrong(400) || !can_spare_state(cluster, victim, group) {
            continue;
        }
        let world = &mut cluster.world;
        let hardware = &mut cluster.nodes[victim].hardware;
        let database = &mut hardware.databases[group];
        let (fault, event, replacement) = if world.random.chance(600) {
            let copy = database.backup.as_ref().map(|backup| backup.backup());
            (Fault::Damage, MachineEvent::OlderDatabasePutBack, copy)
        } else {
            (Fault::LostDisk, MachineEvent::DatabaseLost, world.workload.database())
        };
        let Some(replacement) = replacement.filter(|_| world.has(fault)) else {
            continue;
        };
        database.current = replacement;
        hardware.files[group].lock().set_checkpoint_usable(false);
        cluster.groups[group].oracle.lost_snapshots(hardware.acceptor(), Slot::ZERO);
        world.coverage.record_machine(event);
        world.trace(|| format!("-- n{}{}: {}", victim + 1, world.tag(group), event.name()));
    }
}

/// Kills a node and destroys its disk, if the cluster can survive that. Returns whether it did.
pub(super) fn lose_disk(cluster: &mut Cluster<'_>, victim: usize) -> Result<bool, Violation> {
    let is_survivable = (0..cluster.groups.len()).all(|group| {
        can_lose_disk(cluster, victim, group) && damage_stays_repairable(cluster, victim, group)
    });
    if !is_survivable || cluster.nodes[victim].hardware.store.is_some() {
        return Ok(false);
    }
    let has_damage = (0..cluster.groups.len()).any(|group| cluster.has_damage(group));
    cluster.world.trace(|| format!("-- n{} loses its disk", victim + 1));
    cluster.crash(victim)?;
    let world = &mut cluster.world;
    let hardware = &mut cluster.nodes[victim].hardware;
    hardware.replace_disk();
    // A database that outlives its log can only be replaced by a snapshot. One whose restore was interrupted does
    // not say whose it is, so the node asks the operator to move it away.
    let mut machines = hardware.databases.iter_mut().map(|database| database.current.open());
    let is_anonymous = machines.any(|mut it| it.persistent().is_some_and(|it| it.provenance().is_none()));
    if is_anonymous || !world.plan.config.snapshots || world.random.chance(400) {
        hardware.create_databases(world.workload);
    }
    // An empty majority that is given the initial membership bootstraps another group.
    let joins = world.random.chance(400) || world.exceeds_tolerance();
    hardware.startup.fill(if joins { Startup::Join } else { Startup::Add });
    world.coverage.record(Event::DiskLost);
    world.coverage.record_if(has_damage, Event::DiskLostBesideDamage);
    world.coverage.record_if(joins, Event::DiskLostAndJoined);
    Ok(true)
}
