//! Injects faults and ends them.

mod disks;
mod tolerance;

use std::{format, vec, vec::Vec};

pub(super) use self::tolerance::can_lose_disk;
use super::{
    cluster::{Cluster, Exposure, Node, World},
    coverage::Event,
    faults::{Fault, MS, SECOND},
    history::Request,
    operator::{Operator, changes, transfers},
    oracle::Check,
    timers::Timers,
};

/// The faults that are injected as discrete events, each listed more or less often to weight its probability.
/// The other faults act continuously.
const STRIKES: &[Fault] = &[
    Fault::Clog,
    Fault::Partition,
    Fault::Cut,
    Fault::OneWayCut,
    Fault::Isolation,
    Fault::Isolation,
    Fault::Isolation,
    Fault::Isolation,
    Fault::Crash,
    Fault::Crash,
    Fault::Crash,
    Fault::CrashAll,
    Fault::Pause,
    Fault::Pause,
    Fault::SlowDisk,
    Fault::FullDisk,
    Fault::Damage,
    Fault::Succession,
    Fault::Succession,
    Fault::Gap,
    Fault::Gap,
    Fault::LateAnswers,
    Fault::LateAnswers,
    Fault::LateAnswers,
    Fault::LateAnswers,
    Fault::Transfer,
    Fault::Transfer,
    Fault::Transfer,
    Fault::Reconfiguration,
    Fault::Reconfiguration,
    Fault::Reconfiguration,
    Fault::Reconfiguration,
    Fault::Reconfiguration,
    Fault::LostDisk,
    Fault::LostDisk,
    Fault::LostDisk,
];

/// Directed links, each from one node to another.
type Links = Vec<(usize, usize)>;

/// A fault, its next step or its end.
#[derive(Debug)]
enum Step {
    /// The next fault of the regular schedule.
    Next,
    Strike(Fault, usize),
    /// Crashes or isolates this group's leader.
    StrikeLeader(usize),
    /// Cuts a follower off for a second, during which it misses a `Burst`.
    Absent(usize),
    /// Proposes enough commands in every group for a snapshot.
    Burst,
    /// The next step of [`Fault::Succession`]. `past` lists the earlier leaders, each with its one peer.
    Succeed {
        group: usize,
        past: Links,
    },
    /// Cuts these links for this many microseconds.
    Cut(Links, u64),
    Heal(Links),
    /// Reconnects the leader during [`Fault::Gap`].
    BridgeGap(usize),
    Crash(usize),
    Restart(usize),
    Resume(usize),
    FastDisk(usize),
    FreeDisk(usize),
}

#[derive(Default)]
pub(super) struct Nemesis {
    /// Empty in a calm period.
    steps: Timers<Step>,
}

impl Nemesis {
    pub(super) fn begin_storm(&mut self, world: &mut World<'_>) {
        world.is_calm = false;
        self.steps.push(world.after_about(world.plan.fault_gap_mean), Step::Next);
    }

    /// Ends all faults, and starts all nodes.
    pub(super) fn end_storm(&mut self, cluster: &mut Cluster<'_>) -> Check {
        self.steps = Timers::default();
        cluster.world.is_calm = true;
        cluster.network.heal_all();
        for node in 0..cluster.nodes.len() {
            let hardware = &mut cluster.nodes[node].hardware;
            hardware.is_disk_slow = false;
            hardware.is_disk_full = false;
            hardware.disk_hangs_until = 0;
            if cluster.nodes[node].needs_restart() {
                cluster.crash(node)?;
            }
            cluster.resume(node);
            cluster.start(node)?;
        }
        Ok(())
    }

