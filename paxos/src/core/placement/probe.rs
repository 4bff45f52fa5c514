//! A follower's answer to a survey: it times a round trip to a quorum.

use alloc::vec::Vec;
use core::time::Duration;

use super::signal::{Signal, Trial};
use crate::core::{Base, report::AcceptorId};
use crate::types::{Ballot, NodeId, Time, nanos};

/// A measurement in progress. A replica runs one at a time.
#[derive(Clone, Debug, Hash)]
pub(super) struct Probe {
    leader: Ballot,
    trial: Trial,
    /// When the pings are due. The time is counted from then, as the leader counts from when its heartbeat was
    /// due, so that the result of a node that is short of CPU time includes its scheduling delay.
    due: Time,
    /// The voters that have answered, and this node. Empty until the pings are sent.
    answered: Vec<NodeId>,
}

impl Probe {
    const fn id(&self) -> u64 {
        nanos(self.due.since_origin())
    }
}

impl Base {
    pub(crate) fn on_survey(&mut self, leader: Ballot, trial: Trial) {
        let is_awake = self.election_at().is_some();
        // A leader whose disk hangs needs any successor.
        let is_willing =
            self.could_lead() && (!self.placement.avoids_leading || trial == Trial::WithoutLeader);
        if self.placement.probe.is_none() && self.leader() == Some(leader) && is_awake && is_willing {
            let due = self.now.plus(self.config.heartbeat_interval / 2);
            self.placement.probe = Some(Probe { leader, trial, due, answered: Vec::new() });
        }
    }

    /// A node that could not promise does not answer.
    pub(crate) fn on_ping(&mut self, from: NodeId, probe: u64) {
        if !self.is_disk_stalled() {
            self.send(from, Signal::Pong { probe }.into());
        }
    }

    pub(crate) fn on_pong(&mut self, (from, storage): AcceptorId, id: u64) {
        let members = self.log.members();
        let is_awaited = |probe: &&mut Probe| probe.id() == id && !probe.answered.is_empty();
        let Some(probe) = self.placement.probe.as_mut().filter(is_awaited) else { return };
        if members.may_vote(from, storage) && !probe.answered.contains(&from) {
            probe.answered.push(from);
        }
        if members.is_quorum(|voter| probe.answered.contains(&voter.node)) {
            let took = self.now.since(probe.due);
            self.end_probe(Some(took));
        }
    }

    pub(crate) fn probe_deadline(&self) -> Option<Time> {
        let probe = self.placement.probe.as_ref()?;
        Some(if probe.answered.is_empty() { probe.due } else { probe.due.plus(self.config.election_timeout) })
    }

    #[inline]
    pub(crate) fn poll_probe(&mut self) {
        if self.probe_deadline().is_some_and(|at| at <= self.now) {
            self.advance_probe();
        }
    }

    /// Sends the pings, or gives up on their answers.
    #[cold]
    fn advance_probe(&mut self) {
        let own = self.identity.node;
        let timeout = self.config.election_timeout;
        let is_due = |probe: &&mut Probe| self.now.since(probe.due) < timeout;
        let Some(probe) = self.placement.probe.as_mut().filter(is_due) else { return self.end_probe(None) };
        probe.answered.push(own);
        let ping = Signal::Ping { probe: probe.id() };
        let trial = probe.trial;
        let skipped = (trial == Trial::WithoutLeader).then_some(probe.leader.node);
        // A leader needs links of its own, even if messages to a silent node can be relayed.
        let counts =
            |voter: &NodeId| *voter != own && Some(*voter) != skipped && !self.nodes.is_silent(*voter);
        let voters: Vec<NodeId> = self.log.members().voters().filter(counts).collect();
        if trial != Trial::Rehearsal {
            return self.send_all(voters.into_iter().collect(), ping.into());
        }
        self.log.write_hard_state();
        for voter in voters {
            self.send_when_durable(voter, ping.into());
        }
    }

    fn end_probe(&mut self, took: Option<Duration>) {
        if let Some(Probe { leader, trial, .. }) = self.placement.probe.take() {
            self.send(leader.node, Signal::Fitness { round: leader.round, trial, took }.into());
        }
    }
}
