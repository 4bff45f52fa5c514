//! Opens and deletes this node's replicas when placement moves them, and gives placement its map.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_engine::{Machine, Reply, codec::Header, events::Feed, eviction::GroupMemory, op};
use paxos::{
    Group, GroupId, Node, ProposeError,
    placement::{self, Home, Host, HostError, Map},
    service::Origin,
    sessions::Sessions,
};
use paxos_server::common::node::Manifest;
use tokio::sync::{Mutex, watch};

use super::{config::Config, restore, server::replicated, values::with_scratch_cache};
use crate::{
    cluster::{Cluster, Proposal, Replica, WriteError},
    coordinator::Quota,
    program::KVSTORE,
};

#[derive(Debug)]
pub(super) struct FirstGroup {
    pub(super) replica: Arc<Replica>,
    pub(super) map: watch::Receiver<Arc<Map>>,
}

#[async_trait]
impl Home for FirstGroup {
    fn group(&self) -> &Group {
        self.replica.group()
    }

    fn map(&self) -> watch::Receiver<Arc<Map>> {
        self.map.clone()
    }

    async fn propose(&self, record: Bytes) -> Result<(), placement::Error> {
        match self.replica.write(Proposal::encode(Header::default(), op::PLACE.code, [&record[..]])).await {
            Ok(reply) => match Reply::of(&reply) {
                Reply::Error(why) => {
                    Err(placement::Error::Rejected(why.to_string().trim_start_matches("ERR ").into()))
                }
                _ => Ok(()),
            },
            Err(WriteError::Proposal(error)) => Err(error.into()),
            Err(_) => Err(ProposeError::Unknown.into()),
        }
    }
}

pub(super) struct ReplicaHost {
    config: Arc<Config>,
    manifest: Arc<Manifest>,
    cluster: Arc<Cluster>,
    quota: Arc<Quota>,
    feed: Feed,
    /// Whether the stored manifest says that this node may lack groups.
    is_marked: AtomicBool,
    /// Groups are restored one at a time, because they share the temporary value store.
    restoring: Mutex<()>,
}

impl ReplicaHost {
    pub(super) fn new(
        config: &Config,
        manifest: &Manifest,
        cluster: Arc<Cluster>,
        quota: Arc<Quota>,
        feed: Feed,
    ) -> Self {
        Self {
            config: Arc::new(config.clone()),
            manifest: Arc::new(manifest.clone()),
            is_marked: manifest.is_sharded().into(),
            restoring: Mutex::default(),
            cluster,
            quota,
            feed,
        }
    }

    async fn blocking<T: Send + 'static, E: Into<HostError> + Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, HostError> {
        self.cluster.platform.blocking(work).await?.map_err(Into::into)
    }

    async fn open_machine(&self, group: GroupId) -> Result<Sessions<Machine>, HostError> {
        let feed = self.feed.clone();
        let machine = match self.cluster.value_store().map(|store| store.cache.clone()) {
            Some(cache) => self.blocking(move || Machine::open(&cache, group.0, feed)).await?,
            None => Machine::with_feed(feed),
        };
        // A new replica counts toward the memory limit from its first byte on.
        machine.report_to(self.quota.memory.tracker.clone());
        Ok(replicated(&self.config, machine))
    }

    async fn restore(&self, node: &Node, group: GroupId) -> Result<Group, HostError> {
        let _restoring = self.restoring.lock().await;
        // An interrupted attempt may have left values.
        self.delete(group).await?;
        let (config, manifest) = (Arc::clone(&self.config), Arc::clone(&self.manifest));
        let (mut machine, limit) =
            (self.open_machine(group).await?, (self.quota.memory.policy(), self.free_memory()));
        let load = move || {
            let target = (group.0 as usize, &mut machine);
            with_scratch_cache(&config, config.value_engine()?, |cache| {
                restore::load_group(&config, &manifest, target, limit, cache)
            })??;
            Ok::<_, HostError>(machine)
        };
        Ok(node.bootstrap_group(group, &self.manifest.peer, self.blocking(load).await?).await?)
    }

    fn free_memory(&self) -> u64 {
        self.quota.memory.usage().map_or(u64::MAX, |usage| usage.limit.saturating_sub(usage.used))
    }
}

#[async_trait]
impl Host for ReplicaHost {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        // Placement creates no groups here, except those of a restore.
        let started = if matches!(origin, Origin::Members(_)) && !node.stored_groups().contains(&group) {
            self.restore(node, group).await?
        } else {
            node.join_group(group, self.open_machine(group).await?).await?
        };
        self.cluster.add_replica(group.0 as usize, started);
        Ok(())
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
        if !self.is_marked.load(Relaxed) {
            let directory = self.config.data_dir.clone();
            self.blocking(move || Manifest::update(KVSTORE, &directory, |stored| stored.sharded_if(true)))
                .await?;
            self.is_marked.store(true, Relaxed);
        }
        self.cluster.remove_replica(group.0 as usize);
        Ok(())
    }

    async fn delete(&self, group: GroupId) -> Result<(), HostError> {
        match self.cluster.value_store().map(|store| store.cache.clone()) {
            Some(cache) => self.blocking(move || cache.erase(group.0)).await,
            None => Ok(()),
        }
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        let replica = self.cluster.replicas.get(group.0 as usize);
        replica.and_then(|replica| replica.memory.get().map(GroupMemory::used)).unwrap_or_default()
    }

    async fn free_bytes(&self) -> u64 {
        let usage = &self.quota.usage;
        let is_measured = usage.disk_free.get() + usage.disk_used.get() > 0;
        // A replica arrives as a snapshot, and the next one needs as much space again.
        let disk = usage.disk_free.get().saturating_sub(usage.disk_reserve.get()) / 2;
        self.free_memory().min(if is_measured { disk } else { u64::MAX })
    }
}
