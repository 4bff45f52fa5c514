//! What an application receives while its node starts.

use std::{
    fmt,
    net::SocketAddr,
    path::Path,
    sync::{Arc, OnceLock},
};

use paxos::{
    Member, Node, NodeId, SnapshotStore,
    internal::{service::end_watches, tasks::spawn},
    placement::{self, Home, Placement},
    service::{Origin, Replica},
    storage::Owner,
    typed::Service,
};
use paxos_transports::{client, tcp::Security};

use super::{
    page::Page,
    sharding::{self, ShardHost},
};
use crate::{
    admin::LocalNode,
    cluster::Setup,
    config::Config,
    draining::Draining,
    error::StartError,
    failure::Result,
    manifest::Manifest,
    platform::Startup,
    restore::{Location, Phase, Source, Unread},
    state::{NodeState, Stage},
};

/// A node whose data directory is locked, and whose stores are open.
#[non_exhaustive]
pub struct Opening<'a> {
    /// The data directory.
    pub directory: &'a Path,
    /// The number of groups in the cluster.
    pub groups: u16,
    /// Whether the node may lack groups other than the first.
    pub is_sharded: bool,
    /// This node, as the only voter of a restored group.
    pub member: Member,
    /// The snapshots of all groups.
    pub snapshots: &'a dyn SnapshotStore,
    /// For reporting what takes long.
    pub startup: &'a Startup,
    pub(super) source: Option<(&'a Location, Unread)>,
    pub(super) is_stored: bool,
    /// Whether the cluster had other members when this node was created.
    pub(crate) has_peers: bool,
}

impl<'a> Opening<'a> {
    pub(super) fn new(
        directory: &'a Path,
        manifest: &Manifest,
        snapshots: &'a dyn SnapshotStore,
        startup: &'a Startup,
        source: Option<(&'a Location, Unread)>,
    ) -> Self {
        let groups = manifest.groups;
        let is_sharded = manifest.is_sharded();
        let member = Member::voter(NodeId(manifest.node), manifest.peer.clone());
        Self {
            directory,
            groups,
            is_sharded,
            member,
            snapshots,
            startup,
            source,
            is_stored: false,
            has_peers: manifest.members.len() != 1,
        }
    }

    /// Calls `load` if this node is the one that loads the data of a new cluster. If it is
    /// [sharded](Self::is_sharded), that is only the first group; a [`ShardHost`] loads the others.
    ///
    /// Keep the result for [`Origin::Import`], or else call [`mark_stored`](Self::mark_stored).
    pub fn restore<T>(&mut self, load: impl FnOnce(Source) -> Result<T>) -> Result<Option<T>> {
        let Some((location, source)) = self.source.take() else { return Ok(None) };
        Ok(Some(load(source.start(self.startup)).map_err(|error| StartError::restoring(location, error))?))
    }

    /// Records that the restored state is durable, as a snapshot of each group with [`member`](Self::member) as the
    /// only voter.
    pub const fn mark_stored(&mut self) {
        self.is_stored = true;
    }
}

/// A node that runs, but has no groups yet.
#[non_exhaustive]
pub struct Starting {
    /// The library's node. Do not keep a strong reference, which would block the shutdown.
    pub node: Arc<Node>,
    /// Administration and status.
    pub local: LocalNode,
    /// The ids of the cluster and of this node.
    pub owner: Owner,
    /// The cluster's name, or its id.
    pub cluster: String,
    /// The number of groups in the cluster.
    pub groups: u16,
    /// Whether the node may lack groups other than the first.
    pub is_sharded: bool,
    /// The advertised peer address.
    pub peer: String,
    /// The addresses at which the node looks for other members while it knows none.
    pub seeds: Vec<String>,
    /// The operators' port: the plaintext one, if there is one.
    pub http: Option<SocketAddr>,
    /// The password and the TLS settings of the peer port.
    pub security: Security,
    /// Serves handles in other processes. Use it for shards and untyped machines, and otherwise [`offer`](Self::offer).
    ///
    /// It needs [`Layout::accepts_handles`](super::Layout::accepts_handles), the built-in transport, and
    /// `--tls-peer-name` if the peers require TLS.
    pub clients: Option<client::Server>,
    pub(crate) page: OnceLock<Arc<dyn Page>>,
    pub(crate) config: Config,
    pub(crate) setup: Setup,
    pub(crate) manifest: Manifest,
}

impl Starting {
    /// How to start the groups that are on every node. If the node is [sharded](Self::is_sharded), only the first
    /// one is: it joins those others that it [stores](Node::stored_groups), or leaves them to placement.
    pub fn origin(&self) -> Origin {
        match self.manifest.restore_phase() {
            Phase::Loading => Origin::Import { address: self.peer.clone() },
            _ => self.manifest.initial_membership().map_or(Origin::Join, Origin::Members),
        }
    }

    /// Offers `replica` to the [`clients`](Self::clients), if there are any, once the node is
    /// [prepared](super::Running::prepare) and any restore is complete. A shutdown ends its watches and feeds.
    pub fn offer<S: Service>(&self, replica: &Replica<S>) {
        let replica = replica.clone();
        let clients = self.clients.clone();
        let mut state = self.local.context.state.watch();
        spawn(async move {
            let serves = |it: &NodeState| {
                it.admits_clients() && matches!(it.stage, Stage::Joining { .. } | Stage::Serving)
            };
            if state
                .wait_for(|it| serves(it) || it.stage == Stage::Stopping)
                .await
                .is_ok_and(|it| serves(&it))
            {
                clients.inspect(|clients| clients.serve_replica(&replica));
            }
            Draining(state).wait().await;
            end_watches(&replica);
        });
    }

    /// Lets the cluster be sharded, with the placement map inside the state machine of the first group.
    pub fn place(&self, home: impl Home, host: impl ShardHost) -> Result<Placement> {
        let host = sharding::Restoring::new(host, self.setup.clone(), &self.manifest, self.local.clone());
        let placement = Placement::embed(&self.node, home, self.placement_config(), host);
        Ok(sharding::register(&self.local, &self.manifest, placement.map_err(StartError::Consensus)?, false))
    }

    /// Starts a first group that holds nothing but the map, and the stored shards.
    pub(crate) async fn start_placement(&self, host: impl ShardHost) -> Result<Placement> {
        let host = sharding::Restoring::new(host, self.setup.clone(), &self.manifest, self.local.clone());
        let placement = Placement::start(&self.node, self.origin(), self.placement_config(), host).await;
        Ok(sharding::register(
            &self.local,
            &self.manifest,
            placement.map_err(|it| StartError::Group(0, it))?,
            true,
        ))
    }

    fn placement_config(&self) -> placement::Config {
        let mut config = placement::Config::default();
        config.home = crate::shards::HOME;
        config.zone.clone_from(&self.setup.config.automatic.zone);
        config
    }
}

impl fmt::Debug for Opening<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opening").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl fmt::Debug for Starting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Starting").field("owner", &self.owner).finish_non_exhaustive()
    }
}
