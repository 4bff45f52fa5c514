//! A command fails on the replicas that apply it. They restart until they pause before it, and then skip it.

use std::{collections::BTreeSet, format};

use super::{
    calm::{admissible_command, calm},
    recovery::{becomes_healthy, dispensable_node, others_continue, wipe},
};
use crate::{
    host::{Event, poison::Agreement},
    recovery::poison::Skip,
    testing::sim::{
        cluster::{Cluster, Instance, Node},
        coverage::MachineEvent,
        faults::{Fault, MS},
        history::{Outcome, Request},
        oracle::{Check, Violation, ensure},
        simulation::{Simulation, TIMEOUT_STEPS},
    },
    types::Slot,
    wire::skip::SkipMessage,
};

pub(super) fn poison(sim: &mut Simulation<'_>, group: usize) -> Check {
    let cluster = &mut sim.cluster;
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
        set_poison(cluster, group, Slot::ZERO);
        cluster.world.altered.clear();
        cluster.network.heal_all();
        return becomes_healthy(sim);
    };
    let paused = restart_until_paused(sim, group, slot)?;
    ensure!(paused, "poison", "no replica of group {} pauses before a command that always fails", group + 1);
    let has_applied =
        |cluster: &Cluster<'_>| immune.filter(|node| cluster.nodes[*node].applied(group) >= Some(slot));
    if agree(sim, leader, group, skip, false)? {
        ensure!(has_applied(&sim.cluster).is_none(), "poison", "{skip:?} was applied, but needs no force");
        sim.cluster.world.coverage.record_machine(MachineEvent::SkippedWithoutForce);
    } else {
        ensure!(agree(sim, leader, group, skip, true)?, "poison", "{skip:?} is refused even with force");
    }
    let immune = has_applied(&sim.cluster);
    let cluster = &mut sim.cluster;
    cluster.groups[group].history.skip(skip);
    cluster.world.coverage.record_machine(MachineEvent::CommandSkipped);
    let decision = SkipMessage::Decided { skips: BTreeSet::from([skip]), is_reply: true };
    cluster.send_skip((leader, group), cluster.nodes[leader].id(), decision)?;
    sim.run_for_elections(1)?;
    sim.cluster.network.heal_all();
    sim.run_for_elections(2)?;
    // From now on, a replica that lacks the decision applies the command.
    set_poison(&sim.cluster, group, Slot::ZERO);
    if let Some(victim) = immune {
        let is_quarantined = sim.cluster.nodes[victim].quarantine(group).is_some();
        ensure!(
            is_quarantined,
            "quarantine",
            "{} has applied a skipped command, but is not quarantined",
            victim + 1
        );
        others_continue(sim, victim, group)?;
        wipe(&mut sim.cluster, victim)?;
    }
    sim.cluster.world.altered.clear();
    becomes_healthy(sim)
}

/// Every member that is past a skipped command has the decision. One that got there with a snapshot has the right state
/// even without it, but could not inform its peers.
pub(super) fn decision_is_known(cluster: &Cluster<'_>, group: usize) -> Check {
    let Some(skip) = cluster.groups[group].history.decided_skip() else { return Ok(()) };
    for node in cluster.members(group).into_iter().map(|member| &cluster.nodes[member]) {
        let is_known = node.instance(group).is_none_or(|it| it.guard.decided().contains(&skip));
        ensure!(
            is_known || node.applied(group) < Some(skip.slot),
            "poison",
            "{} is past {skip:?}, but lacks the decision",
            node.id()
        );
    }
    Ok(())
}

