//! The simulated operator, who changes memberships, transfers leadership and does routine chores, often at
//! the worst moment.

pub(super) mod changes;
pub(super) mod transfers;

use self::transfers::Transfers;
use super::{
    cluster::{Cluster, Node, World},
    faults::{MS, SECOND},
    timers::Timers,
};
use crate::{
    host::{Event, Request},
    types::{Membership, NodeId, Role},
};

enum Timer {
    /// Tries to give a new learner a vote without waiting for it.
    Promote {
        group: usize,
        learner: NodeId,
    },
    /// Requests a membership change at this node.
    Change {
        node: usize,
        group: usize,
    },
    Chore,
}

#[derive(Default)]
pub(super) struct Operator {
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
        let is_calm = cluster.world.is_calm;
        match self.timers.pop() {
            Some(Timer::Promote { group, learner }) if self.reconfigures && !is_calm => {
                changes::promote(cluster, group, learner);
            }
            Some(Timer::Change { node, group }) if self.reconfigures => {
                changes::request_at(cluster, node, group);
            }
            Some(Timer::Chore) if !is_calm => {
                do_chore(cluster);
                self.schedule_chore(&mut cluster.world);
            }
            _ => {}
        }
    }

    /// Chores continue until the next calm period.
    pub(super) fn schedule_chore(&mut self, world: &mut World<'_>) {
        self.timers.push(world.after_about(SECOND), Timer::Chore);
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

/// Makes one of the administrative calls that must be harmless at any time.
fn do_chore(cluster: &mut Cluster<'_>) {
    let node = cluster.any_node();
    let group = cluster.any_group();
    match cluster.world.random.below(4) {
        0 => _ = cluster.administer(node, group, Request::SaveSnapshot),
        1 => cluster.notify(node, group, Event::CompareDigests),
        2 => {
            let end = MS + cluster.world.after_about(SECOND);
            cluster.notify(node, group, Event::PauseTrimming(true));
            cluster.notify_at(end, node, group, Event::PauseTrimming(false));
            cluster.notify(node, group, Event::AvoidLeading(true));
            cluster.notify_at(end, node, group, Event::AvoidLeading(false));
        }
        _ => {
            let waiting = cluster.nodes.iter().filter(|_| cluster.world.random.chance(300));
            let waiting = waiting.map(Node::id).collect();
            cluster.notify(cluster.leader(group).unwrap_or(node), group, Event::NotifyPromptly(waiting));
        }
    }
}
