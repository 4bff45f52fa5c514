//! Opens and deletes this node's shards when placement moves them.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use paxos::{
    GroupId, Node, directory,
    placement::{Host, HostError, Map},
    service::Origin,
};
use tokio::{
    sync::{SetOnce, watch},
    task::spawn_blocking,
};

use super::{restore, state::Parts};
use crate::{
    backup::ReplayMachines,
    common::node::Tasks,
    state::{Opened, Running},
};

struct Shard {
    replica: Arc<dyn Running>,
    is_offered: Arc<AtomicBool>,
    _preparation: Tasks,
}

/// The open shards of a node.
pub(super) struct Table {
    pub(super) parts: Parts,
    replicas: Mutex<BTreeMap<GroupId, Shard>>,
    pub(super) map: SetOnce<watch::Receiver<Arc<Map>>>,
    pub(super) accepts_clients: Arc<SetOnce<()>>,
    /// Why a shard could not be prepared.
    pub(super) failure: Arc<SetOnce<String>>,
    /// Shards are restored one at a time, because they share the scratch directory.
    restoring: tokio::sync::Mutex<()>,
}

impl Table {
    pub(super) fn new(parts: Parts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            replicas: Mutex::default(),
            map: SetOnce::new(),
            accepts_clients: Arc::default(),
            failure: Arc::default(),
            restoring: tokio::sync::Mutex::default(),
        })
    }

    fn replicas(&self) -> MutexGuard<'_, BTreeMap<GroupId, Shard>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<dyn Running>> {
        self.replicas().get(&group).map(|shard| Arc::clone(&shard.replica))
    }

    pub(super) fn is_offered(&self, group: GroupId) -> bool {
        self.replicas().get(&group).is_some_and(|shard| shard.is_offered.load(Relaxed))
    }

    /// Offers the replica to clients once it is prepared and votes.
    fn insert(&self, replica: Arc<dyn Running>) {
        let (group, tasks, is_offered) =
            (replica.group().id(), Tasks::default(), Arc::<AtomicBool>::default());
        let (running, offered) = (Arc::clone(&replica), Arc::clone(&is_offered));
        let (accepts_clients, failure) = (Arc::clone(&self.accepts_clients), Arc::clone(&self.failure));
        let clients = self.parts.clients.clone();
        tasks.spawn(async move {
            accepts_clients.wait().await;
            if let Err(why) = running.prepare().await {
                return drop(failure.set(format!("group {group}: {why}")));
            }
            // A learner would forward writes to a restored group whose only voter does not serve yet.
            let (own, mut membership) = (running.group().node(), running.group().membership());
            if membership.wait_for(|now| now.voters().any(|voter| voter == own)).await.is_err() {
                return;
            }
            running.offer(&clients);
            offered.store(true, Relaxed);
        });
        self.replicas().insert(group, Shard { replica, is_offered, _preparation: tasks });
    }

    async fn restore(&self, group: GroupId) -> Result<Box<dyn Opened<()>>, HostError> {
        let _restoring = self.restoring.lock().await;
        let (Parts { setup, open, data, .. }, scratch) = (self.parts.clone(), self.parts.data.scratch());
        let load = move || {
            let machines = ReplayMachines::for_shard(open, data, group);
            let loaded = restore::load(&setup, machines, group).map_err(|error| format!("{error:#}"));
            remove(&scratch.root)?;
            Ok(loaded?)
        };
        spawn_blocking(load).await?
    }
}

pub(super) struct ShardHost(pub(super) Arc<Table>);

#[async_trait]
impl Host for ShardHost {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        let Self(table) = self;
        // Only a restore creates a group whose voters are unconfirmed.
        let is_restored = matches!(origin, Origin::Members(_))
            && table.map.wait().await.borrow().groups.get(&group).is_some_and(|entry| entry.is_unconfirmed);
        let (opened, origin) = if is_restored && !node.stored_groups().contains(&group) {
            (table.restore(group).await?, Origin::Import { address: table.parts.manifest.peer.clone() })
        } else {
            let (open, data) = (Arc::clone(&table.parts.open), table.parts.data.shard(group));
            let open = move || directory::create(&data.root).and_then(|()| open(&data));
            (spawn_blocking(open).await??, if is_restored { Origin::Join } else { origin })
        };
        table.insert(opened.start(node, group, origin).await?.1);
        Ok(())
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
        self.0.replicas().remove(&group);
        Ok(())
    }

    async fn delete(&self, group: GroupId) -> Result<(), HostError> {
        let root = self.0.parts.data.shard(group).root;
        Ok(spawn_blocking(move || remove(&root)).await??)
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        let data = self.0.parts.data.clone();
        spawn_blocking(move || data.shard_bytes(group)).await.unwrap_or_default()
    }

    /// A replica arrives as a snapshot, which needs as much space again.
    async fn free_bytes(&self) -> u64 {
        let root = self.0.parts.data.root.clone();
        let disk = spawn_blocking(move || directory::disk_space(&root)).await;
        disk.ok().flatten().map_or(u64::MAX, |disk| disk.free / 2)
    }
}

/// Durably removes a directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => path.parent().filter(|parent| parent.exists()).map_or(Ok(()), directory::sync),
    }
}
