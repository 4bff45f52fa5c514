//! Whether the cluster is sharded, and where its groups are according to this node's copy of the placement map.
//!
//! Group 0 is the home group, and its `Store` holds the map. `Enable` lists every node as a possible voter of every
//! other group, and nothing moves or is deleted before a group's leader has sealed and reported its real voters.
//!
//! | Concern | Design |
//! |---|---|
//! | Replicas come and go | `cluster::Replicas` is a table of optional replicas, and runs each one's tasks while it is present. The number of groups comes from the manifest. |
//! | Routing | A node serves a group if both the map and its replica say that it votes. Otherwise it redirects to the leader, which nodes announce in their heartbeats, or else to any live voter. Leadership leaves a move's source before the `Replace`. |
//! | Commands for all groups | A `coordinator::Job` runs on a node that serves the group. A write is repeated only if it definitely was not executed. |
//! | Bootstrapping a group again | Before its first deletion, a node raises its manifest's format, and from then on only joins. An initial member with an empty disk holds no first election while another one is up and silent about the group, and serves no group that the map does not assign to it. |
//! | A node that joins | It asks a member whether the cluster is sharded, and then opens only group 0. Without an answer it opens all groups, may fetch their logs, and reports them as strays once it has read the map. |
//! | Restore | The map names one node and disk for each group. Only that disk loads it, so a node that starts again empty cannot bring back old data. |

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