/// A command is acknowledged, all nodes crash, and it fails when they replay it. Nodes record every run for a while
/// after a restart, so this must precede the storms.
pub(super) fn fail_on_replay(sim: &mut Simulation<'_>) -> Check {
    let world = &mut sim.cluster.world;
    if !(world.has(Fault::Alteration) && world.plan.config.snapshots && world.random.chance(100)) {
        return Ok(());
    }
    calm(sim)?;
    let group = sim.cluster.any_group();
    let cluster = &mut sim.cluster;
    let Some(leader) = cluster.leader(group) else { return Ok(()) };
    let slot = cluster.groups[group].oracle.chosen().next();
    let command = admissible_command(cluster)?;
    let token = cluster.request(leader, group, Request::Write(command));
    sim.run_for(100 * MS)?;
    let cluster = &mut sim.cluster;
    let is_acknowledged = token.is_some_and(|token| cluster.outcome(token) == Some(Outcome::Answered));
    let command = cluster.groups[group].history.commands(slot).first().filter(|_| is_acknowledged);
    let Some(skip) = command.map(|command| Skip { slot, command: command.id }) else { return Ok(()) };
    restart_all(cluster, group, slot)?;
    restart_until_paused(sim, group, slot)?;
    ensure!(
        !agree(sim, leader, group, skip, false)?,
        "poison",
        "{skip:?} was acknowledged, but needs no force"
    );
    sim.cluster.world.coverage.record_machine(MachineEvent::SkipRefused);
    // A replica that has just failed pauses first, and tries again only after another restart.
    for _ in 0..2 {
        restart_all(&mut sim.cluster, group, Slot::ZERO)?;
        sim.run_for_elections(6)?;
    }
    becomes_healthy(sim)
}

pub(crate) fn set_poison(cluster: &Cluster<'_>, group: usize, slot: Slot) {
    cluster.nodes.iter().for_each(|node| node.hardware.defects[group].set_poison(slot));
}

fn restart_all(cluster: &mut Cluster<'_>, group: usize, poison: Slot) -> Check {
    cluster.world.trace(|| format!("-- all nodes restart with poison in slot {poison}"));
    set_poison(cluster, group, poison);
    (0..cluster.nodes.len()).try_for_each(|node| cluster.crash(node).and_then(|()| cluster.start(node)))
}

/// Restarts each node on which the group has halted, until every member that can be reached has paused or is past
/// `slot`. Returns whether one has paused.
pub(crate) fn restart_until_paused(
    sim: &mut Simulation<'_>,
    group: usize,
    slot: Slot,
) -> Result<bool, Violation> {
    let is_paused = |node: &Node| {
        node.instance(group).is_some_and(|it| it.guard.health.condition() == crate::host::Condition::Paused)
    };
    for _ in 0..TIMEOUT_STEPS {
        let cluster = &mut sim.cluster;
        let is_settled = |index: usize| {
            let node = &cluster.nodes[index];
            is_paused(node) || node.applied(group) >= Some(slot) || cluster.network.is_deaf(index)
        };
        if cluster.members(group).into_iter().all(is_settled) {
            break;
        }
        for node in 0..cluster.nodes.len() {
            if cluster.nodes[node].instance(group).is_none() {
                cluster.crash(node)?;
                cluster.start(node)?;
            }
        }
        sim.run_for(100 * MS)?;
    }
    // A paused replica refuses new commands.
    let paused = sim.cluster.nodes.iter().position(is_paused);
    Ok(paused.and_then(|node| sim.cluster.propose(node, group)).is_some())
}

/// Runs the agreement at `node`, as `Group::skip` does. Returns whether the command may be skipped.
fn agree(
    sim: &mut Simulation<'_>,
    node: usize,
    group: usize,
    skip: Skip,
    is_forced: bool,
) -> Result<bool, Violation> {
    let coordinator = &sim.cluster.nodes[node];
    let Some(chosen) = coordinator.instance(group).map(Instance::membership) else { return Ok(false) };
    let mut agreement = Agreement::new(
        coordinator.id(),
        (chosen.at, &chosen.membership.clone().without_identity()),
        skip,
        is_forced,
    );
    loop {
        for _ in 0..5 {
            for to in agreement.pending() {
                sim.cluster.send_skip((node, group), to, SkipMessage::Request(agreement.request()))?;
            }
            sim.run_for(50 * MS)?;
            let votes =
                sim.cluster.nodes[node].process.iter_mut().flat_map(|process| process.votes.drain(..));
            votes.for_each(|(sender, request, vote)| agreement.on_vote(sender, request, vote));
        }
        let outcome = agreement.end_step();
        sim.cluster.world.trace(|| format!("-- agreement: {outcome:?}"));
        if outcome != Ok(false) {
            return Ok(outcome.is_ok());
        }
    }
}
