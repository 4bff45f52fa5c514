//! Silent disk corruption: an entry is altered without breaking its checksum, or a whole disk is rolled back.
//!
//! This is injected at the end of a run, with no other fault active. The affected node, and no other, must be
//! quarantined or halt. The rest of the group must keep working, and the node must rejoin with an empty disk.

use std::{format, vec::Vec};

use super::{Cluster, node::group_id};
use crate::{
    core::Alarm,
    testing::sim::{
        coverage::{Event as Sometimes, MachineEvent},
        disk::DiskState,
        faults::{Fault, MS},
        files::Files,
        history::{Outcome, Request},
        machine::Workload,
        oracle::{Violation, ensure},
    },
    types::{EntryKind, Quarantine, Slot},
};

/// The time limit for each step of the recovery, in tenths of a second.
const TIMEOUT_STEPS: u64 = 200;

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// Injects the fault into a random member of a random group, if the group can survive it.
    pub(super) fn tamper(&mut self) -> Check {
        let group = self.random.index(self.groups.len());
        let victims: Vec<usize> =
            (0..self.nodes.len()).filter(|node| self.may_be_altered(*node, group)).collect();
        if victims.is_empty() || !self.plan.faults.has(Fault::Alteration) {
            return Ok(());
        }
        let victim = self.random.pick(&victims);
        let is_entry = self.random.chance(500);
        let altered =
            if is_entry { self.alter_an_entry(victim, group)? } else { self.roll_back(victim, group)? };
        if !altered {
            // The attempt may have restarted the node.
            return self.align();
        }
        self.wait_until_detected(victim, group)?;
        if self.has_halted(victim) {
            self.only_victim_is_quarantined(victim, group)?;
        } else if is_entry
            && self.quarantine(victim, group).is_none()
            && self.matches_its_leader(victim, group)
        {
            // A peer's snapshot replaced the altered entry before any hashes were compared.
            self.nodes[victim].altered = false;
            return self.align();
        } else {
            self.victim_is_quarantined(victim, group)?;
        }
        self.others_make_progress(victim, group)?;
        self.replace_disk(victim)?;
        self.create_databases(victim);
        self.nodes[victim].altered = false;
        self.start(victim)?;
        self.align()?;
        for _ in 0..TIMEOUT_STEPS {
            if (0..self.groups.len()).any(|group| self.all_admitted(group).is_err()) {
                self.run_for(100 * MS)?;
            }
        }
        // The node may have been the leader of other groups.
        let election = self.plan.config.election_timeout.as_micros() as u64;
        self.run_for(4 * election)?;
        self.probe("L1")?;
        self.run_for(2 * election)?;
        self.align()
    }

    /// Whether the node is running, every group can survive the loss of its disk, and this group has a
    /// running quorum without it.
    fn may_be_altered(&self, victim: usize, group: usize) -> bool {
        let node = &self.nodes[victim];
        let is_running = |id| self.nodes.iter().any(|node| node.id == id && node.process.is_some());
        let membership = self.groups[group].oracle.membership();
        let others = membership.is_quorum(|voter| voter.node != node.id && is_running(voter.node));
        let survivable = (0..self.groups.len()).all(|group| self.can_lose(victim, group));
        node.process.is_some() && node.store.is_none() && survivable && others
    }

    /// Alters a random entry that the node will replay. Returns false if there is none.
    fn alter_an_entry(&mut self, victim: usize, group: usize) -> Result<bool, Violation> {
        self.crash(victim)?;
        let node = &self.nodes[victim];
        let state = node.disk.durable.group(group_id(group));
        let snapshot = node.files[group].covered();
        let commands = state.entries.iter().filter(|(slot, held)| {
            snapshot < **slot && **slot <= state.hard.chosen && held.entry.kind == EntryKind::Commands
        });
        let slots: Vec<Slot> = commands.map(|(slot, _)| *slot).collect();
        if !slots.is_empty() {
            let slot = self.random.pick(&slots);
            self.trace(|| format!("-- n{} has an altered entry in slot {slot}", victim + 1));
            let node = &mut self.nodes[victim];
            node.altered = node.disk.alter(group_id(group), slot);
        }
        self.start(victim)?;
        Ok(self.nodes[victim].altered)
    }

    /// Rolls a voting follower's disk back to before an entry that it acknowledged. Returns false if that
    /// cannot be arranged.
    fn roll_back(&mut self, victim: usize, group: usize) -> Result<bool, Violation> {
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        let (id, storage) = self.nodes[victim].acceptor();
        let votes = self.groups[group].oracle.membership().may_vote(id, storage);
        let Some(leader) = leader.filter(|leader| *leader != victim && votes) else {
            return Ok(false);
        };
        let led_by = |cluster: &Self| {
            let instance = cluster.nodes[leader].instance(group);
            instance.and_then(|instance| instance.status.leader)
        };
        let ballot = led_by(self);
        let copy = self.nodes[victim].disk.durable.clone();
        let files: Vec<Files> = self.nodes[victim].files.clone();
        let incarnation = self.nodes[victim].disk.incarnation;
        for _ in 0..self.random.below(3) {
            self.crash(victim)?;
            self.start(victim)?;
        }
        let command = self.command();
        self.request(leader, group, Request::Write(command));
        let election = self.plan.config.election_timeout.as_micros() as u64;
        self.run_for(4 * election)?;
        let disk = &self.nodes[victim].disk;
        let last = |state: &DiskState| state.entries.keys().next_back().copied();
        let forgets = last(disk.durable.group(group_id(group))) > last(copy.group(group_id(group)));
        let spares_others = (0..self.groups.len()).filter(|other| *other != group).all(|other| {
            let (now, then) = (disk.durable.group(group_id(other)), copy.group(group_id(other)));
            now.entries == then.entries && now.hard.promised == then.hard.promised
        });
        if !forgets || !spares_others || led_by(self) != ballot {
            return Ok(false);
        }
        self.trace(|| format!("-- the disk of n{} is rolled back", victim + 1));
        self.crash(victim)?;
        let node = &mut self.nodes[victim];
        node.disk.roll_back(&copy);
        node.files = files;
        node.altered = true;
        if self.random.chance(300) {
            // The clock is rolled back too, so incarnation numbers are reused. Wait until no message of the
            // earlier incarnations is in flight.
            self.coverage.record(Sometimes::LivesNumberedAgain);
            self.nodes[victim].disk.incarnation = incarnation;
            self.run_for(8 * election)?;
        }
        self.start(victim)?;
        Ok(true)
    }

    fn quarantine(&self, node: usize, group: usize) -> Option<Quarantine> {
        self.nodes[node].instance(group).and_then(|instance| instance.status.quarantine)
    }

    fn wait_until_detected(&mut self, victim: usize, group: usize) -> Check {
        for _ in 0..TIMEOUT_STEPS {
            if self.quarantine(victim, group).is_none() && !self.has_halted(victim) {
                self.run_for(100 * MS)?;
            }
        }
        Ok(())
    }

    /// Whether the node is a follower with the same log hash as its leader.
    fn matches_its_leader(&self, victim: usize, group: usize) -> bool {
        let applied = |node: usize| Some(self.nodes[node].instance(group)?.status.checkpoint);
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        leader.is_some_and(|leader| leader != victim && applied(leader) == applied(victim))
    }

    fn victim_is_quarantined(&mut self, victim: usize, group: usize) -> Check {
        let id = self.nodes[victim].id;
        let Some(why) = self.quarantine(victim, group) else {
            return Err(Violation::new(
                "quarantine",
                format!("{id} has diverged from its group, but is not quarantined"),
            ));
        };
        let event = match why {
            Quarantine::Diverged { .. } => Sometimes::DivergedQuarantined,
            Quarantine::RolledBack { .. } => Sometimes::RolledBackQuarantined,
        };
        self.coverage.record(event);
        self.only_victim_is_quarantined(victim, group)
    }

    fn only_victim_is_quarantined(&self, victim: usize, group: usize) -> Check {
        for node in 0..self.nodes.len() {
            for other in 0..self.groups.len() {
                ensure!(
                    (node, other) == (victim, group) || self.quarantine(node, other).is_none(),
                    "quarantine",
                    "{} is quarantined in group {}, but nothing is wrong with it",
                    self.nodes[node].id,
                    other + 1
                );
            }
        }
        Ok(())
    }

    fn others_make_progress(&mut self, victim: usize, group: usize) -> Check {
        for _ in 0..TIMEOUT_STEPS {
            let leader = (0..self.nodes.len()).find(|node| *node != victim && self.nodes[*node].leads(group));
            let Some(leader) = leader else {
                self.run_for(100 * MS)?;
                continue;
            };
            let command = self.command();
            let token = self.request(leader, group, Request::Write(command));
            self.run_for(500 * MS)?;
            if token.is_some_and(|token| self.outcome(token) == Some(Outcome::Answered)) {
                return Ok(());
            }
        }
        let detail = format!(
            "group {} makes no progress without {}, whose disk was altered",
            group + 1,
            self.nodes[victim].id
        );
        Err(Violation::new("quarantine", detail))
    }

    /// A state machine may fail or panic on a command that the simulator has altered, and on any state that
    /// results from it. That is not the machine's fault: the node stops, as a halted node does in production,
    /// and the run continues. Every other violation is passed on.
    pub(super) fn halt_if_provoked(&mut self, node: usize, violation: Violation) -> Check {
        // Panics of the protocol core unwind past this point, so a `machine` or `panic` violation here always
        // comes from the state machine.
        if !self.nodes[node].altered || !matches!(violation.oracle, "machine" | "panic") {
            return Err(violation);
        }
        self.trace(|| format!("-- n{} halts on its altered log: {}", node + 1, violation.detail));
        self.coverage.record_machine(MachineEvent::HaltedOnAlteredEntry);
        self.crash(node)
    }

    /// No other fault is injected during an alteration, so a victim that is down has halted.
    fn has_halted(&self, victim: usize) -> bool {
        self.nodes[victim].process.is_none()
    }

    /// Ignores violations at a node whose disk was altered.
    pub(super) fn require_unless_altered(&self, node: usize, check: Check) -> Check {
        if self.nodes[node].altered { Ok(()) } else { check }
    }

    /// An altered node may raise any alarm. Other nodes may only report that they have detected it.
    pub(super) fn is_expected(&self, node: usize, alarm: &Alarm) -> bool {
        let detects = matches!(alarm, Alarm::HashesDiffer { .. } | Alarm::RolledBack { .. });
        let somewhere = self.nodes.iter().any(|node| node.altered);
        self.nodes[node].altered || (detects && somewhere)
    }
}