    /// Sometimes strikes at a delicate moment, outside the regular schedule.
    pub(super) fn exploit(&mut self, cluster: &mut Cluster<'_>, exposure: Exposure) {
        if let Exposure::SnapshotTransfer { group, receiver, .. } = exposure
            && cluster.world.has(Fault::SlowInstall)
            && cluster.world.random.chance(500)
        {
            cluster.request_within(SECOND, receiver, group, Request::StaleRead);
        }
        let world = &mut cluster.world;
        let mut crash_during = |world: &mut World<'_>, node: usize, duration: u64, permille| {
            if cluster.nodes[node].hardware.has_databases() && world.goes_wrong(permille) {
                self.steps.push(world.within(duration / 2), Step::Strike(Fault::Crash, node));
            }
        };
        match exposure {
            Exposure::Burst { group } if world.goes_wrong(600) => {
                self.steps.push(world.after_about(20 * MS), Step::StrikeLeader(group));
            }
            Exposure::LeadershipTransfer { group } if world.goes_wrong(200) => {
                self.steps.push(world.after_about(5 * MS), Step::StrikeLeader(group));
            }
            Exposure::SnapshotTransfer { group, sender, receiver } if world.goes_wrong(100) => {
                let victim = world.random.pick(&[Some(sender), Some(sender), Some(receiver), None]);
                let step = victim.map_or(Step::StrikeLeader(group), |node| Step::Strike(Fault::Crash, node));
                self.steps.push(world.within(2 * MS), step);
            }
            Exposure::LeaseRead { node } => self.steps.push(world.now, Step::Strike(Fault::Isolation, node)),
            Exposure::Checkpoint { node, duration } => crash_during(world, node, duration, 200),
            Exposure::Restore { node, duration } if !world.is_calm => {
                crash_during(world, node, duration, 600);
                if duration < 4 * SECOND && world.goes_wrong(400) {
                    // The received snapshot is durable, but the log has yet to record it.
                    self.steps.push(world.now, Step::Strike(Fault::Crash, node));
                }
                if duration >= 4 * SECOND && world.has(Fault::Absence) {
                    // The node falls behind again, so another snapshot may arrive during this installation.
                    self.steps.push(world.now + 1, Step::Absent(node));
                }
            }
            _ => {}
        }
    }

    pub(super) const fn due(&self) -> u64 {
        self.steps.due()
    }

    pub(super) fn step(&mut self, cluster: &mut Cluster<'_>, operator: &Operator) -> Check {
        let Some(step) = self.steps.pop() else { return Ok(()) };
        cluster.world.trace(|| format!("-- {step:?}"));
        match step {
            Step::Next => return self.next_fault(cluster, operator),
            Step::Strike(fault, victim) => return self.strike(cluster, operator, fault, victim),
            Step::StrikeLeader(group) => {
                let fault = cluster.world.random.pick(&[Fault::Crash, Fault::Crash, Fault::Isolation]);
                if let Some(leader) = cluster.leader(group) {
                    return self.strike(cluster, operator, fault, leader);
                }
            }
            Step::Absent(node) if cluster.nodes[node].leads_any() => {}
            Step::Absent(node) => {
                let links = links_to_cut(cluster, Fault::Absence, node);
                self.cut(cluster, links, SECOND);
                self.steps.push(cluster.world.now + SECOND / 2, Step::Burst);
            }
            Step::Burst => {
                for group in 0..cluster.groups.len() {
                    if let Some(leader) = cluster.leader(group) {
                        (0..40).for_each(|_| _ = cluster.propose(leader, group));
                    }
                }
            }
            Step::Succeed { group, past } => self.isolate_successive_leaders(cluster, group, past),
            Step::Cut(links, duration) => self.cut(cluster, links, duration),
            Step::Heal(links) => links.into_iter().for_each(|(from, to)| cluster.network.heal(from, to)),
            Step::BridgeGap(leader) => self.bridge_gap(cluster, leader),
            Step::Crash(node) => return self.crash_minority(cluster, node),
            Step::Restart(node) => {
                cluster.start(node)?;
                if cluster.nodes[node].hardware.is_disk_full {
                    self.restart_later(&mut cluster.world, node);
                }
            }
            Step::Resume(node) => cluster.resume(node),
            Step::FastDisk(node) => cluster.nodes[node].hardware.is_disk_slow = false,
            Step::FreeDisk(node) => cluster.nodes[node].hardware.is_disk_full = false,
        }
        Ok(())
    }

    fn next_fault(&mut self, cluster: &mut Cluster<'_>, operator: &Operator) -> Check {
        self.steps.push(cluster.world.after_about(cluster.world.plan.fault_gap_mean), Step::Next);
        if cluster.world.random.chance(200) {
            let absent = cluster.any_node();
            self.strike(cluster, operator, Fault::Absence, absent)?;
        }
        let group = cluster.any_group();
        let any_node = cluster.any_node();
        let tests_lease = cluster.world.plan.config.lease.is_some() && cluster.world.random.chance(100);
        let fault = if tests_lease { Fault::LateAnswers } else { cluster.world.random.pick(STRIKES) };
        let leader = match fault {
            // These faults target a leader, which is replaced while it still believes that it leads.
            Fault::Isolation | Fault::LateAnswers | Fault::Gap => {
                cluster.nodes.iter().position(Node::leads_any)
            }
            _ => cluster.leader(group).filter(|_| cluster.world.random.chance(400)),
        };
        self.strike(cluster, operator, fault, leader.unwrap_or(any_node))
    }

    fn strike(
        &mut self,
        cluster: &mut Cluster<'_>,
        operator: &Operator,
        fault: Fault,
        victim: usize,
    ) -> Check {
        let world = &mut cluster.world;
        let node = &mut cluster.nodes[victim];
        if !world.has(fault) || (fault == Fault::Absence && node.leads_any()) {
            return Ok(());
        }
        world.trace(|| format!("-- {} at n{}", fault.name(), victim + 1));
        // Most isolated leaders reconnect before they have stepped down.
        let mean = if fault == Fault::Isolation && world.random.chance(700) { SECOND / 4 } else { SECOND };
        let least = if fault == Fault::Absence { SECOND / 2 } else { 20 * MS };
        let duration = least + world.random.exponential(mean);
        let end = world.now + duration;
        match fault {
            Fault::Crash => return self.crash_minority(cluster, victim),
            Fault::CrashAll => return self.crash_all(cluster),
            Fault::Pause => {
                world.coverage.record_if(node.leads_any(), Event::LeaderPaused);
                if let Some(process) = &mut node.process {
                    process.pause();
                    self.steps.push(end, Step::Resume(victim));
                }
            }
            Fault::SlowDisk => {
                node.hardware.is_disk_slow = true;
                self.steps.push(end, Step::FastDisk(victim));
            }
            Fault::FullDisk => {
                node.hardware.is_disk_full = true;
                self.steps.push(end, Step::FreeDisk(victim));
            }
            Fault::Damage => return self.damage(cluster, victim),
            Fault::LateAnswers => self.answer_late(cluster, victim),
            Fault::Gap => self.leave_gap(cluster, victim),
            Fault::Transfer => transfers::request_any(cluster, victim),
            Fault::Reconfiguration if operator.reconfigures => changes::request_any(cluster),
            Fault::LostDisk if !operator.reconfigures || world.exceeds_tolerance() => {
                return self.lose_disk(cluster, victim);
            }
            Fault::Reconfiguration | Fault::LostDisk => {}
            Fault::Succession => {
                let group = cluster.any_group();
                self.isolate_successive_leaders(cluster, group, Vec::new());
            }
            Fault::Clog => {
                let other = cluster.any_node();
                match cluster.world.random.pick(&[0, 0, 2_000, 10_000]) {
                    0 => cluster.network.clog(victim, other, end),
                    bytes_per_second => cluster.network.limit(victim, other, bytes_per_second, end),
                }
            }
            _ => {
                let links = links_to_cut(cluster, fault, victim);
                self.cut(cluster, links, duration);
            }
        }
        Ok(())
    }

    fn cut(&mut self, cluster: &mut Cluster<'_>, links: Links, duration: u64) {
        cluster.world.trace(|| format!("-- cut {links:?} (counted from 0)"));
        for &(from, to) in &links {
            cluster.network.cut(from, to);
            cluster.hang_up(from, to);
        }
        self.steps.push(cluster.world.now + duration, Step::Heal(links));
    }

    /// Delays the messages to a leader, then cuts off its own messages. The stale replies arrive at about the
    /// time when its peers start an election.
    fn answer_late(&mut self, cluster: &mut Cluster<'_>, leader: usize) {
        let links = links_from(cluster, leader);
        let world = &mut cluster.world;
        let heartbeat = world.plan.heartbeat();
        let election = world.plan.election();
        let cut_at = world.now + world.random.between(heartbeat, heartbeat * 2);
        let late = cut_at + election * world.random.between(700, 950) / 1_000;
        for (_, other) in &links {
            cluster.network.clog(*other, leader, late);
        }
        self.steps.push(cut_at, Step::Cut(links, 2 * election));
    }

    /// Makes the leader propose entries that reach no peer.
    fn leave_gap(&mut self, cluster: &mut Cluster<'_>, leader: usize) {
        for (from, to) in links_from(cluster, leader) {
            cluster.network.cut(from, to);
        }
        propose_at(cluster, leader);
        self.steps.push(cluster.world.now + 2 * MS, Step::BridgeGap(leader));
    }

    /// Lets the leader's next proposals through for about one message delay, then crashes it. Some peers then
    /// hold those entries, but none holds the ones before them.
    fn bridge_gap(&mut self, cluster: &mut Cluster<'_>, leader: usize) {
        for (from, to) in links_from(cluster, leader) {
            cluster.network.heal(from, to);
        }
        propose_at(cluster, leader);
        self.steps.push(MS + cluster.world.after_about(cluster.world.plan.delay_mean), Step::Crash(leader));
    }

    /// Leaves a new leader connected to one other node, makes it propose, and cuts it off from that node too;
    /// then does the same to the next leader. When the remaining nodes reconnect, they hold values of
    /// different ballots for the same slots.
    fn isolate_successive_leaders(&mut self, cluster: &mut Cluster<'_>, group: usize, mut past: Links) {
        if past.len() == 2 {
            return self.reconnect_after_succession(cluster, &past);
        }
        let count = cluster.nodes.len();
        let leaders = (0..count).filter(|node| cluster.nodes[*node].leads(group));
        let leader =
            leaders.max_by_key(|node| cluster.nodes[*node].status(group).and_then(|status| status.leader));
        let mut next = cluster.world.now + 20 * MS;
        if let Some(leader) = leader.filter(|leader| past.iter().all(|(before, _)| before != leader)) {
            let is_spent =
                |node: usize| node == leader || past.iter().any(|pair| pair.0 == node || pair.1 == node);
            let peers: Vec<usize> = (0..count).filter(|node| !is_spent(*node)).collect();
            if peers.is_empty() {
                return;
            }
            let world = &mut cluster.world;
            let peer = world.random.pick(&peers);
            world.trace(|| format!("-- n{} reaches n{} only, and only briefly", leader + 1, peer + 1));
            for (from, to) in pair_links(count, (leader, peer)) {
                cluster.network.cut(from, to);
            }
            let between = Step::Cut(vec![(leader, peer), (peer, leader)], 8 * world.plan.election());
            self.steps.push(2 * MS + world.after_about(20 * MS), between);
            past.push((leader, peer));
            if past.len() == 2 {
                next = 50 * MS + world.after_about(50 * MS);
            }
            for _ in 0..world.random.between(1, 5) {
                cluster.propose(leader, group);
            }
        }
        self.steps.push(next, Step::Succeed { group, past });
    }

    /// Reconnects all nodes except the earlier leaders, which stay isolated for a while.
    fn reconnect_after_succession(&mut self, cluster: &mut Cluster<'_>, past: &[(usize, usize)]) {
        for pair in past {
            for (from, to) in pair_links(cluster.nodes.len(), *pair) {
                cluster.network.heal(from, to);
            }
            let away = links_to_cut(cluster, Fault::Isolation, pair.0);
            for (from, to) in &away {
                cluster.network.cut(*from, *to);
            }
            self.steps.push(cluster.world.now + 3 * cluster.world.plan.election(), Step::Heal(away));
        }
    }

    /// Crashes a node unless that would leave no quorum running. One node may always be down.
    fn crash_minority(&mut self, cluster: &mut Cluster<'_>, victim: usize) -> Check {
        let down = cluster.nodes.iter().filter(|node| !node.is_running()).count();
        if down < ((cluster.nodes.len() - 1) / 2).max(1) || cluster.world.exceeds_tolerance() {
            self.crash_for_a_while(cluster, victim)
        } else {
            Ok(())
        }
    }

    fn crash_all(&mut self, cluster: &mut Cluster<'_>) -> Check {
        if cluster.world.random.chance(500) {
            return Ok(());
        }
        cluster.world.coverage.record(Event::AllCrashed);
        (0..cluster.nodes.len()).try_for_each(|node| self.crash_for_a_while(cluster, node))
    }

    pub(super) fn crash_for_a_while(&mut self, cluster: &mut Cluster<'_>, node: usize) -> Check {
        cluster.world.coverage.record_if(cluster.nodes[node].leads_any(), Event::LeaderCrashed);
        cluster.crash(node)?;
        disks::damage_databases(cluster, node);
        self.restart_later(&mut cluster.world, node);
        Ok(())
    }

    fn restart_later(&mut self, world: &mut World<'_>, node: usize) {
        self.steps.push(10 * MS + world.after_about(SECOND / 2), Step::Restart(node));
    }

    fn damage(&mut self, cluster: &mut Cluster<'_>, victim: usize) -> Check {
        if cluster.nodes.len() < 3 || cluster.nodes[victim].hardware.store.is_some() {
            return Ok(());
        }
        if cluster.nodes[victim].is_running() && cluster.world.random.chance(500) {
            self.crash_for_a_while(cluster, victim)?;
        }
        if cluster.world.random.chance(400) {
            disks::lose_snapshots(cluster, victim);
        }
        disks::damage_log(cluster, victim);
        Ok(())
    }

    fn lose_disk(&mut self, cluster: &mut Cluster<'_>, victim: usize) -> Check {
        if cluster.world.has(Fault::Damage) && cluster.nodes.len() > 3 && cluster.world.random.chance(700) {
            let other = cluster.any_node();
            self.damage(cluster, other)?;
        }
        if disks::lose_disk(cluster, victim)? {
            self.restart_later(&mut cluster.world, victim);
        }
        Ok(())
    }
}

