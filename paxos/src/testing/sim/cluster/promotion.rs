//! Promotions that are requested too early, and the check that no node gets a vote without the state.

use std::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec,
};

use super::{Cluster, nemesis::Check};
use crate::{
    testing::sim::{event::Event, machine::Workload, oracle::ensure},
    types::{Change, Membership, NodeId, Role, Slot},
};

/// What is needed to check one group's promotions.
#[derive(Default)]
pub(super) struct Promotions {
    /// The slot at which each node was last added.
    added: BTreeMap<NodeId, Slot>,
    /// The highest commit index that each node has ever had.
    reached: BTreeMap<NodeId, Slot>,
    /// The membership versions for which a forced change was requested.
    forced: BTreeSet<u64>,
}

impl Promotions {
    pub(super) fn note_commit_index(&mut self, node: NodeId, chosen: Slot) {
        let reached = self.reached.entry(node).or_default();
        *reached = chosen.max(*reached);
    }

    pub(super) fn note_forced(&mut self, version: u64) {
        self.forced.insert(version);
    }

    /// Checks the change to `after`, which was chosen at slot `at`: unless it was forced, each new voter has
    /// had everything that was chosen before it was added.
    pub(super) fn check(&mut self, before: &Membership, at: Slot, after: &Membership) -> Check {
        let added = after.members.iter().filter(|member| before.member(member.node).is_none());
        self.added.extend(added.map(|member| (member.node, at)));
        for node in after.voters().filter(|node| before.voters().all(|voter| voter != *node)) {
            let [added, reached] =
                [&self.added, &self.reached].map(|slots| slots.get(&node).copied().unwrap_or_default());
            ensure!(
                reached >= added || self.forced.contains(&before.version),
                "membership",
                "{node} is a voter from slot {at} on; it was added at slot {added}, but has only reached {reached}"
            );
        }
        Ok(())
    }
}

impl<W: Workload> Cluster<'_, W> {
    /// Requests the promotion of some new learners at about the time of their first reply to the leader.
    pub(super) fn schedule_early_promotions(
        &mut self,
        group: usize,
        before: &Membership,
        after: &Membership,
    ) {
        let heartbeat = self.plan.config.heartbeat_interval.as_micros() as u64;
        for learner in 0..self.nodes.len() {
            let id = self.nodes[learner].id;
            let is_learner = after.member(id).is_some_and(|member| member.role == Role::Learner);
            if is_learner && before.member(id).is_none() && self.random.chance(500) {
                for _ in 0..3 {
                    let delay = self.random.below(3 * heartbeat);
                    self.after(delay, Event::Promote { group, learner });
                }
            }
        }
    }

    /// Asks the leader, without force, to promote the learner or to replace itself with it.
    pub(super) fn promote_early(&mut self, group: usize, learner: usize) {
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        let Some(leader) = leader.filter(|_| self.storm.reconfigures && !self.network.calm) else { return };
        let (node, by) = (self.nodes[leader].id, self.nodes[learner].id);
        let change = if self.random.chance(500) {
            Change::Promote { node: by }
        } else {
            Change::Replace { node, by, address: String::new() }
        };
        let version = self.groups[group].oracle.membership().version;
        self.request_change(group, leader, version, vec![change], false);
    }
}
