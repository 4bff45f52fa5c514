//! The components of the cluster layer, and the queries that involve several of them.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::future::join_all;
use kvstore_engine::{HASH_SLOTS, NodeAddresses, Shards, Totals};
use paxos::{
    NodeId,
    node::{Group, GroupStatus},
};
use tokio::time::timeout;

use super::{
    announcement::Announcement,
    availability::AvailabilityMonitor,
    calls::Calls,
    clock::ClusterClock,
    copies::Copies,
    directory::Directory,
    expiry::Expiry,
    functions::repair_functions,
    peers::Peers,
    replica::Replica,
    topology::{SlotRange, Topology},
    version::VersionGate,
    view::View,
};
use crate::{
    net::ListenerKind,
    platform::Platform,
    settings::{ClusterMode, Route, Settings},
    values::ValueStore,
};

/// The cluster as this node sees it.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) platform: Arc<dyn Platform>,
    mode: ClusterMode,
    /// Maps every key to an index into `replicas`.
    pub(crate) shards: Shards,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) peers: Peers,
    pub(crate) calls: Arc<Calls>,
    pub(crate) copies: Copies,
    pub(crate) directory: Directory,
    pub(crate) view: View,
    pub(crate) availability: AvailabilityMonitor,
    pub(crate) version: VersionGate,
    pub(crate) clock: ClusterClock,
    pub(crate) expiry: Expiry,
    value_store: OnceLock<Arc<ValueStore>>,
}

impl Cluster {
    pub(crate) fn new(
        settings: Settings,
        mode: ClusterMode,
        groups: Vec<Group>,
        platform: Arc<dyn Platform>,
    ) -> Self {
        let replica = |group| Replica::new(group, settings.request_timeout, Arc::clone(&platform));
        Self {
            mode,
            shards: Shards::new(u16::try_from(groups.len()).unwrap_or(Shards::MAX_GROUPS)),
            view: View::new(groups.len()),
            replicas: groups.into_iter().map(replica).collect(),
            peers: Peers::new(settings.node),
            calls: Arc::new(Calls::new(settings.request_timeout)),
            copies: Copies::default(),
            directory: Directory::new(settings.node, settings.addresses.clone()),
            availability: AvailabilityMonitor::default(),
            version: VersionGate::default(),
            clock: ClusterClock::new(Arc::clone(&platform)),
            expiry: Expiry::default(),
            value_store: OnceLock::new(),
            settings,
            platform,
        }
    }

    /// Called before clients are served, if the replicas keep values on disk.
    pub(crate) fn set_value_store(&self, store: Arc<ValueStore>) {
        for replica in &self.replicas {
            let _ = replica.value_cache.set(store.cache.clone());
        }
        let _ = self.value_store.set(store);
    }

    /// `None` without `--value-cache`.
    pub(crate) fn value_store(&self) -> Option<&ValueStore> {
        self.value_store.get().map(Arc::as_ref)
    }

    /// Runs the background tasks of this layer. Never returns.
    pub(crate) async fn run(
        &self,
        quorum_loss_timeout: Duration,
        announcement: impl Fn() -> Announcement,
        on_unavailable: impl Fn(&str),
    ) {
        tokio::join!(
            join_all(self.replicas.iter().map(Replica::connect)),
            self.view.run(&self.replicas, &*self.platform),
            self.availability.run(&self.replicas, &self.view, quorum_loss_timeout, on_unavailable),
            self.peers.run(&self.replicas, announcement),
            self.version.run(&self.replicas, &self.peers),
            repair_functions(self.settings.node, &self.replicas, &self.view, &self.calls),
            self.expiry.run(self.settings.node, &self.replicas, &self.clock, &self.peers, &self.version),
        );
    }

    /// Announces this node's addresses and learns those of the others. Never returns.
    pub(crate) async fn maintain_directory(&self) {
        if let Some(first) = self.replicas.first() {
            self.directory.run(first, &self.view).await;
        }
    }

    pub(crate) async fn statuses(&self) -> Vec<GroupStatus> {
        join_all(self.replicas.iter().map(Replica::status)).await
    }

    /// The size of each local replica; `None` for one that cannot be read.
    pub(crate) async fn totals(&self) -> Vec<Option<Totals>> {
        join_all(self.replicas.iter().map(Replica::totals)).await
    }

    /// The same for monitoring, which must not wait for a long command.
    pub(crate) async fn recent_totals(&self) -> Vec<Option<Totals>> {
        join_all(self.replicas.iter().map(Replica::recent_totals)).await
    }

    /// The leader of a group, or the previous one during an election.
    fn last_leader(&self, group: usize) -> Option<NodeId> {
        self.replicas[group].leader().map(|ballot| ballot.node).or_else(|| self.view.last_leader(group))
    }

