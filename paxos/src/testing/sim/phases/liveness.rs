//! L3: a healthy majority serves although the faults of all other nodes never end.

use std::{collections::BTreeSet, format, vec, vec::Vec};

use super::calm::admissible_command;
use crate::{
    testing::sim::{
        cluster::{Arrival, Cluster, Instance, Node, index_of},
        coverage::MachineEvent,
        faults::{Fault, MS, SECOND},
        history::{Outcome, Request},
        operator::changes,
        oracle::{Check, Violation},
        simulation::Simulation,
        timers::NEVER,
    },
    types::{Change, Membership, Role, Slot},
};

/// The time limit. Each peer whose disk hangs can delay a snapshot by about 25 election timeouts.
const MAX_ELECTIONS: u64 = 200;

/// A node fails just after one of its messages has arrived, while the group recovers from a storm.
pub(super) fn after_message(sim: &mut Simulation<'_>) -> Check {
    sim.nemesis.end_storm(&mut sim.cluster)?;
    let sender = run_past_any_message(sim)?;
    sim.clients.stop();
    sim.operator.reconfigures = false;
    let group = sim.cluster.any_group();
    let healthy = fail_minority(&mut sim.cluster, group, sender, None)?;
    serves_if_majority(sim, group, &healthy).map(drop)
}

/// Delivers a random message, and returns its sender. Rare kinds are as likely as heartbeats.
pub(super) fn run_past_any_message(sim: &mut Simulation<'_>) -> Result<usize, Violation> {
    let end = sim.cluster.world.now + 4 * sim.cluster.world.plan.election();
    let mut seen = BTreeSet::new();
    while let Some(Arrival { from, name, .. }) = sim.run_to_arrival(end)? {
        sim.deliver()?;
        if seen.insert((from, name)) && sim.cluster.world.random.chance(60) {
            return Ok(from);
        }
    }
    Ok(sim.cluster.any_node())
}

/// A minority fails just as a follower returns that has missed enough for a snapshot.
pub(super) fn during_catch_up(sim: &mut Simulation<'_>) -> Check {
    let group = sim.cluster.any_group();
    let absent = sim.cluster.any_node();
    sim.cluster.network.isolate(absent);
    sim.run_for_elections(4)?;
    for _ in 0..60 {
        sim.cluster.leader(group).and_then(|leader| sim.cluster.propose(leader, group));
        sim.run_for(20 * MS)?;
    }
    sim.cluster.network.heal_all();
    let first = sim.cluster.any_node();
    let healthy = fail_minority(&mut sim.cluster, group, first, Some(absent))?;
    serves_if_majority(sim, group, &healthy).map(drop)
}

/// The leader's disk hangs just before the voters change.
pub(super) fn during_change(sim: &mut Simulation<'_>) -> Check {
    let group = sim.cluster.any_group();
    let cluster = &mut sim.cluster;
    let is_enabled = cluster.world.has(Fault::SlowDisk) && cluster.world.has(Fault::Reconfiguration);
    let Some(leader) = cluster.leader(group).filter(|_| is_enabled) else { return Ok(()) };
    let Membership { version, members, .. } = cluster.membership(group).clone();
    let member = &members[cluster.world.random.index(members.len())];
    let node = member.node;
    let learner = members.iter().find(|member| member.role == Role::Learner);
    let change = match (member.role, learner) {
        (Role::Learner, _) => Change::Promote { node },
        (Role::Voter, Some(by)) => Change::Replace { node, by: by.node, address: by.address.clone() },
        (Role::Voter, None) => Change::Demote { node },
    };
    fail(cluster, leader, Fault::SlowDisk)?;
    changes::request(cluster, leader, group, version, vec![change], false);
    let healthy: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != leader).collect();
    sim.run_for_elections(1)?;
    serves_if_majority(sim, group, &healthy).map(drop)
}

/// Gives a fault to as many nodes as the group can spare, from `first` on, except `spared`. Returns the others.
fn fail_minority(
    cluster: &mut Cluster<'_>,
    group: usize,
    first: usize,
    spared: Option<usize>,
) -> Result<Vec<usize>, Violation> {
    use Fault::{Crash, Isolation, OneWayCut, Pause, SlowDisk};
    let count = cluster.nodes.len();
    let mut healthy: Vec<usize> = (0..count).collect();
    for victim in (first..count).chain(0..first).filter(|node| Some(*node) != spared) {
        let rest: Vec<usize> = healthy.iter().copied().filter(|node| *node != victim).collect();
        let fault =
            cluster.world.random.pick(&[Crash, Isolation, OneWayCut, Pause, SlowDisk, SlowDisk, SlowDisk]);
        if cluster.world.has(fault) && is_majority(cluster, group, &rest) {
            fail(cluster, victim, fault)?;
            healthy = rest;
        }
    }
    Ok(healthy)
}

