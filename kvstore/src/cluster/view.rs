//! The last known leader of each group, and whether this node is still a member.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use futures_util::future::join_all;
use paxos::{NodeId, core::Standing};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::replica::Replica;

const MAX_LEADER_CHANGES: usize = 20;

/// A group got a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderChange {
    /// Unix time in seconds.
    pub at: u64,
    /// The group.
    pub group: u32,
    /// The new leader.
    pub leader: u64,
}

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
}

impl View {
    pub(crate) fn new(groups: usize) -> Self {
        let groups = (0..groups).map(|_| GroupView::default()).collect();
        Self { groups, leader_changes: Mutex::default(), updates: watch::Sender::new(()) }
    }

    /// Signals every change of a leader, a membership, a node's addresses or this node's availability.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.updates.subscribe()
    }

    pub(crate) fn notify(&self) {
        self.updates.send_replace(());
    }

    pub(crate) fn last_leader(&self, group: usize) -> Option<NodeId> {
        Some(self.groups[group].last_leader.load(Relaxed)).filter(|node| *node > 0).map(NodeId)
    }

    /// Whether this node has been removed from a group.
    pub(crate) fn is_removed(&self, group: usize) -> bool {
        self.groups[group].is_removed.load(Relaxed)
    }

    pub(crate) fn leader_changes(&self) -> Vec<LeaderChange> {
        self.leader_changes.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    /// Follows the groups until they end.
    pub(crate) async fn run(&self, replicas: &[Replica]) {
        join_all(self.groups.iter().zip(replicas).map(|(group, replica)| self.follow(group, replica))).await;
    }

    async fn follow(&self, group: &GroupView, replica: &Replica) {
        let (mut leader, mut membership) = (replica.watch_leader(), replica.membership());
        loop {
            if let Some(ballot) = *leader.borrow_and_update() {
                // The first leader that a node sees after its start is usually not new.
                let before = group.last_leader.swap(ballot.node.0, Relaxed);
                if before != ballot.node.0 && before != 0 {
                    self.record_change(replica.id().0, ballot.node);
                }
            }
            membership.mark_unchanged();
            // Notify now as well, because a busy group may take long to report its status.
            self.notify();
            group.is_removed.store(replica.status().await.replica.standing == Standing::Removed, Relaxed);
            self.notify();
            tokio::select! {
                Ok(()) = leader.changed() => {}
                Ok(()) = membership.changed() => {}
                // Blocked clients learn that the group has ended.
                else => return self.notify(),
            }
        }
    }

    fn record_change(&self, group: u32, leader: NodeId) {
        let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut changes = self.leader_changes.lock().unwrap_or_else(PoisonError::into_inner);
        changes.push_back(LeaderChange { at, group, leader: leader.0 });
        if changes.len() > MAX_LEADER_CHANGES {
            changes.pop_front();
        }
    }
}
