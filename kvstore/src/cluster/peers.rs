//! The other nodes: which of them are alive, and what they have announced.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock, PoisonError, RwLock, Weak},
    time::Duration,
};

use kvstore_engine::ClusterVersion;
use paxos::{Node, NodeId, internal::SmallMap, node::ClusterClock};
use tokio::time::sleep;

use super::{announcement::Announcement, load::Load, replicas::Replicas, view::View};

const EXCHANGE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Peers {
    own: NodeId,
    /// Weak, because the node's owner can only shut it down when it holds the last reference.
    node: OnceLock<Weak<Node>>,
    clock: OnceLock<ClusterClock>,
    /// The announcements of this node and of the peers with data that are alive.
    announced: RwLock<SmallMap<NodeId, Announcement>>,
}

impl Peers {
    pub(crate) fn new(own: NodeId) -> Self {
        Self { own, node: OnceLock::new(), clock: OnceLock::new(), announced: RwLock::default() }
    }

    pub(crate) fn attach(&self, node: Weak<Node>) {
        if let Some(node) = node.upgrade() {
            let _ = self.clock.set(node.clock());
        }
        let _ = self.node.set(node);
    }

    pub(super) fn clock(&self) -> Option<&ClusterClock> {
        self.clock.get()
    }

    /// The Paxos node, while it runs. Holding it delays its shutdown.
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.node.get().and_then(Weak::upgrade)
    }

    /// The nodes whose heartbeats have timed out.
    pub(crate) fn down(&self) -> BTreeSet<NodeId> {
        let peers = self.node().into_iter().flat_map(|node| node.peers());
        peers.filter(|peer| peer.alive == Some(false)).map(|peer| peer.node).collect()
    }

    /// Whether every peer with data has announced its limits, or is known to be down. The first heartbeats after a
    /// start carry no announcement, which reads as the first version.
    pub(crate) fn are_known(&self) -> bool {
        let mut peers = self.node().into_iter().flat_map(|node| node.peers());
        peers.all(|peer| {
            let has_announced =
                self.announcement(peer.node).is_some_and(|it| it.version > ClusterVersion::FIRST);
            peer.is_witness || peer.alive == Some(false) || has_announced
        })
    }

    /// `None` if the node is not known to be alive.
    pub(crate) fn announcement(&self, node: NodeId) -> Option<Announcement> {
        self.announced.read().unwrap_or_else(PoisonError::into_inner).get(&node).copied()
    }

    /// The nodes, this one included, whose announcement passes `test`.
    pub(crate) fn announcing(&self, test: impl Fn(&Announcement) -> bool) -> BTreeSet<NodeId> {
        let announced = self.announced.read().unwrap_or_else(PoisonError::into_inner);
        announced.iter().filter(|(_, announcement)| test(announcement)).map(|(node, _)| *node).collect()
    }

    /// The other nodes that claim to lead `group` of a sharded cluster.
    pub(super) fn leaders(&self, group: usize) -> BTreeSet<NodeId> {
        let mut leaders = self.announcing(|peer| peer.leads.contains(group));
        leaders.remove(&self.own);
        leaders
    }

    /// The total load of the other nodes that are alive.
    pub(crate) fn load(&self) -> Load {
        let announced = self.announced.read().unwrap_or_else(PoisonError::into_inner);
        announced.iter().filter(|(node, _)| **node != self.own).map(|(_, peer)| peer.load).sum()
    }

    /// Announces what `own` returns, and collects the peers' announcements. Never returns.
    pub(crate) async fn run(&self, replicas: &Replicas, view: &View, own: impl Fn() -> Announcement) {
        let mut eager = BTreeSet::new();
        loop {
            self.exchange(own(), view);
            let listening = self.listening();
            if listening != eager {
                for replica in replicas.local() {
                    replica.replicate_eagerly_to(listening.iter().copied().collect());
                }
                eager = listening;
            }
            sleep(EXCHANGE_INTERVAL).await;
        }
    }

    /// The other nodes that should learn of commits at once.
    pub(super) fn listening(&self) -> BTreeSet<NodeId> {
        let mut listening = self.announcing(|peer| peer.is_listening);
        listening.remove(&self.own);
        listening
    }

    fn exchange(&self, own: Announcement, view: &View) {
        let Some(node) = self.node() else { return };
        if let Err(error) = node.announce(own.to_string()) {
            tracing::error!(%error, "cannot announce this node's status to its peers");
        }
        let alive = node.peers().into_iter().filter(|peer| peer.alive == Some(true) && !peer.is_witness);
        let announced =
            alive.map(|peer| (peer.node, Announcement::parse(&peer.announced.unwrap_or_default())));
        let now: SmallMap<_, _> = announced.chain([(self.own, own)]).collect();
        let mut stored = self.announced.write().unwrap_or_else(PoisonError::into_inner);
        let leads = |node| stored.get(node).map_or_default(|peer| peer.leads);
        let have_leaders_changed = now.iter().any(|(node, peer)| leads(node) != peer.leads);
        *stored = now;
        drop(stored);
        if have_leaders_changed {
            view.notify();
        }
    }
}