    /// After startup, waits until every group has had a leader whose address is known, at most for the
    /// request timeout.
    pub(crate) async fn wait_for_leaders(&self) {
        let has_address = |node| node == self.settings.node || self.directory.announced(node).is_some();
        let are_known =
            || (0..self.replicas.len()).all(|group| self.last_leader(group).is_some_and(has_address));
        let mut changes = self.view.subscribe();
        if !are_known() && self.availability.is_serving() {
            let known = async { while changes.changed().await.is_ok() && !are_known() {} };
            let _ = timeout(self.settings.request_timeout, known).await;
        }
    }

    /// The number of the first group's voters that are not known to be down, and its total number of voters.
    pub(crate) fn voters_up(&self) -> (usize, usize) {
        let voters = self.replicas.first().map(Replica::voters).unwrap_or_default();
        let down = self.peers.down();
        (voters.iter().filter(|voter| !down.contains(voter)).count(), voters.len())
    }

    /// Another member of a group to redirect clients to, preferably its leader.
    pub(crate) fn other_member(&self, group: usize, listener: ListenerKind) -> Option<NodeAddresses> {
        let members = self.replicas[group].members();
        let leader = self.last_leader(group).filter(|leader| members.contains(leader));
        let others = members.iter().copied().filter(|node| *node != self.settings.node);
        leader.into_iter().chain(others).find_map(|node| self.directory.addresses(node, listener))
    }

    /// Whether this node presents itself to all clients as part of a Redis Cluster.
    pub(crate) fn is_redis_cluster(&self) -> bool {
        match self.mode {
            ClusterMode::Yes => true,
            ClusterMode::No => false,
            ClusterMode::Auto => self.settings.route == Route::Redirect,
        }
    }

    pub(crate) fn supports_cluster_commands(&self) -> bool {
        self.mode != ClusterMode::No
    }

    /// Whether each group's leader is the master of its slots, as opposed to one master for all slots.
    pub(crate) fn has_master_per_group(&self) -> bool {
        self.is_redis_cluster() || self.settings.route == Route::Redirect
    }

    /// The groups that `DBSIZE`, `KEYS` and `SCAN` cover. In a Redis Cluster these are the groups that this
    /// node leads if it is a master, and otherwise those that its master leads.
    pub(crate) fn visible_groups(&self, listener: ListenerKind) -> Vec<usize> {
        let all = 0..self.replicas.len();
        if !self.is_redis_cluster() {
            return all.collect();
        }
        let (own, topology) = (self.settings.node, self.topology(true, listener));
        let master = topology.master_of(own).unwrap_or(own);
        let first_range = |group: &usize| topology.range_at(self.shards.slots(*group).start);
        all.filter(|group| first_range(group).is_some_and(|range| range.master == master)).collect()
    }

    /// The topology for clients that look for a master. An unavailable node names none: its view is stale.
    pub(crate) fn advertised_topology(&self, per_group: bool, listener: ListenerKind) -> Topology {
        let mut topology = self.topology(per_group, listener);
        if !self.availability.is_serving() {
            topology.ranges.clear();
        }
        topology
    }

    /// The explanation for an advertised topology without a master.
    pub(crate) fn why_no_master(&self) -> &'static str {
        self.availability.get().reason().unwrap_or("no leader has been elected yet: try again")
    }

    /// Assigns each slot to the leader of its group if `per_group`, otherwise to that of the first group.
    fn topology(&self, per_group: bool, listener: ListenerKind) -> Topology {
        let own = self.settings.node;
        let mut topology = Topology { down: self.peers.down(), ..Topology::default() };
        topology.addresses.insert(own, self.directory.own_addresses(listener));
        for (group, replica) in self.replicas.iter().enumerate().take(if per_group { usize::MAX } else { 1 })
        {
            let mut members = replica.members();
            for node in &members {
                if !topology.addresses.contains_key(node) {
                    topology
                        .addresses
                        .extend(self.directory.addresses(*node, listener).map(|found| (*node, found)));
                }
            }
            members.retain(|node| topology.addresses.contains_key(node));
            // This node stands in for a leader that has announced no address for this kind of listener.
            let proxy =
                replica.leader().filter(|it| self.directory.announced(it.node).is_some()).map(|_| own);
            let Some(master) = self.last_leader(group).filter(|leader| members.contains(leader)).or(proxy)
            else {
                continue;
            };
            members.retain(|node| *node != master);
            let slots = if per_group { self.shards.slots(group) } else { 0..HASH_SLOTS };
            topology.push(SlotRange { first: slots.start, last: slots.end - 1, master, replicas: members });
        }
        topology.settle_roles();
        topology
    }
}
