//! Whether the cluster is sharded, and where its groups are according to this node's copy of the placement map.

use std::sync::{
    Arc, Mutex, OnceLock, PoisonError,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use paxos::{
    GroupId, NodeId,
    placement::{GroupEntry, Map, Placement},
};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Sharding {
    is_on: AtomicBool,
    /// This node is an initial member of a sharded restore, and is not ready until every group has been copied.
    pub(crate) awaits_copies: AtomicBool,
    map: OnceLock<watch::Receiver<Arc<Map>>>,
    /// Present while the node runs, if the cluster has several groups.
    placement: Mutex<Option<Placement>>,
}

impl Sharding {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    pub(crate) fn placement(&self) -> Option<Placement> {
        self.placement.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_placement(&self, placement: Option<Placement>) {
        if let Some(placement) = &placement {
            let _ = self.map.set(placement.watch());
        }
        *self.placement.lock().unwrap_or_else(PoisonError::into_inner) = placement;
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
