//! Opens and deletes this node's replicas when placement moves them, and gives placement its map.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_engine::{Machine, Reply, codec::Header, events::Feed, eviction::GroupMemory, op};
use paxos::{
    Group, GroupId, Node, ProposeError,
    placement::{self, Home, Host, HostError, Map},
    service::Origin,
    sessions::Sessions,
};
use paxos_server::{Failure, backup::Source, node::ShardHost};
use tokio::sync::watch;

use super::{config::Config, groups::replicated, restore};
use crate::{
    cluster::{Cluster, Proposal, Replica, WriteError},
    coordinator::Quota,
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

#[derive(Clone)]
pub(super) struct ReplicaHost {
    pub(super) config: Arc<Config>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) quota: Arc<Quota>,
    pub(super) feed: Feed,
}

impl ReplicaHost {
    async fn blocking<T: Send + 'static, E: Into<HostError> + Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, HostError> {
        self.cluster.platform.blocking(work).await?.map_err(Into::into)
    }

    /// Blocks.
    fn open_machine(&self, group: GroupId) -> io::Result<Sessions<Machine>> {
        let machine = match self.cluster.value_store() {
            Some(store) => Machine::open(&store.cache, group.0, self.feed.clone())?,
            None => Machine::with_feed(self.feed.clone()),
        };
        // A new replica counts toward the memory limit from its first byte on.
        machine.report_to(self.quota.memory.tracker.clone());
        Ok(replicated(&self.config, machine))
    }

    fn free_memory(&self) -> u64 {
        self.quota.memory.usage().map_or(u64::MAX, |usage| usage.limit.saturating_sub(usage.used))
    }
}

#[async_trait]
impl ShardHost for ReplicaHost {
    type Restored = Sessions<Machine>;

    fn load(&self, group: GroupId, source: Source) -> Result<Self::Restored, Failure> {
        let mut machine = self.open_machine(group).map_err(Failure::error)?;
        let policy = self.quota.memory.policy();
        let free = self.free_memory();
        restore::load_group(
            &self.config,
            source,
            self.cluster.shards,
            group.0 as usize,
            &mut machine,
            policy,
            free,
        )?;
        Ok(machine)
    }

    async fn start(
        &self,
        node: &Node,
        group: GroupId,
        origin: Origin,
        machine: Self::Restored,
    ) -> Result<(), HostError> {
        self.cluster.add_replica(group.0 as usize, origin.start(node, group, machine).await?);
        Ok(())
    }
}

#[async_trait]
impl Host for ReplicaHost {
    /// Placement creates no groups here, except those of a restore.
    async fn open(&self, node: &Node, group: GroupId, _: Origin) -> Result<(), HostError> {
        let host = self.clone();
        self.start(node, group, Origin::Join, self.blocking(move || host.open_machine(group)).await?).await
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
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
        // A cache makes space for a replica by evicting.
        let memory = &self.quota.memory;
        let available =
            memory.usage().map_or(u64::MAX, |it| it.limit.saturating_sub(memory.unevictable_bytes()));
        available.min(if is_measured { disk } else { u64::MAX })
    }
}
