//! The operations that are swept. Each prepares a cluster that node 1 leads, and begins. A write accompanies it.

use std::{format, string::String, vec, vec::Vec};

use super::skipping::Skipping;
use crate::{
    fence::Fence,
    host::Request,
    poison::Skip,
    testing::sim::{
        cluster::{Cluster, Partition, group_id},
        faults::{MS, SECOND},
        history::Outcome,
        operator::changes,
        oracle::{Check, Violation, ensure},
        phases::poison::{restart_until_paused, set_poison},
        simulation::Simulation,
    },
    types::{Change, NodeId, Slot},
};

pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) voters: usize,
    pub(super) spares: usize,
    pub(super) begin: fn(&mut Simulation<'_>) -> Begun,
}

/// Only a skip needs an operator after it has begun.
type Begun = Result<Option<Skipping>, Violation>;

const fn operation(
    name: &'static str,
    voters: usize,
    spares: usize,
    begin: fn(&mut Simulation<'_>) -> Begun,
) -> Operation {
    Operation { name, voters, spares, begin }
}

const N1: usize = 0;
const N2: usize = 1;
const N3: usize = 2;
const N4: usize = 3;

pub(super) const OPERATIONS: &[Operation] = &[
    operation("write", 3, 0, |sim| {
        sim.cluster.propose(N2, 0);
        Ok(None)
    }),
    operation("failover", 3, 0, |sim| failover(sim, N2, N3)),
    operation("transfer", 3, 0, |sim| {
        sim.cluster.administer(N1, 0, Request::Transfer { to: Some(id(N2)) });
        Ok(None)
    }),
    operation("priority", 3, 0, |sim| {
        change(sim, &[], vec![Change::SetPriority { node: id(N2), priority: 1 }])
    }),
    operation("add", 3, 0, |sim| change(sim, &[remove(N3)], vec![add(N3)])),
    operation("promote", 3, 0, |sim| change(sim, &[demote(N3)], vec![promote(N3)])),
    operation("grow", 1, 2, |sim| change(sim, &[add(N2), add(N3)], vec![promote(N2), promote(N3)])),
    operation("shrink", 3, 0, |sim| change(sim, &[], vec![remove(N1), remove(N3)])),
    operation("demote", 3, 0, |sim| change(sim, &[], vec![demote(N2)])),
    operation("demote-leader", 3, 0, |sim| change(sim, &[], vec![demote(N1)])),
    operation("remove", 3, 0, |sim| change(sim, &[], vec![remove(N2)])),
    operation("remove-leader", 3, 0, |sim| change(sim, &[], vec![remove(N1)])),
    operation("replace", 3, 1, |sim| change(sim, &[add(N4)], vec![replace(N3, N4)])),
    operation("replace-follower", 3, 1, |sim| change(sim, &[add(N4)], vec![replace(N2, N4)])),
    operation("replace-leader", 3, 1, |sim| change(sim, &[add(N4)], vec![replace(N1, N4)])),
    operation("force-disjoint", 2, 1, |sim| {
        request(&mut sim.cluster, vec![add(N3), promote(N3), remove(N1), remove(N2)], true);
        Ok(None)
    }),
    operation("move", 3, 0, |sim| change(sim, &[], vec![relocate(N2)])),
    operation("move-leader", 3, 0, |sim| change(sim, &[], vec![relocate(N1)])),
    operation("move-of-two", 2, 0, |sim| change(sim, &[], vec![relocate(N1)])),
    operation("readmit", 3, 0, readmit),
    operation("repair-chosen", 3, 0, |sim| repair(sim, |chosen, _| chosen)),
    operation("repair-vote", 3, 0, |sim| repair(sim, |_, last| last)),
    operation("snapshot", 3, 0, snapshot),
    operation("return", 3, 0, |sim| return_beside_stale_voter(sim, false)),
    operation("return-at-fence", 3, 0, |sim| return_beside_stale_voter(sim, true)),
    operation("return-of-voter", 3, 0, return_of_voter),
    operation("return-of-sole-voter", 1, 1, return_of_sole_voter),
    operation("skip", 3, 0, skip),
];

/// Starts the nodes, and waits until node 1 leads and all voters know each other's disks.
pub(super) fn set_up(sim: &mut Simulation<'_>) -> Check {
    sim.nemesis.end_storm(&mut sim.cluster)?;
    wait(sim, "the bootstrap", |cluster| cluster.membership(0).version > 1 && is_settled(cluster))?;
    // Also if it leads already, so that every seed starts with a pinned leader.
    sim.cluster.administer(N1, 0, Request::Transfer { to: Some(id(N1)) });
    wait(sim, "the transfer", |cluster| cluster.nodes[N1].leads(0))?;
    sim.run_for(10 * MS)
}

fn wait(sim: &mut Simulation<'_>, what: &str, condition: impl Fn(&Cluster<'_>) -> bool) -> Check {
    ensure!(sim.runs_into(10 * SECOND, condition)?, "L1", "without faults, {what} does not complete");
    Ok(())
}

