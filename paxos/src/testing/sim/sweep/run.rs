//! Runs one schedule.

use core::hash::{Hash, Hasher};
use std::{
    format,
    hash::DefaultHasher,
    panic::{AssertUnwindSafe, catch_unwind},
    vec::Vec,
};

use super::{
    held::Held,
    operations::set_up,
    schedule::{Fault, Schedule},
    skipping::Skipping,
};
use crate::{
    testing::sim::{
        Random,
        cluster::{Arrival, Cluster, Partition, World},
        erased::AnyWorkload,
        history::Request,
        oracle::{Check, Violation, ensure},
        phases::liveness::{serves, serves_if_majority},
        simulation::Simulation,
    },
    types::Ballot,
};

/// How many election timeouts a run continues after a fault: enough for an election and its consequences.
const ELECTIONS_PER_FAULT: u64 = 3;

const ALL_RETURN: &str = "-- no healthy majority is left, so all nodes return";

/// A fault by which a schedule can be extended.
pub(super) struct Branch {
    pub(super) message: usize,
    pub(super) fault: Fault,
    /// A hash of the fault and of the situation in which it occurs.
    pub(super) situation: u64,
}

/// Returns the faults that can follow the last one, unless the schedule has a victim.
pub(super) fn run(
    schedule: &Schedule,
    seed: u64,
    workload: &dyn AnyWorkload,
    trace: Option<fn(&str)>,
) -> Result<Vec<Branch>, Violation> {
    let attempt = catch_unwind(AssertUnwindSafe(|| {
        let mut sim = Simulation::of(World::new(workload, schedule.case.plan(), Random::new(seed), trace));
        set_up(&mut sim)?;
        let operator = (schedule.case.operation.begin)(&mut sim, schedule.case.subject)?;
        let mut run = Run { sim, operator, held: None, messages: 0, ballot: None };
        run.inject(&schedule.faults)?;
        let branches = match schedule.victim {
            Some(victim) => run.kill(victim).map(|()| Vec::new())?,
            None => run.branches()?,
        };
        run.recover().map(|()| branches)
    }));
    attempt.unwrap_or_else(|panic| Err(Violation::of_panic(&*panic)))
}

struct Run<'w> {
    sim: Simulation<'w>,
    operator: Option<Skipping>,
    held: Option<Held>,
    /// The number of the message that is about to arrive.
    messages: usize,
    /// The highest ballot that has led.
    ballot: Option<Ballot>,
}

impl Run<'_> {
    fn horizon(&self) -> u64 {
        self.sim.cluster.world.now + ELECTIONS_PER_FAULT * self.sim.cluster.world.plan.election()
    }

    /// Delivers the message, and lets the clients and the operator react.
    fn deliver(&mut self) -> Check {
        self.sim.cluster.world.trace(|| format!("-- message {}", self.messages));
        self.messages += 1;
        self.sim.deliver()?;
        let cluster = &mut self.sim.cluster;
        if let Some(held) = &mut self.held {
            held.poll(cluster);
        }
        let ballot = cluster.nodes.iter().filter_map(|node| node.status(0)?.leader).max();
        if ballot > self.ballot {
            // Rival leaders get different commands to disagree on.
            self.ballot = ballot;
            for node in 0..cluster.nodes.len() {
                if cluster.nodes[node].leads(0) {
                    cluster.propose(node, 0);
                }
            }
            read(cluster);
        }
        self.operator.as_mut().map_or(Ok(()), |operator| operator.act(cluster))
    }

    /// Runs until the message that the last fault precedes.
    fn inject(&mut self, faults: &[(usize, Fault)]) -> Check {
        for &(message, fault) in faults {
            let end = self.horizon();
            while self.sim.run_to_arrival(end)?.is_some() && self.messages < message {
                self.deliver()?;
            }
            ensure!(self.messages == message, "sweep", "the run has no message {message}");
            let cluster = &mut self.sim.cluster;
            cluster.world.trace(|| format!("-- {fault}"));
            match fault {
                Fault::Hold => self.held = Held::take(cluster),
                Fault::Split(partition) => cluster.network.partition = partition,
                Fault::Restart(node) => cluster.crash(node).and_then(|()| cluster.start(node))?,
            }
            read(cluster);
        }
        Ok(())
    }

    fn branches(&mut self) -> Result<Vec<Branch>, Violation> {
        let end = self.horizon();
        let mut branches = Vec::new();
        while let Some(arrival) = self.sim.run_to_arrival(end)? {
            let mut situation = situation(&self.sim.cluster, self.operator.as_ref(), arrival);
            self.held.as_ref().map(|held| held.arrival).hash(&mut situation);
            let hold = self.held.is_none().then_some(Fault::Hold);
            branches.extend(faults_at(&self.sim.cluster, arrival).chain(hold).map(|fault| {
                let mut hasher = situation.clone();
                (fault, depends_on_message(fault, arrival).then_some(arrival)).hash(&mut hasher);
                Branch { message: self.messages, fault, situation: hasher.finish() }
            }));
            self.deliver()?;
        }
        Ok(branches)
    }

    /// Kills `victim` after its next message has arrived. A partition or a held message lasts until the horizon.
    fn kill(&mut self, victim: usize) -> Check {
        let end = self.horizon();
        let partition = self.sim.cluster.network.partition;
        while (self.sim.cluster.nodes[victim].is_running()
            || partition != Partition::default()
            || self.held.is_some())
            && let Some(Arrival { from, to, .. }) = self.sim.run_to_arrival(end)?
        {
            self.deliver()?;
            if from == victim && !partition.separates(from, to) {
                self.sim.cluster.crash(victim)?;
            }
        }
        self.sim.cluster.crash(victim)
    }

    /// Heals the network, and checks that the group serves: without the dead nodes if it can spare them.
    fn recover(&mut self) -> Check {
        let Self { sim, operator, .. } = self;
        sim.cluster.world.trace(|| "-- the network heals".into());
        sim.cluster.network.heal_all();
        sim.cluster.network.repeat_held(sim.cluster.world.now);
        if let Some(operator) = operator {
            operator.finish(sim)?;
        }
        let all: Vec<usize> = (0..sim.cluster.nodes.len()).collect();
        let healthy: Vec<usize> =
            all.iter().copied().filter(|node| sim.cluster.nodes[*node].is_running()).collect();
        if !serves_if_majority(sim, 0, &healthy)? {
            sim.cluster.world.trace(|| ALL_RETURN.into());
            all.iter().try_for_each(|node| sim.cluster.start(*node))?;
            serves(sim, 0, &all, |_| true)?;
        }
        Ok(())
    }
}