/// Proposes a few commands in each group that this node leads.
fn propose_at(cluster: &mut Cluster<'_>, leader: usize) {
    for group in 0..cluster.groups.len() {
        if cluster.nodes[leader].leads(group) {
            for _ in 0..cluster.world.random.between(1, 3) {
                cluster.propose(leader, group);
            }
        }
    }
}

fn links_from(cluster: &Cluster<'_>, node: usize) -> Links {
    (0..cluster.nodes.len()).filter(|other| *other != node).map(|other| (node, other)).collect()
}

fn links_to_cut(cluster: &mut Cluster<'_>, fault: Fault, victim: usize) -> Links {
    let count = cluster.nodes.len();
    let other = cluster.any_node();
    match fault {
        Fault::Cut => vec![(victim, other), (other, victim)],
        Fault::OneWayCut => vec![(victim, other)],
        Fault::Isolation | Fault::Absence => {
            (0..count).flat_map(|peer| [(victim, peer), (peer, victim)]).collect()
        }
        _ => {
            let sides: Vec<bool> = (0..count).map(|_| cluster.world.random.chance(500)).collect();
            (0..count)
                .flat_map(|from| (0..count).map(move |to| (from, to)))
                .filter(|(from, to)| sides[*from] != sides[*to])
                .collect()
        }
    }
}

/// All links between these two nodes and the others.
fn pair_links(count: usize, (one, other): (usize, usize)) -> Links {
    let others = (0..count).filter(|node| *node != one && *node != other);
    others.flat_map(|node| [(one, node), (node, one), (other, node), (node, other)]).collect()
}
