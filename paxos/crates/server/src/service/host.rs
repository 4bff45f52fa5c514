//! Opens and deletes this node's shards when placement moves them.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use paxos::{
    GroupId, Node,
    internal::{SmallMap, directory, tasks::spawn_blocking},
    placement::{self, HostError},
    service::Origin,
};
use paxos_transports::client;

use super::{
    directory::DataDir,
    replay::ReplayMachines,
    state::{Open, Opened, Serving},
};
use crate::{
    admin::LocalNode,
    failure::{Failure, Result},
    node::{ShardHost, Starting},
    platform::Startup,
    restore::Source,
    state::NodeState,
    tasks::Tasks,
};

struct Shard {
    replica: Arc<dyn Serving>,
    is_offered: Arc<AtomicBool>,
    _preparation: Tasks,
}

/// The open shards of a node. Clones share them.
#[derive(Clone)]
pub(super) struct Host {
    local: LocalNode,
    data: DataDir,
    open: Open<()>,
    clients: client::Server,
    resets_time: bool,
    shards: Arc<Mutex<SmallMap<GroupId, Shard>>>,
}

impl Host {
    pub(super) fn new(starting: &Starting, data: DataDir, open: Open<()>, clients: client::Server) -> Self {
        Self {
            local: starting.local.clone(),
            data,
            open,
            clients,
            resets_time: starting.config.node.restore_reset_time,
            shards: Arc::default(),
        }
    }

    fn shards(&self) -> MutexGuard<'_, SmallMap<GroupId, Shard>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<dyn Serving>> {
        self.shards().get(&group).map(|shard| Arc::clone(&shard.replica))
    }

    pub(super) fn is_offered(&self, group: GroupId) -> bool {
        self.shards().get(&group).is_some_and(|shard| shard.is_offered.load(Relaxed))
    }

    /// Offers the replica to clients once it is prepared and votes.
    fn insert(&self, replica: Arc<dyn Serving>) {
        let group = replica.group().id();
        let tasks = Tasks::default();
        let is_offered = Arc::<AtomicBool>::default();
        let serving = Arc::clone(&replica);
        let offered = Arc::clone(&is_offered);
        let local = self.local.clone();
        let clients = self.clients.clone();
        tasks.spawn(async move {
            local.context.state.wait_for(NodeState::admits_clients).await;
            if let Err(why) = serving.prepare().await {
                return local.halt(format_args!("group {group}: {why}"));
            }
            // A learner would forward writes to a restored group whose only voter does not serve yet.
            let own = serving.group().node();
            let mut membership = serving.group().membership();
            if membership.wait_for(|now| now.voters().any(|voter| voter == own)).await.is_ok() {
                serving.offer(&clients);
                offered.store(true, Relaxed);
            }
        });
        self.shards().insert(group, Shard { replica, is_offered, _preparation: tasks });
    }
}

#[async_trait]
impl placement::Host for Host {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        let open = Arc::clone(&self.open);
        let data = self.data.shard(group);
        let opened =
            spawn_blocking(move || directory::create(&data.root).and_then(|()| open(&data))).await??;
        self.start(node, group, origin, opened).await
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
        self.shards().remove(&group);
        Ok(())
    }

    async fn delete(&self, group: GroupId) -> Result<(), HostError> {
        let root = self.data.shard(group).root;
        Ok(spawn_blocking(move || remove(&root)).await??)
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        let data = self.data.clone();
        spawn_blocking(move || data.shard_bytes(group)).await.unwrap_or_default()
    }

    /// A replica arrives as a snapshot, which needs as much space again.
    async fn free_bytes(&self) -> u64 {
        let root = self.data.root.clone();
        let disk = spawn_blocking(move || directory::disk_space(&root)).await;
        disk.ok().flatten().map_or(u64::MAX, |disk| disk.free / 2)
    }
}

#[async_trait]
impl ShardHost for Host {
    type Restored = Box<dyn Opened<()>>;

    fn load(&self, group: GroupId, source: Source) -> Result<Self::Restored> {
        let machines = ReplayMachines::for_shard(Arc::clone(&self.open), self.data.clone(), group);
        let loaded = machines.load(self.local.context.program, Some(group), source, &Startup::default());
        remove(&self.data.scratch().root).map_err(Failure::error)?;
        let mut loaded = loaded?;
        if self.resets_time {
            loaded.set_time_back_to(self.local.context.prober.platform.unix_time().as_millis() as u64);
        }
        Ok(loaded)
    }

    async fn start(
        &self,
        node: &Node,
        group: GroupId,
        origin: Origin,
        opened: Self::Restored,
    ) -> Result<(), HostError> {
        self.insert(opened.start(node, group, origin).await?.1);
        Ok(())
    }
}

/// Durably removes a directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    directory::remove(path)?;
    path.parent().filter(|parent| parent.exists()).map_or(Ok(()), directory::sync)
}
