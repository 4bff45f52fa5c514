//! Liveness checks: after a period without faults, every node answers and all replicas converge.

use std::{format, string::String, vec::Vec};

use bytes::Bytes;

use super::{Cluster, nemesis::Check, node::Node};
use crate::core::Token;
use crate::testing::sim::{
    faults::{Fault, MS},
    history::{Outcome, Request},
    machine::Workload,
    oracle::{Violation, ensure},
};

/// The time limit of a probe, in tenths of a second. It is generous because bursts may have left a backlog.
const PROBE_STEPS: u64 = 200;

impl<W: Workload> Cluster<'_, W> {
    /// Ends all faults, waits, and checks that every node answers.
    pub(super) fn calm(&mut self, oracle: &'static str) -> Check {
        self.trace(|| String::from("-- calm"));
        self.storm.epoch += 1;
        self.network.calm = true;
        self.network.heal_all();
        for node in 0..self.nodes.len() {
            self.nodes[node].slow_disk = false;
            self.nodes[node].full_disk = false;
            self.resume(node);
            self.start(node)?;
        }
        self.scrub();
        let election = self.plan.config.election_timeout.as_micros() as u64;
        if self.random.chance(500) {
            self.run_for(election * 2)?;
        }
        self.calls.are_enabled = false;
        self.run_for(self.plan.client_timeout + election * 4)?;
        self.cancel_outside();
        self.align()?;
        self.disturb_quiesced_leader()?;
        self.probe(oracle)?;
        if self.plan.faults.has(Fault::Transfer) {
            self.probe_transfer(oracle)?;
            self.probe(oracle)?;
        }
        self.run_for(election * 2)
    }

    /// Checks that all replicas catch up without any further requests.
    pub(super) fn align(&mut self) -> Check {
        for _ in 0..PROBE_STEPS {
            if self.is_aligned().is_err() {
                self.run_for(100 * MS)?;
            }
        }
        self.is_aligned()
    }

    fn is_aligned(&self) -> Check {
        for (index, group) in self.groups.iter().enumerate() {
            let chosen = group.oracle.chosen();
            let is_member = |node: &&Node<W::Machine>| group.oracle.membership().member(node.id).is_some();
            for node in self.nodes.iter().filter(is_member) {
                let applied = node.instance(index).map(|instance| instance.applied);
                ensure!(
                    applied == Some(chosen),
                    "L2",
                    "{} has applied {applied:?} of group {} in an idle, healthy cluster; the last chosen slot is {chosen}",
                    node.id,
                    index + 1
                );
            }
        }
        Ok(())
    }

    /// Wakes a quiesced leader while it cannot reach one peer, for less than an election timeout. The leader
    /// must bring that peer up to date before the group quiesces again.
    fn disturb_quiesced_leader(&mut self) -> Check {
        let group = self.random.index(self.groups.len());
        let is_quiesced =
            |node: &usize| self.nodes[*node].instance(group).is_some_and(|instance| instance.status.resting);
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group) && is_quiesced(node));
        let Some(leader) = leader.filter(|_| self.plan.faults.has(Fault::Lull)) else {
            return Ok(());
        };
        let members: Vec<usize> = (0..self.nodes.len()).filter(|node| self.is_member(*node, group)).collect();
        let peer = self.random.pick(&members);
        let election = self.plan.config.election_timeout.as_micros() as u64;
        self.trace(|| format!("-- n{} cannot reach n{}, and receives a proposal", leader + 1, peer + 1));
        if self.random.chance(500) {
            self.network.cut(peer, leader);
            self.run_for(2 * election)?;
        }
        self.network.cut(leader, peer);
        let command = self.command();
        self.request(leader, group, Request::Write(command));
        self.run_for(election * 6 / 10)?;
        self.network.heal_all();
        self.run_for(2 * election)?;
        self.align()
    }

    /// Sends a write and a read to every member of every group.
    pub(super) fn probe(&mut self, oracle: &'static str) -> Check {
        for group in 0..self.groups.len() {
            self.probe_group(group, oracle)?;
        }
        Ok(())
    }

    /// A command that is within the size limit, so that a healthy cluster has no reason to reject it.
    fn admissible_command(&mut self) -> Result<Bytes, Violation> {
        let (unique, limit) = (self.calls.last_token + 1, self.plan.config.max_command_bytes);
        let mut commands = (0..100).map(|_| self.workload.command(&mut self.random, unique));
        commands.find(|command| command.len() <= limit).ok_or_else(|| {
            let detail = format!(
                "100 commands in a row exceed {limit} bytes, a limit derived from the workload's first commands; \
                 do not let the size of commands grow with `unique`"
            );
            Violation::new("workload", detail)
        })
    }

    fn probe_group(&mut self, group: usize, oracle: &'static str) -> Check {
        let mut tokens: Vec<(Token, bool)> = Vec::new();
        for node in 0..self.nodes.len() {
            if !self.is_member(node, group) {
                continue;
            }
            let command = self.admissible_command()?;
            let write = self.request(node, group, Request::Write(command));
            tokens.extend(write.map(|token| (token, true)));
            let read = self.request(node, group, Request::Read);
            tokens.extend(read.map(|token| (token, false)));
        }
        for _ in 0..PROBE_STEPS {
            if tokens.iter().any(|(token, _)| self.is_open(*token)) {
                self.run_for(100 * MS)?;
            }
        }
        let mut answered = [0, 0];
        for (token, is_write) in tokens {
            let outcome = self.outcome(token);
            let cancelled = self.plan.faults.has(Fault::Oddities) && outcome.is_some();
            // If no entries are kept behind a snapshot, a follower that lags at all is sent a snapshot, and
            // the outcome of its proposals is then unknown.
            let covered = self.plan.config.snapshots && self.plan.config.keep_entries == 0;
            let unknown = covered && outcome == Some(Outcome::Unknown);
            let referred = !self.plan.config.forward && outcome == Some(Outcome::Rejected);
            answered[usize::from(is_write)] += usize::from(outcome == Some(Outcome::Answered));
            if outcome != Some(Outcome::Answered) && !cancelled && !referred && !unknown {
                let what = if is_write { "write" } else { "read" };
                let operation = self.operation(token);
                let detail = format!("without faults, the {what} {operation:?} is not answered");
                return Err(Violation { oracle, detail });
            }
        }
        let progress = answered.iter().all(|count| *count > 0) || self.plan.faults.has(Fault::Oddities);
        if progress {
            return Ok(());
        }
        let detail = format!("without faults, no node answers ({answered:?} reads and writes)");
        Err(Violation { oracle, detail })
    }

    /// The final check: all replicas have applied the same log, and no request is pending.
    pub(super) fn converge(&mut self) -> Check {
        self.is_aligned()?;
        for (index, group) in self.groups.iter().enumerate() {
            self.all_admitted(index)?;
            let open = group.history.any_open();
            ensure!(
                open.is_none(),
                "exactly once",
                "{open:?} is still pending: {:?}",
                open.and_then(|token| group.history.operation(token))
            );
        }
        self.all_repaired()?;
        self.all_transfers_ended()?;
        for node in &mut self.nodes {
            if let Some(store) = &mut node.store {
                store.close(&node.disk.durable)?;
            }
        }
        Ok(())
    }
}
