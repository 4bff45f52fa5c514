//! A command fails on the replicas that apply it. They restart until they pause before it, and then skip it.
//!
//! The operator calls each replica's guard directly. The messages that do so in production belong to the
//! node, not to the host, and are not simulated.

use std::{collections::BTreeSet, format, vec::Vec};

use super::{
    calm::admissible_command,
    recovery::{becomes_healthy, dispensable_node, others_continue, wipe},
};
use crate::{
    host::Event,
    poison::Skip,
    testing::sim::{
        cluster::{Cluster, Instance, Node},
        coverage::MachineEvent,
        faults::MS,
        history::Request,
        oracle::{Check, Violation, ensure},
        simulation::{Simulation, TIMEOUT_STEPS},
    },
    types::Slot,
    wire::skip::{self, Vote},
};

pub(super) fn poison(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let Some(leader) = cluster.leader(group) else { return Ok(()) };
    // One follower may differ: either it applies the command without failing, or it proposes the command and
    // hears nothing until the decision.
    let odd = dispensable_node(cluster, group).filter(|node| *node != leader);
    let (immune, deaf) = cluster.world.random.pick(&[(None, None), (odd, None), (None, odd), (None, odd)]);
    let slot = cluster.groups[group].oracle.chosen().next();
    cluster
        .world
        .trace(|| format!("-- slot {slot} is poison; immune {immune:?}, deaf {deaf:?} (counted from 0)"));
    for (index, node) in cluster.nodes.iter().enumerate() {
        if immune == Some(index) {
            cluster.world.altered.insert(node.id());
        } else {
            node.hardware.defects[group].set_poison(slot);
        }
        deaf.inspect(|deaf| cluster.network.cut(index, *deaf));
    }
    if let Some(node) = immune {
        // Otherwise its peers could get past the command with its snapshot.
        cluster.notify(node, group, Event::PauseTrimming(true));
    }
    let command = admissible_command(cluster)?;
    cluster.request(deaf.unwrap_or(leader), group, Request::Write(command));
    sim.run_for(100 * MS)?;
    let command = sim.cluster.groups[group].history.commands(slot).first();
    let Some(skip) = command.map(|command| Skip { slot, command: command.id }) else {
        // The command was rejected or cancelled, or has got another slot.
        let cluster = &mut sim.cluster;
        cluster.nodes.iter().for_each(|node| node.hardware.defects[group].set_poison(Slot::ZERO));
        cluster.world.altered.clear();
        cluster.network.heal_all();
        return becomes_healthy(sim);
    };
    restart_until_paused(sim, group)?;
    let immune = immune.filter(|node| sim.cluster.nodes[*node].applied(group) >= Some(slot));
    agree(&sim.cluster, group, skip, immune)?;
    sim.cluster.groups[group].history.skip(skip);
    sim.cluster.world.coverage.record_machine(MachineEvent::CommandSkipped);
    spread(&mut sim.cluster, group, skip)?;
    sim.cluster.network.heal_all();
    if let Some(victim) = immune {
        sim.run_for(100 * MS)?;
        let is_quarantined = sim.cluster.nodes[victim].quarantine(group).is_some();
        ensure!(
            is_quarantined,
            "quarantine",
            "{} has applied a skipped command, but is not quarantined",
            victim + 1
        );
        others_continue(sim, victim, group)?;
        wipe(&mut sim.cluster, victim)?;
        // Its peers forget its acknowledgement when they notice the broken connection.
        sim.cluster.network.isolate(victim);
        sim.run_for(10 * MS)?;
        spread(&mut sim.cluster, group, skip)?;
        sim.cluster.network.heal_all();
    }
    sim.cluster.world.altered.clear();
    becomes_healthy(sim)
}

/// Restarts each node on which the group has halted, until all run and one has paused.
fn restart_until_paused(sim: &mut Simulation<'_>, group: usize) -> Check {
    for _ in 0..TIMEOUT_STEPS {
        let cluster = &mut sim.cluster;
        let halted: Vec<usize> =
            (0..cluster.nodes.len()).filter(|node| cluster.nodes[*node].instance(group).is_none()).collect();
        let is_paused = |instance: &Instance| instance.guard.pause_reason().is_some();
        let paused = cluster.nodes.iter().position(|node| node.instance(group).is_some_and(is_paused));
        let is_applying = |node: &Node| node.instance(group).is_some_and(Instance::has_job);
        if let Some(paused) = paused.filter(|_| halted.is_empty() && !cluster.nodes.iter().any(is_applying)) {
            // A paused replica refuses new commands.
            cluster.propose(paused, group);
            return Ok(());
        }
        for node in halted {
            cluster.crash(node)?;
            cluster.start(node)?;
        }
        sim.run_for(100 * MS)?;
    }
    Err(Violation::new(
        "poison",
        format!("no replica of group {} pauses before a command that always fails", group + 1),
    ))
}

/// Every voter promises to skip the command, except that one that has applied it must refuse.
fn agree(cluster: &Cluster<'_>, group: usize, skip: Skip, immune: Option<usize>) -> Check {
    for (index, node) in cluster.nodes.iter().enumerate() {
        let is_voter = cluster.membership(group).voters().any(|voter| voter == node.id());
        let Some(instance) = node.instance(group).filter(|_| is_voter) else { continue };
        let vote = instance.guard.vote(skip::Request { skip, is_binding: true, is_forced: immune.is_some() });
        let expected = if immune == Some(index) { Vote::Applied } else { Vote::Confirmed };
        ensure!(vote == expected, "poison", "{} votes {vote:?} on {skip:?}, not {expected:?}", node.id());
    }
    Ok(())
}

/// Passes the decision to every replica, and their acknowledgements to each other.
fn spread(cluster: &mut Cluster<'_>, group: usize, skip: Skip) -> Check {
    for node in 0..cluster.nodes.len() {
        let Some(Instance { guard, .. }) = cluster.nodes[node].instance(group) else { continue };
        guard.gate.close();
        let event = match guard.learn(&BTreeSet::from([skip])) {
            Ok(_) => Event::Resume,
            Err((skip, Vote::Applied)) => Event::AppliedSkipped(skip),
            Err((_, vote)) => {
                return Err(Violation::new(
                    "poison",
                    format!("{} cannot follow {skip:?}: {vote:?}", node + 1),
                ));
            }
        };
        if matches!(event, Event::Resume) {
            cluster.nodes.iter().for_each(|peer| guard.gate.open_for(peer.id(), peer.hardware.storage));
        }
        cluster.notify(node, group, event);
    }
    Ok(())
}
