//! The server's part in placement: it creates the shards of a new cluster, and restores those of an old one.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    GroupId, Node, NodeId,
    placement::{self, Host, HostError, Placement},
    service::Origin,
};
use tokio::{sync::Mutex, time::sleep};

use crate::{
    admin::{LocalNode, View},
    cluster::Setup,
    error::StartError,
    failure::Result,
    manifest::Manifest,
    node_context::Sharding,
    platform::Startup,
    restore::Source,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Opens, deletes and restores the shards of a node.
#[async_trait]
pub trait ShardHost: Host {
    /// A state machine that is not running yet.
    type Restored: Send + 'static;

    /// Loads one group from `source`, after the group has been [deleted](Host::delete). It may block, and is called
    /// for one group at a time.
    fn load(&self, group: GroupId, source: Source) -> Result<Self::Restored>;

    /// Like [`Host::open`], for what [`load`](Self::load) has returned.
    async fn start(
        &self,
        node: &Node,
        group: GroupId,
        origin: Origin,
        restored: Self::Restored,
    ) -> Result<(), HostError>;
}

/// Decides whether a shard is opened or restored.
pub(super) struct Restoring<H> {
    host: Arc<H>,
    setup: Setup,
    peer: String,
    local: LocalNode,
    /// Whether the stored manifest says that this node may lack groups.
    is_marked: AtomicBool,
    loading: Mutex<()>,
}

impl<H: ShardHost> Restoring<H> {
    pub(super) fn new(host: H, setup: Setup, manifest: &Manifest, local: LocalNode) -> Self {
        let peer = manifest.peer.clone();
        let is_marked = manifest.is_sharded().into();
        Self { host: Arc::new(host), setup, peer, local, is_marked, loading: Mutex::default() }
    }

    /// Only a restore creates a group whose voters are unconfirmed.
    async fn is_restored(&self, group: GroupId) -> Result<bool, HostError> {
        let sharding = self.local.context.sharding.subscribe().wait_for(Option::is_some).await?.clone();
        let map = sharding.as_ref().and_then(Sharding::map);
        Ok(map.is_some_and(|map| map.groups.get(&group).is_some_and(|entry| entry.is_unconfirmed)))
    }

    async fn load(&self, group: GroupId) -> Result<H::Restored, HostError> {
        let _loading = self.loading.lock().await;
        // An interrupted attempt may have left files.
        self.host.delete(group).await?;
        let host = Arc::clone(&self.host);
        let setup = self.setup.clone();
        let cluster = self.local.context.owner.cluster;
        let load = move || {
            let (location, source) = setup.open_source(cluster)?;
            host.load(group, source.start(&Startup::default()))
                .map_err(|error| StartError::restoring(location, error))
        };
        let restored = self.setup.prober.platform.blocking(load).await??;
        tracing::info!(%group, "restored a group");
        Ok(restored)
    }
}

#[async_trait]
impl<H: ShardHost> Host for Restoring<H> {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        if !matches!(origin, Origin::Members(_)) || !self.is_restored(group).await? {
            return self.host.open(node, group, origin).await;
        }
        if node.stored_groups().contains(&group) {
            return self.host.open(node, group, Origin::Join).await;
        }
        let restored = self.load(group).await?;
        self.host.start(node, group, Origin::Import { address: self.peer.clone() }, restored).await
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
        if !self.is_marked.load(Relaxed) {
            let local = self.local.clone();
            let mark = move || local.update_manifest(|stored| stored.sharded_if(true));
            self.setup.prober.platform.blocking(mark).await??;
            self.is_marked.store(true, Relaxed);
        }
        self.host.close(group).await
    }

    async fn delete(&self, group: GroupId) -> Result<(), HostError> {
        self.host.delete(group).await
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        self.host.bytes(group).await
    }

    async fn free_bytes(&self) -> u64 {
        self.host.free_bytes().await
    }
}

pub(super) fn register(
    local: &LocalNode,
    manifest: &Manifest,
    placement: Placement,
    is_permanent: bool,
) -> Placement {
    let groups = manifest.groups;
    let is_marked = manifest.is_sharded();
    local.context.sharding.send_replace(Some(Sharding {
        placement: placement.clone(),
        groups,
        is_permanent,
        is_marked,
    }));
    placement
}

/// Returns once the map has its groups, or at once if this node has no part in that.
pub(super) async fn create_shards(local: &LocalNode, view: &dyn View, setup: &Setup, manifest: &Manifest) {
    let Some(sharding) = local.sharding() else { return };
    let is_restored = manifest.is_sharded() && manifest.backup.is_some();
    // A node that has joined cannot know whether the cluster is being restored, so it leaves this to the others.
    let is_responsible = if sharding.is_permanent { !manifest.members.is_empty() } else { setup.is_sharded };
    let restorers = is_restored.then(|| manifest.members.keys().copied().map(NodeId).collect());
    let mut logged = String::new();
    while (is_responsible || is_restored)
        && let Err(error) = try_create(&sharding, view, setup, restorers.as_ref()).await
    {
        let why = error.to_string();
        if why != logged && sharding.placement.home().is_leader() {
            tracing::info!(why, "the cluster is not sharded yet");
            logged = why;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn try_create(
    sharding: &Sharding,
    view: &dyn View,
    setup: &Setup,
    restorers: Option<&BTreeSet<NodeId>>,
) -> Result<(), placement::Error> {
    let placement = &sharding.placement;
    let automatic = &setup.config.automatic;
    let map = placement.map().await?;
    if !map.groups.is_empty() {
        return Ok(());
    }
    let mut policy = map.policy;
    policy.voters = automatic.voters.map_or(policy.voters, usize::from);
    policy.replace_after = automatic.replace_after;
    match (map.is_enabled(), restorers) {
        (false, None) => return sharding.enable(policy, view.sharding_obstacle()).await,
        (false, Some(_)) => placement.enable(policy, []).await?,
        (true, _) if policy != map.policy => placement.set_policy(policy).await?,
        (true, _) => {}
    }
    match restorers.map(|all| (all, all.iter().find(|node| !map.nodes.contains_key(node)))) {
        Some((_, Some(node))) => {
            Err(placement::Error::Rejected(format!("node {node} has not joined the restore")))
        }
        Some((restorers, None)) => placement.restore_groups(sharding.shards(), restorers).await,
        None if sharding.is_permanent => placement.create_groups(sharding.shards()).await,
        // The cluster is being restored, and this node has joined it.
        None => Ok(()),
    }
}