/// Whether there is a leader, and all members that it reaches have applied the log.
fn is_settled(cluster: &Cluster<'_>) -> bool {
    let Some(leader) = cluster.leader(0) else { return false };
    let mut reached =
        cluster.members(0).into_iter().filter(|node| !cluster.network.partition.separates(leader, *node));
    reached.all(|node| cluster.nodes[node].applied(0) == Some(cluster.groups[0].oracle.chosen()))
}

fn write(sim: &mut Simulation<'_>, node: usize) -> Check {
    let token = sim.cluster.propose(node, 0);
    wait(sim, "a write", |cluster| token.and_then(|it| cluster.outcome(it)) == Some(Outcome::Answered))
}

const fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn add(node: usize) -> Change {
    Change::AddLearner { node: id(node), address: format!("{}", id(node)) }
}

const fn promote(node: usize) -> Change {
    Change::Promote { node: id(node) }
}

const fn demote(node: usize) -> Change {
    Change::Demote { node: id(node) }
}

const fn remove(node: usize) -> Change {
    Change::Remove { node: id(node) }
}

const fn replace(node: usize, by: usize) -> Change {
    Change::Replace { node: id(node), by: id(by), address: String::new() }
}

fn relocate(node: usize) -> Change {
    Change::SetAddress { node: id(node), address: "elsewhere".into() }
}

fn request(cluster: &mut Cluster<'_>, changes: Vec<Change>, force: bool) -> u64 {
    let (leader, version) = (cluster.leader(0).unwrap_or(N1), cluster.membership(0).version);
    changes::request(cluster, leader, 0, version, changes, force);
    version
}

/// Makes changes before the faults begin.
fn prepare(sim: &mut Simulation<'_>, changes: &[Change]) -> Check {
    let version = request(&mut sim.cluster, changes.to_vec(), true);
    wait(sim, "a change", |cluster| {
        let chosen = cluster.membership(0);
        chosen.version > version
            && chosen.members.iter().all(|it| it.storage.is_some())
            && is_settled(cluster)
    })?;
    // The leader learns from the replies that the members have caught up.
    sim.run_for(sim.cluster.world.plan.heartbeat())
}

fn change(sim: &mut Simulation<'_>, before: &[Change], changes: Vec<Change>) -> Begun {
    if !before.is_empty() {
        prepare(sim, before)?;
    }
    request(&mut sim.cluster, changes, false);
    Ok(None)
}

/// The leader restarts after a write that `behind` has missed, while the voter that knows its outcome is cut off.
fn failover(sim: &mut Simulation<'_>, behind: usize, ahead: usize) -> Begun {
    sim.cluster.network.partition = Partition::isolating(behind);
    write(sim, N1)?;
    wait(sim, "a heartbeat", is_settled)?;
    sim.cluster.network.partition = Partition::isolating(ahead);
    sim.cluster.crash(N1)?;
    sim.cluster.start(N1).map(|()| None)
}

