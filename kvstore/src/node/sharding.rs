//! Adapts a node of a cluster with several groups to the placement map.

use std::{collections::BTreeSet, sync::Arc};

use kvstore_engine::events::Feed;
use paxos::{NodeId, placement::Map};
use paxos_server::node::Starting;
use tokio::sync::watch;

use super::{
    config::Config,
    host::{FirstGroup, ReplicaHost},
};
use crate::{cluster::Cluster, program::Result, server::Server};

#[derive(Debug)]
pub(super) struct Sharding {
    cluster: Arc<Cluster>,
    map: watch::Receiver<Arc<Map>>,
    feed: Feed,
}

impl Sharding {
    /// `None` if the cluster has one group.
    pub(super) fn start(
        config: &Config,
        starting: &Starting,
        server: &Server,
        feed: Feed,
        map: watch::Receiver<Arc<Map>>,
    ) -> Result<Option<Self>> {
        let cluster = Arc::clone(&server.cluster);
        let Some(replica) = cluster.replicas.get(0).filter(|_| starting.groups > 1) else { return Ok(None) };
        let config = Arc::new(config.clone());
        let quota = Arc::clone(&server.services.quota);
        let host = ReplicaHost { config, cluster: Arc::clone(&cluster), quota, feed: feed.clone() };
        let map = starting.place(FirstGroup { replica, map }, host)?.watch();
        cluster.sharding.follow(map.clone());
        let sharding = Self { cluster, map, feed };
        sharding.adapt();
        Ok(Some(sharding))
    }

    pub(super) async fn run(&self) {
        let mut changes = self.map.clone();
        let mut known = (false, Vec::new());
        loop {
            let now = self.adapt();
            // Sizes change often, and a notification wakes all blocked clients.
            if std::mem::replace(&mut known, now) != known {
                self.cluster.view.notify();
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Applies the current map. Returns whether the cluster is sharded, and if so the voters of each group.
    fn adapt(&self) -> (bool, Vec<BTreeSet<NodeId>>) {
        let is_on = self.cluster.local().is_sharded();
        let map = Arc::clone(&self.map.borrow());
        self.cluster.sharding.set_on(is_on);
        self.feed.publish_only_for(is_on.then_some(self.cluster.settings.node));
        (is_on, map.groups.values().filter(|_| is_on).map(|entry| entry.voters.clone()).collect())
    }
}