pub(super) fn fail(cluster: &mut Cluster<'_>, victim: usize, fault: Fault) -> Check {
    cluster.world.trace(|| format!("-- permanent {} at n{}", fault.name(), victim + 1));
    match fault {
        Fault::Crash => return cluster.crash(victim),
        Fault::Isolation => cluster.network.isolate(victim),
        Fault::SlowDisk => cluster.nodes[victim].hardware.disk_hangs_until = NEVER,
        Fault::Pause => {
            if let Some(process) = &mut cluster.nodes[victim].process {
                process.pause();
            }
        }
        _ => {
            for peer in 0..cluster.nodes.len() {
                let (from, to) = cluster.world.random.pick(&[(victim, peer), (peer, victim)]);
                cluster.network.cut(from, to);
            }
        }
    }
    Ok(())
}

/// Whether those of `nodes` whose data is intact are a quorum of every membership that may still matter: the
/// latest one that any of them knows to be chosen, and all later ones.
fn is_majority(cluster: &Cluster<'_>, group: usize, nodes: &[usize]) -> bool {
    let oracle = &cluster.groups[group].oracle;
    let intact = || {
        nodes.iter().map(|node| &cluster.nodes[*node]).filter(|node| {
            node.durable(group).damaged.is_empty()
                && node.status(group).is_some_and(|it| !it.lacks_snapshot && !it.withholds_state)
                && node.instance(group).is_some_and(|it| !it.replica().abstains())
                && !has_outrun_rebuild(cluster, group, node, nodes)
        })
    };
    let is_quorum = |membership: &Membership| {
        membership.is_quorum(|voter| {
            intact().any(|node| {
                node.id() == voter.node
                    && voter.admits(node.hardware.storage)
                    && voter.address == node.hardware.address
            })
        })
    };
    let known = intact().filter_map(|node| Some(node.status(group)?.membership.version)).max();
    oracle.memberships().all(|(_, membership)| Some(membership.version) < known || is_quorum(membership))
        && oracle.proposed_memberships().all(|next| is_quorum(&next))
}

/// Whether `witness` has skipped ahead while those of `nodes` that have data were being rebuilt from a peer's snapshot. A
/// witness cannot wait for a rebuild, because writes need its vote meanwhile. So only a failed node has the skipped entries.
fn has_outrun_rebuild(cluster: &Cluster<'_>, group: usize, witness: &Node, nodes: &[usize]) -> bool {
    // A start from a node's own snapshot is neither a rebuild nor a skip, and a crash may have undone an installation.
    let skipped_to = |node: &Node| {
        let installed = cluster.groups[group].installed.get(&node.id()).copied().unwrap_or_default();
        installed.min(node.instance(group).map_or(Slot::ZERO, Instance::restored_at))
    };
    let is_outrun = |node: &Node| {
        skipped_to(node) > Slot::ZERO && node.status(group).is_some_and(|it| it.chosen < skipped_to(witness))
    };
    let mut with_data = nodes.iter().map(|node| &cluster.nodes[*node]).filter(|it| !it.hardware.is_witness());
    witness.hardware.is_witness() && with_data.all(is_outrun)
}

/// Checks that the `healthy` nodes serve. Returns false if they are in the minority, also after a pending change.
pub(crate) fn serves_if_majority(
    sim: &mut Simulation<'_>,
    group: usize,
    healthy: &[usize],
) -> Result<bool, Violation> {
    serves(sim, group, healthy, |cluster| is_majority(cluster, group, healthy))
}

/// Checks that the `healthy` nodes answer a write and a read. Returns false once that is no longer required.
pub(crate) fn serves(
    sim: &mut Simulation<'_>,
    group: usize,
    healthy: &[usize],
    is_required: impl Fn(&Cluster<'_>) -> bool,
) -> Result<bool, Violation> {
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for _ in 0..MAX_ELECTIONS / 2 {
        let cluster = &mut sim.cluster;
        if !is_required(cluster) {
            return Ok(false);
        }
        for &node in healthy {
            // Without forwarding, a client follows the redirection.
            let leader = cluster.nodes[node].status(group).and_then(|status| status.leader);
            let node =
                leader.filter(|_| !cluster.world.plan.config.forward).map_or(node, |it| index_of(it.node));
            let command = admissible_command(cluster)?;
            writes.extend(cluster.request_within(2 * SECOND, node, group, Request::Write(command)));
            reads.extend(cluster.request_within(2 * SECOND, node, group, Request::Read));
        }
        let is_served = |cluster: &Cluster<'_>| {
            let is_answered = |token: &_| cluster.outcome(*token) == Some(Outcome::Answered);
            writes.iter().any(is_answered) && reads.iter().any(is_answered)
        };
        if sim.runs_into(2 * sim.cluster.world.plan.election(), is_served)? {
            if healthy.len() < sim.cluster.nodes.len() {
                sim.cluster.world.coverage.record_machine(MachineEvent::PermanentFaultSurvived);
            }
            return Ok(true);
        }
    }
    let ids: Vec<usize> = healthy.iter().map(|node| node + 1).collect();
    Err(Violation::new(
        "L3",
        format!("the nodes {ids:?} are a healthy majority of group {}, but do not serve", group + 1),
    ))
}
