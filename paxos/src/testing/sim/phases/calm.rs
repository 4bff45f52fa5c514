//! Liveness checks: after a period without faults, every node answers and all replicas converge.

use std::{format, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    core::{Token, TransferRejection},
    host::{
        self,
        scrub::{CHUNK_BYTES, Scan},
    },
    testing::sim::{
        cluster::{Cluster, Instance, group_id, index_of},
        faults::Fault,
        history::{Outcome, Request},
        oracle::{Check, Violation, ensure},
        simulation::Simulation,
    },
    types::NodeId,
};

/// Ends all faults, waits, and checks that every node answers.
pub(super) fn calm(sim: &mut Simulation<'_>) -> Check {
    sim.cluster.world.trace(|| String::from("-- calm"));
    sim.nemesis.end_storm(&mut sim.cluster)?;
    scrub(&mut sim.cluster)?;
    if sim.cluster.world.random.chance(500) {
        sim.run_for_elections(2)?;
    }
    sim.clients.stop();
    sim.operator.reconfigures = false;
    sim.run_for(sim.cluster.world.plan.client_timeout)?;
    sim.run_for_elections(4)?;
    align(sim)?;
    disturb_quiesced_leader(sim)?;
    probe(sim)?;
    if sim.cluster.world.has(Fault::Transfer) {
        probe_transfer(sim)?;
        probe(sim)?;
    }
    sim.run_for_elections(2)
}

/// Every running node scans its log for damage.
fn scrub(cluster: &mut Cluster<'_>) -> Check {
    for node in 0..cluster.nodes.len() {
        for group in 0..cluster.groups.len() {
            let Some(status) = cluster.nodes[node].status(group) else { continue };
            let first = status.trimmed.next();
            let disk = cluster.nodes[node].durable(group);
            let Some(last) = disk.damaged.last() else { continue };
            let mut scan = Scan::new(first, *last);
            while let Some(range) = scan.range() {
                let loaded = cluster.nodes[node].hardware.load(group_id(group), range, CHUNK_BYTES)?;
                scan.advance(&loaded, first);
                cluster.notify(node, group, host::Event::Damaged(loaded));
            }
        }
    }
    Ok(())
}

/// Checks that all replicas catch up without any further requests.
pub(super) fn align(sim: &mut Simulation<'_>) -> Check {
    sim.run_until(|cluster| is_aligned(cluster).is_ok())?;
    is_aligned(&sim.cluster)
}

fn is_aligned(cluster: &Cluster<'_>) -> Check {
    for group in &cluster.groups {
        let chosen = group.oracle.chosen();
        for node in cluster.members(group.index) {
            let applied = cluster.nodes[node].applied(group.index);
            ensure!(
                applied == Some(chosen),
                "L2",
                "{} has applied {applied:?} of group {} in an idle, healthy cluster; the last chosen slot is {chosen}",
                node + 1,
                group.id()
            );
        }
    }
    Ok(())
}

/// Wakes a quiesced leader while it cannot reach one peer, for less than an election timeout. The leader must
/// bring that peer up to date before the group quiesces again.
fn disturb_quiesced_leader(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let is_quiesced = |node: &usize| cluster.nodes[*node].status(group).is_some_and(|status| status.resting);
    let Some(leader) =
        cluster.leader(group).filter(|node| is_quiesced(node) && cluster.world.has(Fault::Lull))
    else {
        return Ok(());
    };
    let members = cluster.members(group);
    let peer = cluster.world.random.pick(&members);
    cluster.world.trace(|| format!("-- n{} cannot reach n{}, and receives a proposal", leader + 1, peer + 1));
    if cluster.world.random.chance(500) {
        cluster.network.cut(peer, leader);
        sim.run_for_elections(2)?;
    }
    sim.cluster.network.cut(leader, peer);
    sim.cluster.propose(leader, group);
    sim.run_for(sim.cluster.world.plan.election() * 6 / 10)?;
    sim.cluster.network.heal_all();
    sim.run_for_elections(2)?;
    align(sim)
}

/// L1: sends a write and a read to every member of every group.
pub(super) fn probe(sim: &mut Simulation<'_>) -> Check {
    // Without forwarding, every node rejects requests while leadership is being balanced. It also does so for
    // two more election timeouts if a follower was quiesced while its leader stepped down, and denies the
    // first pre-vote.
    let retries = if sim.cluster.world.plan.config.forward { 0 } else { 3 };
    (0..sim.cluster.groups.len()).try_for_each(|group| {
        for _ in 0..retries {
            match probe_group(sim, group) {
                Err(violation) if violation.oracle == "L1" => sim.run_for_elections(1)?,
                checked => return checked,
            }
        }
        probe_group(sim, group)
    })
}

/// A command that is within the size limit, so that a healthy cluster has no reason to reject it.
pub(super) fn admissible_command(cluster: &mut Cluster<'_>) -> Result<Bytes, Violation> {
    let unique = cluster.unique();
    let world = &mut cluster.world;
    let limit = world.plan.config.max_command_bytes;
    let mut commands = (0..100).map(|_| world.workload.command(&mut world.random, unique));
    commands.find(|command| command.len() <= limit).ok_or_else(|| {
        let detail = format!(
            "100 commands in a row exceed {limit} bytes, a limit derived from the workload's first commands; \
             do not let the size of commands grow with `unique`"
        );
        Violation::new("workload", detail)
    })
}

