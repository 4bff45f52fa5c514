//! The simulated operator, who changes memberships and transfers leadership, often at the worst moment.

mod changes;
mod transfers;

use self::{changes::Changes, transfers::Transfers};
use super::{
    cluster::{Cluster, World},
    faults::MS,
    timers::Timers,
};
use crate::types::{Membership, NodeId, Role};

enum Timer {
    /// Tries to give a new learner a vote without waiting for it.
    Promote { group: usize, learner: NodeId },
    /// Requests a membership change at this node.
    Change { node: usize, group: usize },
}

#[derive(Default)]
pub(super) struct Operator {
    pub(super) changes: Changes,
    pub(super) transfers: Transfers,
    /// A storm either changes memberships (`true`) or destroys disks. Doing both could leave a group without
    /// a quorum.
    pub(super) reconfigures: bool,
    timers: Timers<Timer>,
}

impl Operator {
    pub(super) const fn due(&self) -> u64 {
        self.timers.due()
    }

    pub(super) fn step(&mut self, cluster: &mut Cluster<'_>) {
        match self.timers.pop().filter(|_| self.reconfigures) {
            Some(Timer::Promote { group, learner }) if !cluster.world.is_calm => {
                self.changes.promote(cluster, group, learner);
            }
            Some(Timer::Change { node, group }) => self.changes.request_at(cluster, node, group),
            _ => {}
        }
    }

    /// Sometimes requests a membership change before a new leader has settled its inherited slots.
    pub(super) fn inherited(&mut self, world: &mut World<'_>, node: usize, group: usize) {
        if self.reconfigures && world.random.chance(200) {
            self.timers.push(world.within(2 * MS), Timer::Change { node, group });
        }
    }

    /// Requests the promotion of some new learners at about the time of their first reply to the leader.
    pub(super) fn membership_chosen(
        &mut self,
        cluster: &mut Cluster<'_>,
        group: usize,
        before: &Membership,
        after: &Membership,
    ) {
        changes::follow(cluster, group, before, after);
        let world = &mut cluster.world;
        for member in &after.members {
            if member.role == Role::Learner
                && before.member(member.node).is_none()
                && world.random.chance(500)
            {
                for _ in 0..3 {
                    let at = world.within(3 * world.plan.heartbeat());
                    self.timers.push(at, Timer::Promote { group, learner: member.node });
                }
            }
        }
    }
}
