//! Runs placement on a node of a cluster with several groups, and adapts the node when it is enabled or disabled.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use kvstore_engine::events::Feed;
use paxos::{
    GroupId, NodeId,
    placement::{self, Map, Placement, Policy},
};
use paxos_server::common::node::{Manifest, StartError};
use tokio::{sync::watch, time::sleep};

use super::{
    config::Config,
    host::{FirstGroup, ReplicaHost},
};
use crate::{
    admin,
    cluster::{Cluster, Replica},
    server::Server,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Dropping it stops placement on this node.
pub(super) struct Sharding {
    cluster: Arc<Cluster>,
    placement: Placement,
    feed: Feed,
    /// Whether the node may have lacked groups when it started.
    is_marked: bool,
    /// Present if this node shards a cluster that has never been sharded.
    policy: Option<Policy>,
    /// The initial members, if this node is the first of them and they restore a backup together.
    restorers: Option<BTreeSet<NodeId>>,
}

impl Sharding {
    /// `None` if the cluster has one group.
    pub(super) fn start(
        (config, manifest): (&Config, &Manifest),
        node: &Arc<paxos::Node>,
        server: &Server,
        feed: Feed,
        map: watch::Receiver<Arc<Map>>,
    ) -> Result<Option<Self>, StartError> {
        let cluster = Arc::clone(&server.cluster);
        let Some(replica) = cluster.replicas.get(0).filter(|_| manifest.groups > 1) else { return Ok(None) };
        let host =
            ReplicaHost::new(config, manifest, cluster.clone(), server.services.quota.clone(), feed.clone());
        let mut settings = placement::Config::default();
        settings.zone.clone_from(&config.automatic.zone);
        let placement = Placement::embed(node, FirstGroup { replica, map }, settings, host)
            .map_err(StartError::Consensus)?;
        cluster.sharding.set_placement(Some(placement.clone()));

        let is_restored = manifest.is_sharded() && manifest.backup.is_some();
        cluster.sharding.awaits_copies.store(is_restored, Relaxed);
        let restorers = (is_restored && manifest.is_first_member())
            .then(|| manifest.members.keys().copied().map(NodeId).collect());
        let mut policy = Policy::default();
        policy.voters = config.automatic.voters.map_or(policy.voters, usize::from);
        policy.replace_after = config.automatic.replace_after;
        let policy = (config.sharded && !is_restored || restorers.is_some()).then_some(policy);
        let sharding = Self { cluster, placement, feed, is_marked: manifest.is_sharded(), policy, restorers };
        sharding.adapt();
        Ok(Some(sharding))
    }

    /// Never returns.
    pub(super) async fn run(self) {
        let follow = async {
            let (mut changes, mut voters) = (self.placement.watch(), Vec::new());
            loop {
                let now = self.adapt();
                // Sizes change often, and a notification wakes all blocked clients.
                if std::mem::replace(&mut voters, now) != voters {
                    self.cluster.view.notify();
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(follow, self.shard_new_cluster());
        std::future::pending::<()>().await;
    }

    /// Applies the current map. Returns the voters of each group, and nothing if the cluster is not sharded.
    fn adapt(&self) -> Vec<BTreeSet<NodeId>> {
        let (map, cluster) = (Arc::clone(&self.placement.watch().borrow()), &self.cluster);
        let is_on = map.is_enabled() || self.is_marked && !map.was_disabled();
        cluster.sharding.set_on(is_on);
        self.feed.publish_only_for(is_on.then_some(cluster.settings.node));
        let needed = map.policy.voters.min(map.nodes.len());
        let is_copied = map.groups.len() + 1 == cluster.replicas.groups()
            && map.groups.values().all(|entry| !entry.is_unconfirmed && entry.voters.len() > needed / 2);
        if is_copied || !is_on {
            cluster.sharding.awaits_copies.store(false, Relaxed);
        }
        map.groups.values().filter(|_| is_on).map(|entry| entry.voters.clone()).collect()
    }

    /// Implements `--sharded`.
    async fn shard_new_cluster(&self) {
        let Some(policy) = self.policy else { return };
        let mut logged = String::new();
        while let Err(error) = self.try_shard(policy).await {
            let why = error.to_string();
            if why != logged && self.cluster.replicas.first().is_some_and(Replica::is_leader) {
                tracing::info!(why, "the cluster is not sharded yet");
                logged = why;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn try_shard(&self, policy: Policy) -> Result<(), placement::Error> {
        let (map, groups) = (self.placement.map().await?, self.cluster.replicas.groups() as u32);
        if !map.groups.is_empty() {
            return Ok(());
        }
        let Some(restorers) = &self.restorers else {
            return match admin::sharding(&self.cluster) {
                Some(sharding) => sharding.enable(policy).await,
                None => Ok(()),
            };
        };
        if !map.is_enabled() {
            self.placement.enable(policy, []).await?;
        }
        match restorers.iter().find(|node| !map.nodes.contains_key(node)) {
            Some(node) => Err(placement::Error::Rejected(format!("node {node} has not joined the restore"))),
            None => self.placement.restore_groups((1..groups).map(GroupId), restorers).await,
        }
    }
}

impl Drop for Sharding {
    fn drop(&mut self) {
        self.cluster.sharding.set_placement(None);
    }
}
