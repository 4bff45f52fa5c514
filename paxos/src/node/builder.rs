//! The builder for [`Node`].

use std::{boxed::Box, fmt, sync::Arc, time::SystemTime};

use super::{
    config::Config,
    discovery::Discovery,
    error::NodeError,
    running::Node,
    throttle::Throttled,
    timekeeper::{Distortion, WallClock},
};
use crate::{snapshot::SnapshotStore, storage::Storage, transport::Transport};

/// Configures a node. Create it with [`Node::builder`] and start the node with [`spawn`](Self::spawn).
#[must_use = "a builder does nothing before `spawn`"]
pub struct NodeBuilder<S, T> {
    pub(super) storage: S,
    pub(super) transport: T,
    pub(super) config: Config,
    pub(super) snapshots: Option<Arc<dyn SnapshotStore>>,
    pub(super) throttled: Throttled,
    pub(super) discovery: Option<Arc<dyn Discovery>>,
    pub(super) is_strict: bool,
    pub(super) is_witness: bool,
    pub(super) wall_clock: WallClock,
    pub(super) distortion: Option<Distortion>,
}

impl Node {
    /// Returns a builder: `Node::builder(storage, transport).config(..).spawn().await`.
    pub fn builder<S: Storage, T: Transport>(storage: S, transport: T) -> NodeBuilder<S, T> {
        NodeBuilder {
            storage,
            transport,
            config: Config::default(),
            snapshots: None,
            throttled: Throttled::Always,
            discovery: None,
            is_strict: false,
            is_witness: false,
            wall_clock: Arc::new(SystemTime::now),
            distortion: None,
        }
    }

    /// Starts a node with `config`. Use [`builder`](Self::builder) to add a snapshot store or discovery.
    pub async fn spawn<S: Storage, T: Transport>(
        config: Config,
        storage: S,
        transport: T,
    ) -> Result<Self, NodeError> {
        Self::builder(storage, transport).config(config).spawn().await
    }
}

impl<S: Storage, T: Transport> NodeBuilder<S, T> {
    /// Sets the configuration. The default is [`Config::default`].
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the snapshot store for all groups.
    ///
    /// Snapshots are taken as configured in [`Config::replica`](Config::replica); see
    /// [`snapshot_entries`](crate::core::Config::snapshot_entries) and the fields after it. The log is
    /// trimmed behind them, and a peer that needs trimmed entries is sent a snapshot. Without a store, no
    /// snapshots are taken and the log grows without bound.
    pub fn snapshots(mut self, store: impl SnapshotStore) -> Self {
        self.snapshots = Some(Arc::new(store));
        self
    }

    /// Applies [`max_snapshot_bytes_per_second`](Config::max_snapshot_bytes_per_second) only while this node
    /// applies commands or answers queries. An idle node then sends snapshots as fast as its peer accepts
    /// them. By default the limit always applies, which protects a network that other services share.
    pub fn throttle_snapshots_only_under_load(mut self) -> Self {
        self.throttled = Throttled::UnderLoad;
        self
    }

    /// Sets how to find peers when none is reachable, for example because all of them changed address while
    /// this node was down.
    ///
    /// The node checks for a reachable peer every two election timeouts. While there is none, it calls
    /// `discovery` with exponential backoff, capped at 30 seconds or two election timeouts, whichever is
    /// longer. The transport alternates between the discovered addresses and those in the memberships. A
    /// discovered address at which a peer responds stays in use until a membership gives that peer a
    /// different one, or the peer stops responding, which starts another search. Discovery never adds members:
    /// only the log defines the membership.
    ///
    /// ```
    /// # use paxos::{Node, NodeId, transport::Peer};
    /// # fn with<S: paxos::Storage, T: paxos::Transport>(builder: paxos::node::NodeBuilder<S, T>) {
    /// builder.discovery(async || vec![Peer { node: NodeId(2), address: "10.0.0.2:7101".into() }]);
    /// # }
    /// ```
    pub fn discovery(mut self, discovery: impl Discovery) -> Self {
        self.discovery = Some(Arc::new(discovery));
        self
    }

    /// Tightens the rules by which an empty replica gets its identity
    /// (`paxos/book/internals/protocol.md#identity`). Use it if every initial member adds each of its groups
    /// at startup.
    ///
    /// - After [`add_group`](Node::add_group), the first election always waits for an initial member that is
    ///   connected, because it may still be loading the group's data. By default, a node that is a member of another
    ///   group waits one election timeout.
    /// - Several empty initial members wait about a second for members that were added later, as a sole one does,
    ///   and do not bootstrap if one remembers them. That holds for all groups once one has found such a member.
    ///   To be in time, a replica without a leader sends its membership to each voter as soon as it connects.
    /// - After [`join_group`](Node::join_group), the node joins only a group whose member its
    ///   [`discovery`](Self::discovery) has found, and none without a discovery. By default it joins the first
    ///   that contacts it, which may be another cluster that still lists this node's address.
    pub const fn strict_bootstrap(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Makes the node a witness, which votes and keeps the log, but has no state machines and never leads. Start its
    /// groups with [`Node::witness_group`]. See `paxos/book/operations/witnesses.md` for the failures that it tolerates.
    ///
    /// A witness needs a [snapshot store](Self::snapshots), for headers only.
    /// Stores cannot change between a witness and a node with data: start with empty ones.
    pub const fn witness(mut self) -> Self {
        self.is_witness = true;
        self
    }

    /// Sets the wall clock that steers [cluster time](super::ClusterClock), and that peers see in
    /// [`PeerHealth::wall_clock`](super::PeerHealth::wall_clock). The default is [`SystemTime::now`]. Consensus
    /// never depends on it. A simulation uses this to give each node a virtual clock.
    pub fn wall_clock(mut self, now: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.wall_clock = Arc::new(now);
        self
    }

    /// Opens the store and starts the transport. The node has no groups until they are added. Must be called
    /// inside a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid or the store or transport cannot be started. Nothing is left
    /// running, and only the store's incarnation may have changed.
    pub async fn spawn(self) -> Result<Node, NodeError> {
        let builder = NodeBuilder {
            storage: Box::new(self.storage) as Box<dyn Storage>,
            transport: Box::new(self.transport) as Box<dyn Transport>,
            config: self.config,
            snapshots: self.snapshots,
            throttled: self.throttled,
            discovery: self.discovery,
            is_strict: self.is_strict,
            is_witness: self.is_witness,
            wall_clock: self.wall_clock,
            distortion: self.distortion,
        };
        Node::start(builder).await
    }
}

impl<S, T> fmt::Debug for NodeBuilder<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder")
            .field("config", &self.config)
            .field("snapshots", &self.snapshots.is_some())
            .finish_non_exhaustive()
    }
}