/// Reads at the first leader, which may be stale by now, and at one of its peers.
fn read(cluster: &mut Cluster<'_>) {
    for node in [0, 1 + usize::from(cluster.world.plan.is_witness(1))] {
        cluster.request(node, 0, Request::Read);
    }
}

/// The partitions that change whether the message arrives, and the restarts of its sender and its receiver.
fn faults_at(cluster: &Cluster<'_>, Arrival { from, to, .. }: Arrival) -> impl Iterator<Item = Fault> {
    let is_lost = cluster.network.partition.separates(from, to);
    let partitions = (0..1 << cluster.nodes.len()).step_by(2).map(Partition);
    let splits = partitions.filter(move |it| it.separates(from, to) != is_lost).map(Fault::Split);
    let restarts =
        [from, to].into_iter().filter(|node| cluster.nodes[*node].is_running()).map(Fault::Restart);
    splits.chain(restarts)
}

/// Whether a fault is tried at each such message of a situation, instead of only at the first. A partition that ends
/// between the copies of a `prepare` leaves the voters with different ballots.
fn depends_on_message(fault: Fault, arrival: Arrival) -> bool {
    match fault {
        Fault::Hold => true,
        Fault::Split(partition) => partition == Partition::default() && arrival.name == "prepare",
        Fault::Restart(_) => false,
    }
}

fn situation(cluster: &Cluster<'_>, operator: Option<&Skipping>, arrival: Arrival) -> DefaultHasher {
    let mut hasher = DefaultHasher::new();
    cluster.network.partition.hash(&mut hasher);
    // The agreement to skip does not show in a replica's status.
    operator
        .map(|operator| (operator.progress(cluster), Some(arrival).filter(|it| it.name == "skip")))
        .hash(&mut hasher);
    for node in &cluster.nodes {
        let disk = node.durable(0);
        (disk.hard, disk.trimmed, disk.entries.len(), disk.damaged.len()).hash(&mut hasher);
        if let Some(it) = node.status(0) {
            (it.phase as u8, it.standing as u8, it.leader, it.promised, it.draining).hash(&mut hasher);
            (it.chosen, it.known, it.last, it.snapshot, it.fetch.as_ref().map(|fetch| fetch.done_bytes))
                .hash(&mut hasher);
        }
    }
    hasher
}

#[cfg(test)]
mod tests {
    use core::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::testing::sim::{Checking, OnDisk};

    #[test]
    fn a_group_whose_witness_has_outrun_a_rebuild_serves_once_the_other_node_returns() {
        static HAS_RETURNED: AtomicBool = AtomicBool::new(false);
        let schedule = "return-of-voter-1of3+leases+witness3,80:restart2,168:split2,kill2".parse().unwrap();
        let trace = |line: &str| _ = HAS_RETURNED.fetch_or(line.ends_with(ALL_RETURN), Relaxed);
        run(&schedule, 1, &OnDisk(Checking), Some(trace)).unwrap();
        assert!(
            HAS_RETURNED.load(Relaxed),
            "node 2 must be cut off just after node 1 has fetched its snapshot"
        );
    }
}
