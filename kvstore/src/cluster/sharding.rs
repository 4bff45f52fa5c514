//! Whether the cluster is sharded, and where its groups are according to this node's copy of the placement map.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use paxos::{
    GroupId, NodeId,
    placement::{GroupEntry, Map},
};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Sharding {
    is_on: AtomicBool,
    map: OnceLock<watch::Receiver<Arc<Map>>>,
}

impl Sharding {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    pub(crate) fn follow(&self, map: watch::Receiver<Arc<Map>>) {
        let _ = self.map.set(map);
    }

    /// `None` unless placement is enabled.
    pub(crate) fn map(&self) -> Option<Arc<Map>> {
        Some(Arc::clone(&self.map.get()?.borrow())).filter(|map| map.is_enabled())
    }

    fn entry<T>(&self, group: usize, read: impl FnOnce(&GroupEntry) -> T) -> Option<T> {
        self.map.get()?.borrow().groups.get(&GroupId(group.try_into().ok()?)).map(read)
    }

    /// The voters of a group other than the first, with the preferred leader in front.
    pub(crate) fn voters(&self, group: usize) -> Vec<NodeId> {
        let sorted = |entry: &GroupEntry| {
            let mut voters: Vec<_> = entry.voters.iter().copied().collect();
            voters.sort_by_key(|node| Some(*node) != entry.preferred_leader);
            voters
        };
        self.entry(group, sorted).unwrap_or_default()
    }

    /// Whether `node` votes in `group`, or may be about to.
    pub(super) fn assigns(&self, group: usize, node: NodeId) -> bool {
        self.entry(group, |entry| entry.needs(node)).unwrap_or_default()
    }

    /// Whether `node` is known to vote in `group`.
    pub(super) fn confirms(&self, group: usize, node: NodeId) -> bool {
        self.entry(group, |entry| entry.voters.contains(&node) && !entry.is_unconfirmed).unwrap_or_default()
    }
}