fn readmit(sim: &mut Simulation<'_>) -> Begun {
    write(sim, N1)?;
    let cluster = &mut sim.cluster;
    cluster.crash(N2)?;
    cluster.nodes[N2].hardware.replace_disk();
    cluster.start(N2).map(|()| None)
}

/// Damages one record of node 2. `select` gets its stored commit index and its last slot.
fn repair(sim: &mut Simulation<'_>, select: fn(Slot, Slot) -> Slot) -> Begun {
    write(sim, N2)?;
    let cluster = &mut sim.cluster;
    cluster.crash(N2)?;
    let slot = select(cluster.nodes[N2].durable(0).hard.chosen, cluster.groups[0].oracle.chosen());
    cluster.nodes[N2].hardware.disk.damage(group_id(0), slot);
    ensure!(cluster.has_damage(0), "sweep", "node 2 has no record of slot {slot}");
    cluster.start(N2).map(|()| None)
}

/// Node 2 returns after its peers have taken snapshots.
fn snapshot(sim: &mut Simulation<'_>) -> Begun {
    sim.cluster.crash(N2)?;
    sim.cluster.network.partition = Partition::isolating(N2);
    write(sim, N1)?;
    wait(sim, "a heartbeat", is_settled)?;
    for node in sim.cluster.data_members(0) {
        sim.cluster.administer(node, 0, Request::SaveSnapshot);
    }
    wait(sim, "a trim", |cluster| cluster.nodes[N1].status(0).is_some_and(|it| it.trimmed == it.chosen))?;
    sim.cluster.network.heal_all();
    sim.cluster.start(N2).map(|()| None)
}

/// Deletes a node's replica, and starts an empty one.
fn forget(sim: &mut Simulation<'_>, node: usize, fence: Option<Fence>) -> Check {
    sim.cluster.remove_group(node, 0)?;
    sim.run_for(30 * MS)?;
    if let Some(fence) = fence {
        sim.cluster.fence_group(node, 0, fence);
        sim.run_for(30 * MS)?;
    }
    sim.cluster.join_group(node, 0)
}

/// Node 3 is demoted and deletes its replica, while node 2 is cut off.
fn return_beside_stale_voter(sim: &mut Simulation<'_>, is_fenced: bool) -> Begun {
    sim.cluster.network.partition = Partition::isolating(N2);
    prepare(sim, &[demote(N2), demote(N3)])?;
    let fence = sim.cluster.nodes[N1].instance(0).map(|it| Fence::at(it.membership()));
    forget(sim, N3, fence.filter(|_| is_fenced))?;
    sim.cluster.network.heal_all();
    Ok(None)
}

/// Node 3 deletes its replica without leaving the voters, after a write that node 2 has missed.
fn return_of_voter(sim: &mut Simulation<'_>) -> Begun {
    sim.cluster.network.partition = Partition::isolating(N2);
    write(sim, N1)?;
    forget(sim, N3, None)?;
    sim.cluster.network.heal_all();
    Ok(None)
}

fn return_of_sole_voter(sim: &mut Simulation<'_>) -> Begun {
    prepare(sim, &[add(N2)])?;
    prepare(sim, &[replace(N1, N2)])?;
    forget(sim, N1, None)?;
    change(sim, &[], vec![add(N1)])
}

fn skip(sim: &mut Simulation<'_>) -> Begun {
    let slot = sim.cluster.groups[0].oracle.chosen().next();
    set_poison(&sim.cluster, 0, slot);
    sim.cluster.propose(N1, 0);
    ensure!(restart_until_paused(sim, 0, slot)?, "poison", "no replica pauses");
    let command = sim.cluster.groups[0].history.commands(slot).first();
    let command = command.ok_or_else(|| Violation::new("sweep", format!("slot {slot} has no command")))?.id;
    sim.cluster.groups[0].history.skip(Skip { slot, command });
    Ok(Some(Skipping::new(Skip { slot, command })))
}
