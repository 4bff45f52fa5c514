//! Liveness bounds for leader placement: a failing leader is replaced in time, and nothing else moves it.
//!
//! These trials precede the storms, whose faults would leave the voters with penalties of unknown length.

use std::format;

use crate::{
    testing::sim::{
        cluster::{Cluster, Lag},
        faults::{Fault, SECOND},
        history::{Outcome, Request},
        oracle::{Check, Violation, ensure},
        simulation::Simulation,
        timers::NEVER,
    },
    types::Ballot,
};

/// The group that the trials observe. The others share its nodes, links and disks.
const GROUP: usize = 0;

/// The time in which a slow leader must be replaced, in election timeouts.
const SLOW_LEADER_TIMEOUTS: u64 = 40;

/// Each trial gets the leader's node, and runs only if the plan has its fault.
type Trial = fn(&mut Simulation<'_>, usize) -> Check;

const TRIALS: &[(Fault, Trial)] = &[
    (Fault::SlowDisk, hung_disk),
    (Fault::SlowDisk, slow_disk),
    (Fault::Clog, distant_leader),
    (Fault::Clog, noisy_network),
    (Fault::Pause, starved_leader),
    (Fault::Overload, overloaded_leaders),
    (Fault::Isolation, flapping_leader),
];

/// Sometimes runs one trial on a new cluster.
pub(super) fn challenge(sim: &mut Simulation<'_>) -> Check {
    let world = &mut sim.cluster.world;
    let (fault, trial) = world.random.pick(TRIALS);
    if !world.random.chance(150) || !world.has(fault) || world.plan.nodes < 3 {
        return Ok(());
    }
    world.is_calm = true;
    // Long enough for an election, and for balancing.
    sim.run_for_elections(14)?;
    let (leader, _) =
        leader(&sim.cluster).ok_or_else(|| Violation::new("L3", "a new cluster has no leader"))?;
    sim.cluster.world.trace(|| format!("-- placement: {} at n{}", fault.name(), leader + 1));
    trial(sim, leader)?;
    sim.nemesis.end_storm(&mut sim.cluster)
}

/// The node that leads at the highest ballot.
fn leader(cluster: &Cluster<'_>) -> Option<(usize, Ballot)> {
    let leaders = cluster.nodes.iter().enumerate().filter(|(_, node)| node.leads(GROUP));
    leaders.filter_map(|(index, node)| Some((index, node.status(GROUP)?.leader?))).max_by_key(|(_, it)| *it)
}

fn is_led_by_other(cluster: &Cluster<'_>, node: usize) -> bool {
    leader(cluster).is_some_and(|(leader, _)| leader != node)
}

/// Calls `step` for up to this many election timeouts, until it returns true, which is then the result. `step`
/// must advance the time. The leader gets one command per election timeout, so the group may quiesce in between.
fn with_light_load(
    sim: &mut Simulation<'_>,
    timeouts: u64,
    mut step: impl FnMut(&mut Simulation<'_>) -> Result<bool, Violation>,
) -> Result<bool, Violation> {
    for _ in 0..timeouts {
        if let Some((leader, _)) = leader(&sim.cluster) {
            let command = super::calm::admissible_command(&mut sim.cluster)?;
            sim.cluster.request(leader, GROUP, Request::Write(command));
        }
        let end = sim.cluster.world.now + sim.cluster.world.plan.election();
        while sim.cluster.world.now < end {
            if step(sim)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether the condition holds at any heartbeat within this many election timeouts.
fn happens(
    sim: &mut Simulation<'_>,
    timeouts: u64,
    mut condition: impl FnMut(&mut Cluster<'_>) -> bool,
) -> Result<bool, Violation> {
    with_light_load(sim, timeouts, |sim| {
        sim.run_for(sim.cluster.world.plan.heartbeat())?;
        Ok(condition(&mut sim.cluster))
    })
}

fn hung_disk(sim: &mut Simulation<'_>, node: usize) -> Check {
    sim.cluster.nodes[node].hardware.disk_hangs_until = NEVER;
    // The stall takes two election timeouts or a second to detect.
    let timeouts = SECOND.div_ceil(sim.cluster.world.plan.election()).max(2) + 3;
    let is_replaced = happens(sim, timeouts, |cluster| is_led_by_other(cluster, node))?;
    ensure!(is_replaced, "L3", "n{} still leads {timeouts} election timeouts after its disk hung", node + 1);
    sim.run_for_elections(1)?;
    let command = super::calm::admissible_command(&mut sim.cluster)?;
    let token =
        leader(&sim.cluster).and_then(|(next, _)| sim.cluster.request(next, GROUP, Request::Write(command)));
    sim.run_for_elections(2)?;
    let outcome = token.and_then(|token| sim.cluster.outcome(token));
    ensure!(
        outcome == Some(Outcome::Answered) || sim.cluster.world.has(Fault::Oddities),
        "L3",
        "a write ends as {outcome:?} although only the disk of n{} hangs",
        node + 1
    );
    Ok(())
}

fn slow_disk(sim: &mut Simulation<'_>, node: usize) -> Check {
    let before = leader(&sim.cluster);
    let has_moved = with_light_load(sim, 10, |sim| {
        let sync = sim.cluster.world.plan.election();
        sim.cluster.nodes[node].hardware.disk_hangs_until = sim.cluster.world.now + sync * 8 / 10;
        sim.run_for(sync)?;
        Ok(leader(&sim.cluster) != before)
    })?;
    ensure!(!has_moved, "L3", "n{} has lost its leadership, although its disk is only slow", node + 1);
    Ok(())
}

/// Slow enough to matter, but not to cause an election.
fn distance(cluster: &Cluster<'_>) -> Lag {
    Lag { fixed: cluster.world.plan.election() * 4 / 10, jitter: 0, until: NEVER }
}

fn distant_leader(sim: &mut Simulation<'_>, node: usize) -> Check {
    let lag = distance(&sim.cluster);
    sim.cluster.network.delay(node, lag);
    let is_replaced = happens(sim, SLOW_LEADER_TIMEOUTS, |cluster| is_led_by_other(cluster, node))?;
    ensure!(is_replaced, "L3", "the distant n{} is not replaced as leader", node + 1);
    sim.run_for_elections(2)?;
    let has_returned = happens(sim, 10, |cluster| cluster.nodes[node].leads(GROUP))?;
    ensure!(!has_returned, "L3", "leadership has returned to the distant n{}", node + 1);
    Ok(())
}

/// The leader gets 5% of the time of a CPU.
fn starved_leader(sim: &mut Simulation<'_>, node: usize) -> Check {
    let is_replaced = with_light_load(sim, SLOW_LEADER_TIMEOUTS, |sim| {
        let slice = sim.cluster.world.plan.heartbeat() / 10;
        if let Some(process) = &mut sim.cluster.nodes[node].process {
            process.pause();
        }
        sim.run_for(19 * slice)?;
        sim.cluster.resume(node);
        sim.run_for(slice)?;
        Ok(is_led_by_other(&sim.cluster, node))
    })?;
    ensure!(is_replaced, "L3", "n{}, which is short of CPU time, is not replaced as leader", node + 1);
    Ok(())
}

fn noisy_network(sim: &mut Simulation<'_>, _: usize) -> Check {
    let before = leader(&sim.cluster);
    let cluster = &mut sim.cluster;
    let jitter = cluster.world.random.below(cluster.world.plan.election() / 20);
    for node in 0..cluster.nodes.len() {
        cluster.network.delay(node, Lag { fixed: 0, jitter, until: NEVER });
    }
    let has_moved = happens(sim, 30, |cluster| leader(cluster) != before)?;
    ensure!(!has_moved, "L3", "the leader has changed in a network that is equally noisy everywhere");
    Ok(())
}

/// Whichever node leads is slow. One handover is the only way to find that out.
fn overloaded_leaders(sim: &mut Simulation<'_>, node: usize) -> Check {
    let lag = distance(&sim.cluster);
    let mut last = node;
    let mut changes = 0;
    sim.cluster.network.delay(node, lag);
    let rotates = happens(sim, SLOW_LEADER_TIMEOUTS, |cluster| {
        if let Some((next, _)) = leader(cluster).filter(|(next, _)| *next != last) {
            cluster.network.delay(last, Lag::default());
            cluster.network.delay(next, lag);
            last = next;
            changes += 1;
        }
        changes > 1
    })?;
    ensure!(!rotates, "L3", "leadership rotates although the load slows down every leader");
    Ok(())
}

fn flapping_leader(sim: &mut Simulation<'_>, node: usize) -> Check {
    for _ in 0..2 {
        sim.cluster.network.isolate(node);
        sim.run_for_elections(6)?;
        sim.cluster.network.heal_all();
        sim.run_for_elections(2)?;
        let has_returned = happens(sim, 12, |cluster| cluster.nodes[node].leads(GROUP))?;
        ensure!(!has_returned, "L3", "leadership has returned to n{}, whose link flaps", node + 1);
    }
    Ok(())
}
