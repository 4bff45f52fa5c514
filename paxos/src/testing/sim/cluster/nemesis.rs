//! Injects faults and ends them.

use std::{format, string::String, vec, vec::Vec};

use super::Cluster;
use crate::testing::sim::{
    coverage::Event as Sometimes,
    event::{Event, Undo},
    faults::{Fault, MS, SECOND},
    history::Request,
    machine::Workload,
    oracle::Violation,
};

pub(super) type Check = Result<(), Violation>;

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

impl<W: Workload> Cluster<'_, W> {
    /// The phases of a run.
    pub(super) fn run_phases(&mut self) -> Check {
        let plan = self.plan.clone();
        self.trace(|| format!("{plan:?}"));
        for node in 0..self.nodes.len() {
            self.create_databases(node);
            self.start(node)?;
        }
        for _ in 0..self.plan.storms {
            self.storm()?;
            self.calm("L1")?;
        }
        self.tamper()?;
        self.converge()
    }

    fn storm(&mut self) -> Check {
        self.trace(|| String::from("-- storm"));
        self.storm.epoch += 1;
        self.network.calm = false;
        let loses_disks = self.plan.faults.has(Fault::LostDisk) && self.random.chance(400);
        self.storm.reconfigures = self.plan.faults.has(Fault::Reconfiguration) && !loses_disks;
        self.clients_begin();
        self.schedule_fault();
        let duration = SECOND / 2 + self.random.exponential(self.plan.storm_mean).min(10 * SECOND);
        self.run_for(duration)
    }

    fn schedule_fault(&mut self) {
        let delay = self.random.exponential(self.plan.fault_gap_mean);
        self.after(delay, Event::Fault);
    }

    pub(super) fn next_fault(&mut self) -> Check {
        if self.network.calm {
            return Ok(());
        }
        self.schedule_fault();
        if self.random.chance(200) {
            let absent = self.random.index(self.nodes.len());
            self.strike(Fault::Absence, absent)?;
        }
        let fault = self.random.pick(STRIKES);
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads_any());
        let victim = match (fault, leader) {
            // These faults target a leader, which is replaced while it still believes that it leads.
            (Fault::Isolation | Fault::LateAnswers | Fault::Gap, Some(leader)) => leader,
            _ => self.victim(),
        };
        self.strike(fault, victim)
    }

    /// Crashes or isolates a group's leader.
    pub(super) fn strike_leader(&mut self, group: usize) -> Check {
        let fault = self.random.pick(&[Fault::Crash, Fault::Crash, Fault::Isolation]);
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        leader.map_or(Ok(()), |leader| self.strike(fault, leader))
    }

    pub(super) fn strike(&mut self, fault: Fault, victim: usize) -> Check {
        let leads = fault == Fault::Absence && self.nodes[victim].leads_any();
        if self.network.calm || leads || !self.plan.faults.has(fault) {
            return Ok(());
        }
        self.trace(|| format!("-- {}", fault.name()));
        // Most isolated leaders reconnect before they have stepped down.
        let mean = if fault == Fault::Isolation && self.random.chance(700) { SECOND / 4 } else { SECOND };
        let least = if fault == Fault::Absence { SECOND / 2 } else { 20 * MS };
        let duration = least + self.random.exponential(mean);
        match fault {
            Fault::Crash => return self.crash_minority(victim),
            Fault::CrashAll => return self.crash_all(),
            Fault::Pause => {
                self.coverage.record_if(self.nodes[victim].leads_any(), Sometimes::LeaderPaused);
                self.nodes[victim].paused = true;
                self.undo_after(duration, Undo::Resume(victim));
            }
            Fault::SlowDisk => {
                self.nodes[victim].slow_disk = true;
                self.undo_after(duration, Undo::FastDisk(victim));
            }
            Fault::FullDisk => {
                self.nodes[victim].full_disk = true;
                self.undo_after(duration, Undo::FreeDisk(victim));
            }
            Fault::Damage => return self.damage(victim),
            Fault::LateAnswers => self.answer_late(victim),
            Fault::Gap => self.leave_gap(victim),
            Fault::Transfer => self.ask_for_transfer(victim),
            Fault::Reconfiguration if self.storm.reconfigures => self.change_membership(),
            Fault::LostDisk if !self.storm.reconfigures => return self.lose_disk(victim),
            Fault::Reconfiguration | Fault::LostDisk => {}
            Fault::Succession => {
                let group = self.random.index(self.groups.len());
                self.isolate_successive_leaders(group, Vec::new());
            }
            Fault::Clog => {
                let other = self.random.index(self.nodes.len());
                let until = self.now + duration;
                self.network.clog(victim, other, until);
            }
            _ => {
                let links = self.links_to_cut(fault, victim);
                self.trace(|| format!("-- cut {links:?} (counted from 0)"));
                for (from, to) in &links {
                    self.network.cut(*from, *to);
                    self.notice(*to, *from);
                }
                self.undo_after(duration, Undo::Heal(links));
            }
        }
        Ok(())
    }

    /// Delays the messages to a leader, then cuts off its own messages. The stale replies arrive at about the
    /// time when its peers start an election.
    fn answer_late(&mut self, leader: usize) {
        let heartbeat = self.plan.config.heartbeat_interval.as_micros() as u64;
        let election = self.plan.config.election_timeout.as_micros() as u64;
        let cut_after = self.random.between(heartbeat, heartbeat * 2);
        let late = cut_after + election * self.random.between(700, 950) / 1_000;
        let links = self.links_from(leader);
        for (_, other) in &links {
            self.network.clog(*other, leader, self.now + late);
        }
        self.undo_after(cut_after, Undo::Cut(links, 2 * election));
    }

    /// Makes the leader propose entries that reach no peer.
    fn leave_gap(&mut self, leader: usize) {
        let links = self.links_from(leader);
        for (from, to) in &links {
            self.network.cut(*from, *to);
        }
        self.propose_at(leader);
        self.undo_after(2 * MS, Undo::BridgeGap(leader));
    }

    /// Lets the leader's next proposals through for about one message delay, then crashes it. Some peers then
    /// hold those entries, but none holds the ones before them.
    fn bridge_gap(&mut self, leader: usize) {
        for (from, to) in self.links_from(leader) {
            self.network.heal(from, to);
        }
        self.propose_at(leader);
        let soon = MS + self.random.exponential(self.plan.delay_mean);
        self.undo_after(soon, Undo::Crash(leader));
    }

    fn links_from(&self, node: usize) -> Vec<(usize, usize)> {
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        others.map(|other| (node, other)).collect()
    }

    /// Proposes a few commands in each group that this node leads.
    fn propose_at(&mut self, leader: usize) {
        for group in 0..self.groups.len() {
            if self.nodes[leader].leads(group) {
                for _ in 0..self.random.between(1, 3) {
                    let command = self.command();
                    self.request(leader, group, Request::Write(command));
                }
            }
        }
    }

    /// Picks a node, with a bias toward leaders.
    fn victim(&mut self) -> usize {
        let leader = self.some_leader();
        let any_node = self.random.index(self.nodes.len());
        if self.random.chance(400) { leader.unwrap_or(any_node) } else { any_node }
    }

    fn links_to_cut(&mut self, fault: Fault, victim: usize) -> Vec<(usize, usize)> {
        let count = self.nodes.len();
        let other = self.random.index(count);
        match fault {
            Fault::Cut => vec![(victim, other), (other, victim)],
            Fault::OneWayCut => vec![(victim, other)],
            Fault::Isolation | Fault::Absence => {
                (0..count).flat_map(|peer| [(victim, peer), (peer, victim)]).collect()
            }
            _ => {
                let sides: Vec<bool> = (0..count).map(|_| self.random.chance(500)).collect();
                (0..count)
                    .flat_map(|from| (0..count).map(move |to| (from, to)))
                    .filter(|(from, to)| sides[*from] != sides[*to])
                    .collect()
            }
        }
    }

    /// Leaves a new leader connected to one other node, makes it propose, and cuts it off from that node too;
    /// then does the same to the next leader. When the remaining nodes reconnect, they hold values of
    /// different ballots for the same slots. `past` lists the earlier leaders, each with its one peer.
    pub(super) fn isolate_successive_leaders(&mut self, group: usize, mut past: Vec<(usize, usize)>) {
        let count = self.nodes.len();
        let leaders = (0..count).filter(|node| self.nodes[*node].leads(group));
        let ballot =
            |node: &usize| self.nodes[*node].instance(group).and_then(|instance| instance.status.leader);
        let leader = leaders.max_by_key(ballot);
        let fresh = leader.filter(|leader| past.iter().all(|(before, _)| before != leader));
        let election = self.plan.config.election_timeout.as_micros() as u64;
        let mut delay = 20 * MS;
        if past.len() == 2 {
            return self.reconnect_after_succession(&past, election);
        } else if let Some(leader) = fresh {
            let spent =
                |node: &usize| *node == leader || past.iter().any(|pair| pair.0 == *node || pair.1 == *node);
            let peers: Vec<usize> = (0..count).filter(|node| !spent(node)).collect();
            if peers.is_empty() {
                return;
            }
            let peer = self.random.pick(&peers);
            self.trace(|| format!("-- n{} reaches n{} only, and only briefly", leader + 1, peer + 1));
            for (from, to) in pair_links(count, (leader, peer)) {
                self.network.cut(from, to);
            }
            let between = vec![(leader, peer), (peer, leader)];
            let soon = 2 * MS + self.random.exponential(20 * MS);
            self.undo_after(soon, Undo::Cut(between, 8 * election));
            for _ in 0..self.random.between(1, 5) {
                let command = self.command();
                self.request(leader, group, Request::Write(command));
            }
            past.push((leader, peer));
            if past.len() == 2 {
                delay = 50 * MS + self.random.exponential(50 * MS);
            }
        }
        let epoch = self.storm.epoch;
        self.after(delay, Event::Succeed { epoch, group, past });
    }

    /// Reconnects all nodes except the earlier leaders, which stay isolated for a while.
    fn reconnect_after_succession(&mut self, past: &[(usize, usize)], election: u64) {
        let count = self.nodes.len();
        for pair in past {
            for (from, to) in pair_links(count, *pair) {
                self.network.heal(from, to);
            }
            let away = self.links_to_cut(Fault::Isolation, pair.0);
            for (from, to) in &away {
                self.network.cut(*from, *to);
            }
            self.undo_after(3 * election, Undo::Heal(away));
        }
    }

    fn undo_after(&mut self, delay: u64, undo: Undo) {
        let epoch = self.storm.epoch;
        self.after(delay, Event::Undo { epoch, undo });
    }

    pub(super) fn undo(&mut self, undo: Undo) -> Check {
        self.trace(|| format!("-- {undo:?}"));
        match undo {
            Undo::Heal(links) => {
                for (from, to) in links {
                    self.network.heal(from, to);
                }
            }
            Undo::Cut(links, duration) => {
                for (from, to) in &links {
                    self.network.cut(*from, *to);
                    self.notice(*to, *from);
                }
                self.undo_after(duration, Undo::Heal(links));
            }
            Undo::Resume(node) => self.resume(node),
            Undo::Restart(node) => {
                self.start(node)?;
                if self.nodes[node].full_disk {
                    self.restart_later(node);
                }
            }
            Undo::FastDisk(node) => self.nodes[node].slow_disk = false,
            Undo::FreeDisk(node) => self.nodes[node].full_disk = false,
            Undo::BridgeGap(leader) => self.bridge_gap(leader),
            Undo::Crash(node) => return self.crash_minority(node),
        }
        Ok(())
    }

    pub(super) fn resume(&mut self, node: usize) {
        if core::mem::take(&mut self.nodes[node].paused)
            && let Some(process) = &mut self.nodes[node].process
        {
            process.round_due = true;
            let incarnation = process.incarnation;
            self.after(1, Event::Round { node, incarnation });
        }
    }

    /// The number of nodes that may be down without losing the quorum, but at least one.
    pub(super) fn minority(&self) -> usize {
        ((self.nodes.len() - 1) / 2).max(1)
    }

    fn crash_minority(&mut self, victim: usize) -> Check {
        let down = self.nodes.iter().filter(|node| node.process.is_none()).count();
        if down < self.minority() { self.crash_for_a_while(victim) } else { Ok(()) }
    }

    pub(super) fn restart_later(&mut self, node: usize) {
        let delay = 10 * MS + self.random.exponential(SECOND / 2);
        self.undo_after(delay, Undo::Restart(node));
    }

    fn crash_all(&mut self) -> Check {
        if self.random.chance(500) {
            return Ok(());
        }
        self.coverage.record(Sometimes::AllCrashed);
        for node in 0..self.nodes.len() {
            self.crash_for_a_while(node)?;
        }
        Ok(())
    }
}

/// All links between these two nodes and the others.
fn pair_links(count: usize, (one, other): (usize, usize)) -> Vec<(usize, usize)> {
    let others = (0..count).filter(|node| *node != one && *node != other);
    others.flat_map(|node| [(one, node), (node, one), (other, node), (node, other)]).collect()
}
