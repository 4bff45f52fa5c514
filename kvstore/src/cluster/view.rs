//! The last known leader of each group, and whether this node is still a member.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Ballot, NodeId, core::Standing};
use paxos_server::admin::LeaderChange;
use tokio::sync::{Notify, futures::Notified, watch};

use super::{replica::Replica, replicas::Replicas};
use crate::platform::Platform;

const MAX_LEADER_CHANGES: usize = 20;

#[derive(Debug)]
pub(crate) struct View {
    groups: Vec<GroupView>,
    /// Oldest first.
    leader_changes: Mutex<VecDeque<LeaderChange>>,
    updates: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct GroupView {
    /// 0 if no leader has been seen.
    last_leader: AtomicU64,
    is_removed: AtomicBool,
    is_voter: AtomicBool,
    changed: Notify,
}

impl View {
    pub(crate) fn new(replicas: &Replicas) -> Self {
        let view =
            |group| GroupView { is_removed: replicas.get(group).is_none().into(), ..GroupView::default() };
        let groups = (0..replicas.groups()).map(view).collect();
        Self { groups, leader_changes: Mutex::default(), updates: watch::Sender::new(()) }
    }

    /// Signals every change of a leader, a membership, a node's addresses or this node's availability.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.updates.subscribe()
    }

    /// Completes at the first change of a group's leader or membership after this call.
    pub(crate) fn group_changed(&self, group: usize) -> Notified<'_> {
        self.groups[group].changed.notified()
    }

    pub(crate) fn notify(&self) {
        self.updates.send_replace(());
    }

    pub(crate) fn last_leader(&self, group: usize) -> Option<NodeId> {
        Some(self.groups[group].last_leader.load(Relaxed)).filter(|node| *node > 0).map(NodeId)
    }

    /// Whether this node has been removed from a group, or has no replica of it.
    pub(crate) fn is_removed(&self, group: usize) -> bool {
        self.groups[group].is_removed.load(Relaxed)
    }

    pub(super) fn is_voter(&self, group: usize) -> bool {
        self.groups[group].is_voter.load(Relaxed)
    }

    /// Call this when a replica is taken out of the table.
    pub(super) fn forget(&self, group: usize) {
        let group = &self.groups[group];
        group.is_removed.store(true, Relaxed);
        group.is_voter.store(false, Relaxed);
        group.last_leader.store(0, Relaxed);
        self.notify();
    }

    pub(crate) fn leader_changes(&self) -> Vec<LeaderChange> {
        self.leader_changes.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    /// Follows a replica until it ends.
    pub(super) async fn follow(&self, replica: &Replica, platform: &(dyn Platform + 'static)) {
        let group = &self.groups[replica.index];
        let own = replica.group().node();
        let mut leader = replica.watch_leader();
        let mut membership = replica.membership();
        let mut logged = None;
        loop {
            let current = *leader.borrow_and_update();
            // Only the first group is logged, so that many groups do not flood the log.
            if replica.id().0 == 0 && logged.replace(current) != Some(current) {
                log_leader(current);
            }
            if let Some(ballot) = current {
                // The first leader that a node sees after its start is usually not new.
                let before = group.last_leader.swap(ballot.node.0, Relaxed);
                if before != ballot.node.0 && before != 0 {
                    self.record_change(replica.id().0, ballot.node, platform.unix_time());
                }
            }
            let is_voter = membership.borrow_and_update().voters().any(|voter| voter == own);
            group.is_voter.store(is_voter, Relaxed);
            if is_voter {
                group.is_removed.store(false, Relaxed);
            }
            group.changed.notify_waiters();
            // Notify now as well, because a busy group may take long to report its status.
            self.notify();
            group.is_removed.store(replica.status().await.replica.standing == Standing::Removed, Relaxed);
            self.notify();
            tokio::select! {
                biased;
                Ok(()) = leader.changed() => {}
                Ok(()) = membership.changed() => {}
                // Blocked clients learn that the group has ended.
                else => return self.notify(),
            }
        }
    }

    fn record_change(&self, group: u32, leader: NodeId, at: Duration) {
        let mut changes = self.leader_changes.lock().unwrap_or_else(PoisonError::into_inner);
        changes.push_back(LeaderChange { at: at.as_secs(), group, leader: leader.0 });
        if changes.len() > MAX_LEADER_CHANGES {
            changes.pop_front();
        }
    }
}

fn log_leader(leader: Option<Ballot>) {
    if let Some(ballot) = leader {
        tracing::info!(leader = %ballot.node, %ballot, "the leader is known");
    } else {
        tracing::info!("there is no leader");
    }
}
