//! Leadership transfers and leases.

use std::{format, vec::Vec};

use super::Cluster;
use crate::{
    core::{Input, Phase, Status, Token, TransferRejection},
    testing::sim::{
        coverage::Event as Sometimes,
        event::Event,
        faults::{Fault, MS},
        machine::Workload,
        oracle::{Violation, ensure},
    },
    types::{Ballot, NodeId, Slot},
};

type Check = Result<(), Violation>;
type TransferResult = Result<NodeId, TransferRejection>;

/// A leadership transfer request.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferRequest {
    node: usize,
    incarnation: u64,
    /// `None` while the request is pending.
    result: Option<TransferResult>,
}

impl<W: Workload> Cluster<'_, W> {
    /// Requests a transfer to a random node, or to any node other than the leader.
    pub(super) fn ask_for_transfer(&mut self, victim: usize) {
        let group = self.random.index(self.groups.len());
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        let node = leader.filter(|_| self.random.chance(700)).unwrap_or(victim);
        let to = self.random.index(self.nodes.len());
        let to = (!self.random.chance(300)).then(|| self.nodes[to].id);
        self.transfer(node, group, to);
        if self.random.chance(200) {
            let delay = self.random.exponential(5 * MS);
            self.after(delay, Event::Strike { group });
        }
    }

    /// Returns `None` if the node is down.
    fn transfer(&mut self, node: usize, group: usize, to: Option<NodeId>) -> Option<Token> {
        let incarnation = self.nodes[node].process.as_ref()?.incarnation;
        self.calls.last_token += 1;
        let token = Token(self.calls.last_token);
        let request = TransferRequest { node, incarnation, result: None };
        self.leaderships.transfers.insert(token, request);
        self.input(node, group, Input::TransferLeadership { token, to });
        Some(token)
    }

    pub(super) fn transferred(
        &mut self,
        node: usize,
        group: usize,
        token: Token,
        result: TransferResult,
    ) -> Check {
        let id = self.nodes[node].id;
        let request = self.leaderships.transfers.get_mut(&token);
        let open = request.filter(|request| request.node == node && request.result.is_none());
        let Some(request) = open else {
            let detail = format!("{id} completes the transfer {token:?}, which is not pending there");
            return Err(Violation::new("exactly once", detail));
        };
        request.result = Some(result);
        match result {
            Ok(leader) => {
                self.coverage.record(Sometimes::Transferred);
                ensure!(
                    self.groups[group].oracle.was_elected(leader),
                    "transfer",
                    "{id} reports {leader} as leader, but it was never elected"
                );
            }
            Err(TransferRejection::TimedOut) => self.coverage.record(Sometimes::TransferTimedOut),
            Err(_) => self.coverage.record(Sometimes::TransferRefused),
        }
        Ok(())
    }

    /// Drops the pending requests of a node that crashed.
    pub(super) fn forget_transfers(&mut self, node: usize) {
        self.leaderships.transfers.retain(|_, request| request.node != node || request.result.is_some());
    }

    /// Without faults, a transfer to any voter must succeed.
    pub(super) fn probe_transfer(&mut self, oracle: &'static str) -> Check {
        let group = self.random.index(self.groups.len());
        let voters: Vec<NodeId> = self.groups[group].oracle.membership().voters().collect();
        let running = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].process.is_some() && voters.contains(&self.nodes[*node].id));
        let running: Vec<usize> = running.collect();
        let (node, to) = (self.random.pick(&running), self.random.pick(&running));
        self.trace(|| format!("-- n{} asks n{} to lead", node + 1, to + 1));
        let to = self.nodes[to].id;
        let timeout = self.plan.config.election_timeout.as_micros() as u64 * 4;
        let mut result = None;
        for _ in 0..3 {
            let Some(token) = self.transfer(node, group, Some(to)) else {
                return Ok(());
            };
            self.run_for(timeout)?;
            result = self.leaderships.transfers.get(&token).and_then(|request| request.result);
            match result {
                Some(Ok(leader)) if leader == to => return Ok(()),
                // The leader has just started a transfer of its own, to its preferred node.
                Some(Err(TransferRejection::UnderWay { .. } | TransferRejection::OtherLeader { .. })) => {}
                _ => break,
            }
        }
        let detail = format!("without faults, the transfer to {to} returns {result:?}");
        Err(Violation { oracle, detail })
    }

    /// At the end of a run, no request may be pending on a running node.
    pub(super) fn all_transfers_ended(&self) -> Check {
        let mut open = self.leaderships.transfers.iter().filter(|(_, request)| {
            let process = self.nodes[request.node].process.as_ref();
            request.result.is_none()
                && process.is_some_and(|process| process.incarnation == request.incarnation)
        });
        let first = open.next();
        ensure!(first.is_none(), "exactly once", "the transfer {first:?} is still pending");
        Ok(())
    }

    /// A query has run under a lease. Its answer is sometimes delayed, possibly by a pause of the node that
    /// outlasts the lease.
    pub(super) fn queried_by_lease(
        &mut self,
        node: usize,
        group: usize,
        token: Token,
        queried: (Slot, Ballot),
    ) -> Check {
        let Some(lease) = self.plan.config.lease else {
            return Ok(());
        };
        if self.network.calm || !self.random.chance(300) {
            return self.answer_by_lease(node, group, token, queried);
        }
        self.nodes[node].paused |= self.plan.faults.has(Fault::Pause) && self.random.chance(500);
        let delay = self.random.exponential(lease.duration.as_micros() as u64);
        let Some(process) = &self.nodes[node].process else {
            return Ok(());
        };
        let incarnation = process.incarnation;
        let answer = Event::Answer { node, incarnation, group, token, queried };
        self.after(delay, answer);
        Ok(())
    }

    /// Checks the lease again, then either answers or falls back to a quorum read.
    pub(super) fn answer_by_lease(
        &mut self,
        node: usize,
        group: usize,
        token: Token,
        (applied, ballot): (Slot, Ballot),
    ) -> Check {
        if !self.is_open(token) {
            return Ok(());
        }
        let holds = self.held_lease(node, group).is_some_and(|held| held == ballot);
        if holds {
            self.coverage.record(Sometimes::ReadByLease);
            let id = self.nodes[node].id;
            self.groups[group].history.read_answered(id, token, applied)?;
            self.notify_client(token, None);
        } else {
            self.coverage.record(Sometimes::LeaseOver);
            self.input(node, group, Input::Read { token });
        }
        Ok(())
    }

    /// The ballot of the lease under which the node would serve reads now.
    fn held_lease(&self, node: usize, group: usize) -> Option<Ballot> {
        let (ballot, until) = self.nodes[node].instance(group)?.replica.lease()?;
        (self.nodes[node].clock(self.now) < until).then_some(ballot)
    }

    /// I12: when a node becomes leader or holds a lease, no rival holds one.
    pub(super) fn one_lease_at_a_time(&mut self, node: usize, group: usize, before: &Status) -> Check {
        let Some(lease) = self.plan.config.lease else {
            return Ok(());
        };
        let Some(instance) = self.nodes[node].instance(group) else {
            return Ok(());
        };
        let elected = instance.status.phase == Phase::Leader
            && (before.phase != Phase::Leader || before.leader != instance.status.leader);
        let own = instance.status.leader;
        let held = self.held_lease(node, group);
        if !elected && held.is_none() {
            return Ok(());
        }
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let rival = self.held_lease(other, group);
            let id = self.nodes[node].id;
            ensure!(
                rival.is_none() || held.is_none(),
                "I12",
                "{id} and {} hold leases at the same time: {held:?} and {rival:?}",
                self.nodes[other].id
            );
            // A leader elected under an older membership cannot act until it learns the latest one.
            let version = |node: usize| {
                self.nodes[node].instance(group).map(|instance| instance.status.membership.version)
            };
            let elected = elected && version(node) == version(other);
            ensure!(
                !elected || rival.is_none_or(|rival| Some(rival) > own),
                "I12",
                "{id} begins to lead at {own:?} while {} holds a lease: {rival:?}",
                self.nodes[other].id
            );
        }
        if held.is_some() {
            let duration = lease.duration.as_micros() as u64;
            let last = self.leaderships.last_lease.insert(group, (node, self.now));
            let soon = last.is_some_and(|(last, at)| last != node && self.now < at + duration);
            self.coverage.record_if(soon, Sometimes::LeaseSucceeded);
        }
        Ok(())
    }
}
