//! The state of a sharded service on one node.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use paxos::{
    Group, GroupId, Node, NodeId,
    placement::{self, Map, Placement, Policy},
    service::Origin,
};
use paxos_transports::client;
use tokio::time::sleep;

use super::host::{ShardHost, Table};
use crate::{
    common::{
        admin::placement::Sharding,
        failure::{Failure, Result},
        node::{Manifest, Setup, StartError},
    },
    data_dir::DataDir,
    state::{Open, Running},
};

pub(crate) const HOME: GroupId = GroupId(0);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What a node needs to open its shards.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) setup: Setup,
    pub(crate) manifest: Manifest,
    pub(crate) data: DataDir,
    pub(crate) open: Open<()>,
    pub(crate) clients: client::Server,
}

pub(crate) struct Sharded {
    placement: Placement,
    table: Arc<Table>,
}

impl Sharded {
    /// Starts the home group, and opens the stored shards.
    pub(crate) async fn start(node: &Arc<Node>, parts: Parts) -> Result<Self> {
        let mut config = placement::Config::default();
        (config.home, config.zone) = (HOME, parts.setup.config.automatic.zone.clone());
        let origin = parts.manifest.initial_membership().map_or(Origin::Join, Origin::Members);
        let table = Table::new(parts);
        if table.parts.manifest.backup.is_none() {
            let _ = table.accepts_clients.set(());
        }
        let placement = Placement::start(node, origin, config, ShardHost(Arc::clone(&table))).await;
        let placement = placement.map_err(|error| StartError::Group(HOME.0, error))?;
        let _ = table.map.set(placement.watch());
        table.parts.clients.redirect_with(&placement);
        Ok(Self { placement, table })
    }

    pub(crate) const fn home(&self) -> &Group {
        self.placement.home()
    }

    fn map(&self) -> Arc<Map> {
        Arc::clone(&self.placement.watch().borrow())
    }

    fn shards(&self) -> impl ExactSizeIterator<Item = GroupId> + use<> {
        (1..u32::from(self.table.parts.manifest.groups)).map(GroupId)
    }

    pub(crate) fn administration(&self) -> Sharding {
        Sharding {
            placement: self.placement.clone(),
            groups: self.table.parts.manifest.groups,
            obstacle: None,
            is_permanent: true,
        }
    }

    /// The replicas that vote, without those that are arriving or leaving.
    pub(crate) fn serving(&self) -> Vec<Arc<dyn Running>> {
        let (map, own) = (self.map(), self.home().node());
        let has_left = |replica: &Arc<dyn Running>| {
            let membership = replica.group().membership();
            let now = membership.borrow();
            now.member(own).is_none() && now.removed.contains(&own)
        };
        map.groups_on(own).filter_map(|group| self.table.get(group)).filter(|it| !has_left(it)).collect()
    }

    /// Names the shards that this node should serve, but does not.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let map = self.map();
        let pending = map.groups_on(self.home().node()).filter(|group| !self.table.is_offered(*group));
        let groups = pending.map(|group| group.to_string()).reduce(|all, group| all + ", " + &group)?;
        Some(format!("these groups are not open yet, or wait for a leader or a migration: {groups}"))
    }

    /// Returns once all shards exist. After a restore, each must also be on a majority of its voters, because a
    /// single one would acknowledge writes alone.
    pub(crate) async fn prepare(&self) {
        let (manifest, mut logged) = (&self.table.parts.manifest, String::new());
        let is_copied = |map: &Map| {
            let needed = map.policy.voters.min(manifest.members.len()).min(Policy::default().voters);
            map.groups.values().all(|entry| !entry.is_unconfirmed && entry.voters.len() > needed / 2)
        };
        loop {
            let map = self.map();
            if map.groups.len() < self.shards().len() {
                if let Err(error) = self.create_shards(&map).await
                    && std::mem::replace(&mut logged, error.to_string()) != logged
                {
                    tracing::info!(why = logged, "the shards do not exist yet");
                }
            } else if manifest.backup.is_none() || is_copied(&map) {
                let _ = self.table.accepts_clients.set(());
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// A node that has joined cannot know whether the cluster is being restored, so it leaves this to the others.
    async fn create_shards(&self, local: &Map) -> Result<(), placement::Error> {
        let Parts { manifest, setup, .. } = &self.table.parts;
        if manifest.members.is_empty() || !self.placement.map().await?.groups.is_empty() {
            return Ok(());
        }
        let (automatic, mut policy) = (&setup.config.automatic, local.policy);
        policy.voters = automatic.voters.map_or(policy.voters, usize::from);
        policy.replace_after = automatic.replace_after;
        if policy != local.policy {
            self.placement.set_policy(policy).await?;
        }
        if manifest.backup.is_none() {
            return self.placement.create_groups(self.shards()).await;
        }
        let restorers: BTreeSet<_> = manifest.members.keys().copied().map(NodeId).collect();
        match restorers.iter().find(|node| !local.nodes.contains_key(node)) {
            Some(node) => Err(placement::Error::Rejected(format!("node {node} has not joined the restore"))),
            None => self.placement.restore_groups(self.shards(), &restorers).await,
        }
    }

    /// Waits until a shard cannot be prepared, for example because a migration has failed.
    pub(crate) async fn failed(&self) -> Failure {
        Failure::error(self.table.failure.wait().await)
    }

    /// Releases the node, so that it can be shut down.
    pub(crate) async fn stop(&self) {
        self.placement.stop().await;
    }
}
