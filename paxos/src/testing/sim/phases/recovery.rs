//! Checks that a group survives the quarantine of one replica, and that its node rejoins with an empty disk.

use std::{format, vec::Vec};

use super::calm::{align, all_admitted, probe};
use crate::testing::sim::{
    cluster::{Cluster, Node},
    coverage::Event,
    faults::MS,
    history::Outcome,
    nemesis::can_lose_disk,
    oracle::{Check, Violation, ensure},
    simulation::{Simulation, TIMEOUT_STEPS},
};
use crate::types::Quarantine;

/// A random running node whose disk every group can lose, and without which this group has a running quorum.
pub(super) fn dispensable_node(cluster: &mut Cluster<'_>, group: usize) -> Option<usize> {
    let is_running = |id| cluster.node(id).is_some_and(Node::is_running);
    let is_dispensable = |victim: &usize| {
        let node = &cluster.nodes[*victim];
        node.is_running()
            && node.hardware.store.is_none()
            && cluster.membership(group).is_quorum(|voter| voter.node != node.id() && is_running(voter.node))
            && (0..cluster.groups.len()).all(|group| can_lose_disk(cluster, *victim, group))
    };
    let nodes: Vec<usize> = (0..cluster.nodes.len()).filter(is_dispensable).collect();
    (!nodes.is_empty()).then(|| cluster.world.random.pick(&nodes))
}

/// No other replica is quarantined, and the group makes progress without this one.
pub(super) fn others_continue(sim: &mut Simulation<'_>, victim: usize, group: usize) -> Check {
    // Reused incarnation numbers can reveal the rollback of a disk even in a group that has lost nothing.
    let reuses_incarnations = sim.cluster.world.coverage.count(Event::LivesNumberedAgain) > 0;
    for (index, node) in sim.cluster.nodes.iter().enumerate() {
        for other in 0..sim.cluster.groups.len() {
            let is_revealed =
                reuses_incarnations && matches!(node.quarantine(other), Some(Quarantine::RolledBack { .. }));
            ensure!(
                (index == victim && (other == group || is_revealed)) || node.quarantine(other).is_none(),
                "quarantine",
                "{} is quarantined in group {}, but nothing is wrong with it",
                node.id(),
                other + 1
            );
        }
    }
    for _ in 0..TIMEOUT_STEPS {
        // A quiesced group notices that its leader has halted only when it gets a request.
        let nodes = &sim.cluster.nodes;
        let running =
            sim.cluster.members(group).into_iter().find(|node| nodes[*node].instance(group).is_some());
        let token = sim.cluster.leader(group).or(running).and_then(|node| sim.cluster.propose(node, group));
        sim.run_for(500 * MS)?;
        if token.is_some_and(|token| sim.cluster.outcome(token) == Some(Outcome::Answered)) {
            return Ok(());
        }
    }
    Err(Violation::new("quarantine", format!("group {} makes no progress without {}", group + 1, victim + 1)))
}

/// Restarts an altered node with an empty disk.
pub(super) fn wipe(cluster: &mut Cluster<'_>, victim: usize) -> Check {
    cluster.crash(victim)?;
    let hardware = &mut cluster.nodes[victim].hardware;
    hardware.replace_disk();
    hardware.create_databases(cluster.world.workload);
    cluster.world.altered.remove(&hardware.id);
    cluster.start(victim)
}

/// Checks that all members catch up, are admitted, and answer.
pub(super) fn becomes_healthy(sim: &mut Simulation<'_>) -> Check {
    align(sim)?;
    sim.run_until(|cluster| all_admitted(cluster).is_ok())?;
    // A node that has restarted may have been the leader of other groups.
    sim.run_for_elections(4)?;
    probe(sim)?;
    sim.run_for_elections(2)?;
    align(sim)
}