pub(super) fn probe_group(sim: &mut Simulation<'_>, group: usize) -> Check {
    let mut tokens: Vec<(Token, usize, bool)> = Vec::new();
    let statuses = || {
        sim.cluster
            .data_members(group)
            .into_iter()
            .filter_map(|it| Some((it, sim.cluster.nodes[it].status(group)?)))
    };
    let trimmed = statuses().map(|(_, status)| status.trimmed).max();
    let behind: Vec<_> =
        statuses().filter(|(_, status)| Some(status.chosen) < trimmed).map(|(node, _)| node).collect();
    for node in sim.cluster.data_members(group) {
        let command = admissible_command(&mut sim.cluster)?;
        tokens.extend(
            sim.cluster.request(node, group, Request::Write(command)).map(|token| (token, node, true)),
        );
        tokens.extend(sim.cluster.request(node, group, Request::Read).map(|token| (token, node, false)));
    }
    sim.run_until(|cluster| tokens.iter().all(|(token, ..)| cluster.outcome(*token).is_some()))?;
    let cluster = &sim.cluster;
    let config = &sim.cluster.world.plan.config;
    let cancels = cluster.world.has(Fault::Oddities);
    let mut answered = [0, 0];
    for (token, node, is_write) in tokens {
        match cluster.outcome(token) {
            Some(Outcome::Answered) => answered[usize::from(is_write)] += 1,
            Some(_) if cancels => {}
            // If no entries are kept behind a snapshot, a follower that lags at all is sent a snapshot, and
            // the outcome of its proposals is then unknown.
            Some(Outcome::Unknown) if config.snapshots && config.keep_entries == 0 => {}
            // The same holds for a node that has just returned, and is behind a peer's trim point.
            Some(Outcome::Unknown) if is_write && behind.contains(&node) => {}
            Some(Outcome::Rejected) if !config.forward => {}
            _ => {
                let what = if is_write { "write" } else { "read" };
                let operation = cluster.operation(token);
                return Err(Violation::new(
                    "L1",
                    format!("without faults, the {what} {operation:?} is not answered"),
                ));
            }
        }
    }
    ensure!(
        cancels || answered.iter().all(|count| *count > 0),
        "L1",
        "without faults, no node answers ({answered:?} reads and writes)"
    );
    Ok(())
}

/// Without faults, a transfer to any voter must succeed.
fn probe_transfer(sim: &mut Simulation<'_>) -> Check {
    let group = sim.cluster.any_group();
    let voters: Vec<NodeId> = sim.cluster.membership(group).voters().collect();
    let world = &mut sim.cluster.world;
    let node = world.random.pick(&voters);
    let to = world.random.pick(&voters);
    world.trace(|| format!("-- n{node} asks n{to} to lead"));
    let mut outcome = None;
    for _ in 0..3 {
        let token = sim.cluster.administer(index_of(node), group, host::Request::Transfer { to: Some(to) });
        sim.run_for_elections(4)?;
        outcome = sim.operator.transfers.outcome(token);
        match outcome {
            Some(Ok(leader)) if leader == to => return Ok(()),
            Some(Err(TransferRejection::Witness { .. }))
                if sim.cluster.nodes[index_of(to)].hardware.is_witness() =>
            {
                return Ok(());
            }
            // The leader has just started a transfer of its own, to its preferred node. Or the last
            // heartbeat found the target's machine busy.
            Some(Err(
                TransferRejection::UnderWay { .. }
                | TransferRejection::OtherLeader { .. }
                | TransferRejection::NoLeader
                | TransferRejection::NotReady { .. },
            )) => {}
            _ => break,
        }
    }
    Err(Violation::new("L1", format!("without faults, the transfer to {to} returns {outcome:?}")))
}

/// The final check: all replicas have applied the same log, and no request is pending.
pub(super) fn converge(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    is_aligned(cluster)?;
    all_admitted(cluster)?;
    for group in &cluster.groups {
        // Only a member can be expected to complete a request that has no deadline.
        for node in cluster.members(group.index) {
            let open = cluster.nodes[node].instance(group.index).and_then(Instance::first_open);
            ensure!(open.is_none(), "exactly once", "{open:?} is still pending at {}", node + 1);
        }
        all_repaired(cluster, group.index)?;
    }
    for hardware in cluster.nodes.iter_mut().map(|node| &mut node.hardware) {
        if let Some(store) = &mut hardware.store {
            store.close(&hardware.disk.durable)?;
        }
    }
    Ok(())
}

/// Checks that every member has been admitted with its current disk.
pub(super) fn all_admitted(cluster: &Cluster<'_>) -> Check {
    for member in cluster.groups.iter().flat_map(|group| &group.oracle.membership().members) {
        let has = cluster.node(member.node).map(|node| node.hardware.storage);
        ensure!(
            member.storage.is_none() || member.storage == has || !cluster.world.has(Fault::LostDisk),
            "L2",
            "{} has not been admitted with its new disk at the end",
            member.node
        );
    }
    Ok(())
}

/// No member may have a damaged chosen entry, or lack the snapshot that its log starts from.
fn all_repaired(cluster: &Cluster<'_>, group: usize) -> Check {
    let id = group_id(group);
    let members = cluster.members(group);
    // A sole member has nobody to repair it.
    for node in members.iter().filter(|_| members.len() > 1).map(|node| &cluster.nodes[*node]) {
        let Some(status) = node.status(group) else { continue };
        ensure!(
            !status.lacks_snapshot && !status.withholds_state,
            "repair",
            "{} still lacks a snapshot of group {id}",
            node.id()
        );
        let damaged =
            node.hardware.disk.view.group(id).damaged.first().filter(|slot| **slot <= status.chosen);
        ensure!(
            damaged.is_none(),
            "repair",
            "{}'s record of slot {damaged:?} of group {id} is still damaged",
            node.id()
        );
    }
    Ok(())
}
