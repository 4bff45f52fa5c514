//! The operations that are swept. Each prepares a cluster that node 1 leads, and begins. A write accompanies it.

use std::{format, string::String, vec, vec::Vec};

use super::skipping::Skipping;
use crate::{
    host::Request,
    recovery::{fence::Fence, poison::Skip},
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
    /// The numbers of initial voters with which it is swept.
    pub(super) voters: &'static [usize],
    pub(super) spares: usize,
    /// The roles of the nodes to which it can be applied.
    pub(super) roles: &'static [Role],
    pub(super) begin: Begin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    Witness,
}

const ANY: &[Role] = &[Role::Leader, Role::Follower, Role::Witness];
const WITH_DATA: &[Role] = &[Role::Leader, Role::Follower];
const PEER: &[Role] = &[Role::Follower, Role::Witness];
const LEADER: &[Role] = &[Role::Leader];
const FOLLOWER: &[Role] = &[Role::Follower];

type Begin = fn(&mut Simulation<'_>, usize) -> Begun;
/// Only a skip needs an operator after it has begun.
type Begun = Result<Option<Skipping>, Violation>;

const fn operation(name: &'static str, roles: &'static [Role], begin: Begin) -> Operation {
    Operation { name, voters: &[3, 5], spares: 0, roles, begin }
}

impl Operation {
    const fn among(self, voters: &'static [usize], spares: usize) -> Self {
        Self { voters, spares, ..self }
    }
}

const N1: usize = 0;
const N2: usize = 1;
const N3: usize = 2;

pub(super) const OPERATIONS: &[Operation] = &[
    operation("write", WITH_DATA, |sim, node| {
        sim.cluster.propose(node, 0);
        Ok(None)
    }),
    operation("failover", PEER, |sim, node| failover(sim, node, other_peer(node))),
    operation("transfer", FOLLOWER, |sim, node| {
        sim.cluster.administer(N1, 0, Request::Transfer { to: Some(id(node)) });
        Ok(None)
    }),
    operation("priority", FOLLOWER, |sim, node| {
        change(sim, &[], vec![Change::SetPriority { node: id(node), priority: 1 }])
    }),
    operation("add", PEER, |sim, node| change(sim, &[remove(node)], vec![add(node)])),
    operation("promote", PEER, |sim, node| change(sim, &[demote(node)], vec![promote(node)])),
    operation("grow", LEADER, |sim, _| {
        let spares = sim.cluster.world.plan.nodes..sim.cluster.nodes.len();
        change(sim, &spares.clone().map(add).collect::<Vec<_>>(), spares.map(promote).collect())
    })
    .among(&[1, 3], 2),
    operation("shrink", WITH_DATA, |sim, node| {
        change(sim, &[], (0..sim.cluster.nodes.len()).filter(|other| *other != node).map(remove).collect())
    }),
    operation("demote", ANY, |sim, node| change(sim, &[], vec![demote(node)])),
    operation("remove", ANY, |sim, node| change(sim, &[], vec![remove(node)])),
    operation("replace", ANY, |sim, node| {
        let spare = sim.cluster.world.plan.nodes;
        change(sim, &[add(spare)], vec![replace(node, spare)])
    })
    .among(&[3, 5], 1),
    operation("force-disjoint", LEADER, |sim, _| {
        request(&mut sim.cluster, vec![add(N3), promote(N3), remove(N1), remove(N2)], true);
        Ok(None)
    })
    .among(&[2], 1),
    operation("move", ANY, |sim, node| change(sim, &[], vec![relocate(node)])).among(&[2, 3, 5], 0),
    operation("readmit", ANY, readmit),
    operation("repair-chosen", ANY, |sim, node| repair(sim, node, |chosen, _| chosen)),
    operation("repair-vote", ANY, |sim, node| repair(sim, node, |_, last| last)),
    operation("snapshot", PEER, snapshot),
    operation("return", PEER, |sim, node| return_beside_stale_voter(sim, node, false)),
    operation("return-at-fence", PEER, |sim, node| return_beside_stale_voter(sim, node, true)),
    operation("return-of-voter", ANY, return_of_voter),
    operation("return-of-sole-voter", LEADER, |sim, _| return_of_sole_voter(sim)).among(&[1], 1),
    operation("skip", LEADER, |sim, _| skip(sim)),
];

/// A voter that is neither the leader nor `node`.
const fn other_peer(node: usize) -> usize {
    if node == N2 { N3 } else { N2 }
}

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
    let leader = cluster.leader(0).unwrap_or(N1);
    let version = cluster.membership(0).version;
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

fn readmit(sim: &mut Simulation<'_>, node: usize) -> Begun {
    write(sim, N1)?;
    let cluster = &mut sim.cluster;
    cluster.crash(node)?;
    cluster.nodes[node].hardware.replace_disk();
    cluster.start(node).map(|()| None)
}

/// Damages one record of the node. `select` gets its stored commit index and its last slot.
fn repair(sim: &mut Simulation<'_>, node: usize, select: fn(Slot, Slot) -> Slot) -> Begun {
    write(sim, if sim.cluster.world.plan.is_witness(node) { N1 } else { node })?;
    let cluster = &mut sim.cluster;
    cluster.crash(node)?;
    let slot = select(cluster.nodes[node].durable(0).hard.chosen, cluster.groups[0].oracle.chosen());
    cluster.nodes[node].hardware.disk.damage(group_id(0), slot);
    ensure!(cluster.has_damage(0), "sweep", "the node has no record of slot {slot}");
    cluster.start(node).map(|()| None)
}

/// The node returns after its peers have taken snapshots.
fn snapshot(sim: &mut Simulation<'_>, node: usize) -> Begun {
    sim.cluster.crash(node)?;
    sim.cluster.network.partition = Partition::isolating(node);
    write(sim, N1)?;
    wait(sim, "a heartbeat", is_settled)?;
    for node in sim.cluster.data_members(0) {
        sim.cluster.administer(node, 0, Request::SaveSnapshot);
    }
    wait(sim, "a trim", |cluster| cluster.nodes[N1].status(0).is_some_and(|it| it.trimmed == it.chosen))?;
    sim.cluster.network.heal_all();
    sim.cluster.start(node).map(|()| None)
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

/// The node is demoted and deletes its replica, while another one is cut off.
fn return_beside_stale_voter(sim: &mut Simulation<'_>, node: usize, is_fenced: bool) -> Begun {
    sim.cluster.network.partition = Partition::isolating(other_peer(node));
    prepare(sim, &[demote(other_peer(node)), demote(node)])?;
    let fence = sim.cluster.nodes[N1].instance(0).map(|it| Fence::at(it.membership()));
    forget(sim, node, fence.filter(|_| is_fenced))?;
    sim.cluster.network.heal_all();
    Ok(None)
}

/// The node deletes its replica without leaving the voters, after a write that another one has missed.
fn return_of_voter(sim: &mut Simulation<'_>, node: usize) -> Begun {
    sim.cluster.network.partition = Partition::isolating(other_peer(node));
    write(sim, N1)?;
    forget(sim, node, None)?;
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
