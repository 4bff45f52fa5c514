//! The table of this node's replicas. In a sharded cluster they come and go, except for that of the first group.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::watch;

use super::replica::Replica;

#[derive(Debug)]
pub(crate) struct Replicas {
    first: Option<Arc<Replica>>,
    by_group: Vec<watch::Sender<Option<Arc<Replica>>>>,
}

impl Replicas {
    /// Takes one element for each group of the cluster.
    pub(super) fn new(by_group: impl Iterator<Item = Option<Replica>>) -> Self {
        let by_group: Vec<_> = by_group.map(|replica| watch::Sender::new(replica.map(Arc::new))).collect();
        Self { first: by_group.first().and_then(|first| first.borrow().clone()), by_group }
    }

    /// The number of groups in the cluster, whether or not this node has them.
    pub(crate) const fn groups(&self) -> usize {
        self.by_group.len()
    }

    /// The group that stores what concerns all nodes: users, settings, addresses and the placement map.
    pub(crate) fn first(&self) -> Option<&Replica> {
        self.first.as_deref()
    }

    pub(crate) fn get(&self, group: usize) -> Option<Arc<Replica>> {
        self.by_group.get(group)?.borrow().clone()
    }

    /// All replicas on this node, including those that are arriving or leaving, in the order of their groups.
    pub(crate) fn local(&self) -> Vec<Arc<Replica>> {
        (0..self.groups()).filter_map(|group| self.get(group)).collect()
    }

    pub(super) fn set(&self, group: usize, replica: Option<Replica>) {
        if let Some(entry) = self.by_group.get(group).filter(|_| group > 0) {
            entry.send_replace(replica.map(Arc::new));
        }
    }

    /// Runs `task` for every present and future replica, and drops it when the replica is removed. Never returns.
    pub(crate) async fn for_each<F: Future<Output = ()>>(&self, task: impl Fn(Arc<Replica>) -> F) {
        let task = &task;
        let follow = |mut entry: watch::Receiver<Option<Arc<Replica>>>| async move {
            loop {
                let replica = entry.borrow_and_update().clone();
                let run = async {
                    if let Some(replica) = replica {
                        task(replica).await;
                    }
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    biased;
                    _ = entry.changed() => {}
                    () = run => {}
                }
            }
        };
        let entries: Vec<_> = self.by_group.iter().map(watch::Sender::subscribe).collect();
        join_all(entries.into_iter().map(follow)).await;
    }
}
