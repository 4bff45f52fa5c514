//! The components of the cluster layer, and the queries that involve several of them.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use kvstore_engine::{HASH_SLOTS, NodeAddresses, Shards, Totals};
use paxos::{GroupId, NodeId, internal::tasks::join_all, node::Group};
use paxos_server::admin::LocalNode;
use tokio::time::timeout;

use super::{
    advertised::{ADVERTISED_REQUEST, Advertised},
    announcement::{Announcement, GroupSet},
    availability::AvailabilityMonitor,
    calls::Calls,
    copies::Copies,
    directory::Directory,
    expiry::Expiry,
    functions::repair_functions,
    peers::Peers,
    replica::Replica,
    replicas::Replicas,
    sharding::Sharding,
    topology::{SlotRange, Topology},
    version::VersionGate,
    view::View,
};
use crate::{
    net::ListenerKind,
    planted::{self, Bug},
    platform::Platform,
    settings::{ClusterMode, Route, Settings},
    values::ValueStore,
};

/// A master that hangs must not delay the topology, which clients need to get away from it.
const NOTE_TIMEOUT: Duration = Duration::from_millis(100);

/// The cluster as this node sees it.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) platform: Arc<dyn Platform>,
    mode: ClusterMode,
    /// Maps every key to its group.
    pub(crate) shards: Shards,
    pub(crate) replicas: Replicas,
    pub(crate) sharding: Sharding,
    pub(crate) advertised: Advertised,
    pub(crate) peers: Peers,
    pub(crate) calls: Arc<Calls>,
    pub(crate) copies: Copies,
    pub(crate) directory: Directory,
    pub(crate) view: View,
    pub(crate) availability: AvailabilityMonitor,
    pub(crate) version: VersionGate,
    pub(crate) expiry: Expiry,
    value_store: OnceLock<Arc<ValueStore>>,
    /// Unset if the program has assembled the node itself.
    pub(crate) node: OnceLock<LocalNode>,
}

impl Cluster {
    /// `groups` has one element for each group of the cluster.
    pub(crate) fn new(
        settings: Settings,
        mode: ClusterMode,
        groups: Vec<Option<Group>>,
        platform: Arc<dyn Platform>,
    ) -> Self {
        let replica = |(index, group): (usize, Option<Group>)| {
            Some(Replica::new(index, group?, settings.request_timeout, Arc::clone(&platform)))
        };
        let replicas = Replicas::new(groups.into_iter().enumerate().map(replica));
        let count = if planted::is(Bug::GroupsAreCountedLocally) {
            replicas.local().len()
        } else {
            replicas.groups()
        };
        Self {
            mode,
            shards: Shards::new(u16::try_from(count).unwrap_or(Shards::MAX_GROUPS)),
            view: View::new(&replicas),
            replicas,
            sharding: Sharding::default(),
            advertised: Advertised::default(),
            peers: Peers::new(settings.node),
            calls: Arc::new(Calls::new(settings.request_timeout)),
            copies: Copies::default(),
            directory: Directory::new(settings.node, settings.addresses.clone()),
            availability: AvailabilityMonitor::default(),
            version: VersionGate::default(),
            expiry: Expiry::default(),
            value_store: OnceLock::new(),
            node: OnceLock::new(),
            settings,
            platform,
        }
    }

    /// This node's estimate of cluster time in Unix milliseconds, once it has one.
    pub(crate) fn now(&self) -> Option<u64> {
        self.peers.clock()?.now_ms()
    }

    /// How many milliseconds this machine's clock is ahead of the majority's.
    pub(crate) fn clock_skew(&self) -> i64 {
        self.peers.clock().and_then(paxos::node::ClusterClock::skew_ms).unwrap_or_default()
    }

    /// Called before clients are served, if the replicas keep values on disk.
    pub(crate) fn set_value_store(&self, store: Arc<ValueStore>) {
        for replica in self.replicas.local() {
            let _ = replica.value_cache.set(store.cache.clone());
        }
        let _ = self.value_store.set(store);
    }

    /// `None` without `--value-cache`.
    pub(crate) fn value_store(&self) -> Option<&ValueStore> {
        self.value_store.get().map(Arc::as_ref)
    }

    /// Adds a replica that is moving to this node.
    pub(crate) fn add_replica(&self, index: usize, group: Group) {
        let replica = Replica::new(index, group, self.settings.request_timeout, Arc::clone(&self.platform));
        if let Some(store) = self.value_store() {
            let _ = replica.value_cache.set(store.cache.clone());
        }
        replica.replicate_eagerly_to(self.peers.listening().into_iter().collect());
        self.replicas.set(index, Some(replica));
    }

    pub(crate) fn remove_replica(&self, index: usize) {
        self.replicas.set(index, None);
        self.view.forget(index);
    }

    /// The replica of `group`, unless this node must send that group's clients elsewhere.
    pub(crate) fn serving(&self, group: usize) -> Option<Arc<Replica>> {
        let replica = self.replicas.get(group).filter(|_| !self.view.is_removed(group))?;
        let is_assigned = || {
            (replica.is_leader() || self.view.is_voter(group))
                && self.sharding.assigns(group, self.settings.node)
        };
        (group == 0 || !self.sharding.is_on() || is_assigned()).then_some(replica)
    }

    /// Whether this node is responsible for a copy of `group`, unlike for one that is arriving or leaving.
    pub(crate) fn is_resident(&self, group: usize) -> bool {
        group == 0
            || !self.sharding.is_on()
            || self.serving(group).is_some()
            || self.sharding.confirms(group, self.settings.node)
                && !(self.view.is_removed(group) && self.replicas.get(group).is_some())
    }

    /// The replicas on which this node's health depends. Unless the cluster is sharded, that is all of them.
    pub(crate) fn residents(&self) -> Vec<Arc<Replica>> {
        let mut replicas = self.replicas.local();
        replicas.retain(|replica| self.is_resident(replica.index));
        replicas
    }

    /// Whether a restored group may still have fewer voters than a majority of the intended ones.
    pub(crate) fn is_restoring(&self) -> bool {
        self.node.get().is_some_and(LocalNode::is_restoring)
            && !planted::is(Bug::RestoreAcceptsWrites)
            && !planted::is(Bug::RestoreRunsBesideCluster)
    }

    /// Executes administrative requests, and reports the status.
    pub(crate) fn local(&self) -> LocalNode {
        self.node.get().cloned().expect("`Serving::start` sets the node before it starts a task")
    }

    /// A group of which this node should have a replica, but has none.
    pub(crate) fn missing_group(&self) -> Option<usize> {
        (0..self.replicas.groups())
            .find(|group| self.replicas.get(*group).is_none() && self.is_resident(*group))
    }

    /// Runs the background tasks of this layer. Never returns.
    pub(crate) async fn run(
        &self,
        quorum_loss_timeout: Duration,
        announcement: impl Fn() -> Announcement,
        on_unavailable: impl Fn(&str),
    ) {
        tokio::join!(
            self.replicas.for_each(|replica| async move {
                tokio::join!(replica.connect(), self.view.follow(&replica, &*self.platform));
            }),
            self.availability.run(&self.replicas, &self.view, quorum_loss_timeout, on_unavailable),
            self.peers.run(&self.replicas, &self.view, announcement),
            self.version.run(&self.replicas, &self.sharding, &self.peers),
            repair_functions(self.settings.node, &self.replicas, &self.view, &self.calls),
            self.expiry.run(&self.replicas, &self.peers, &self.version),
        );
    }

    /// Announces this node's addresses and learns those of the others. Never returns.
    pub(crate) async fn maintain_directory(&self) {
        if let Some(first) = self.replicas.first() {
            self.directory.run(first, &self.view).await;
        }
    }

    /// The size of each local replica; `None` for one that cannot be read.
    pub(crate) async fn totals(&self) -> Vec<Option<Totals>> {
        join_all(self.replicas.local().iter().map(|replica| replica.totals())).await
    }

    /// The same for monitoring, which must not wait for a long command.
    pub(crate) async fn recent_totals(&self) -> Vec<(GroupId, Totals)> {
        let replicas = self.replicas.local();
        let totals = join_all(replicas.iter().map(|replica| replica.recent_totals())).await;
        replicas
            .iter()
            .zip(totals)
            .map(|(replica, totals)| (replica.id(), totals.unwrap_or_default()))
            .collect()
    }

    /// What this node announces to those that have no replica to ask. Empty unless the cluster is sharded.
    pub(crate) fn led_groups(&self) -> GroupSet {
        let replicas = if self.sharding.is_on() { self.replicas.local() } else { Vec::new() };
        replicas.iter().filter(|replica| replica.is_leader()).map(|replica| replica.index).collect()
    }

    /// The leader of a group, if this node has heard of one.
    pub(crate) fn leader(&self, group: usize) -> Option<NodeId> {
        let replica =
            self.replicas.get(group).filter(|_| !self.sharding.is_on() || !self.view.is_removed(group));
        let local = replica.and_then(|replica| replica.leader()).map(|ballot| ballot.node);
        local.or_else(|| self.serving(group).is_none().then(|| self.peers.leaders(group).pop_first())?)
    }

    /// The leader of a group, or the previous one during an election. For a group on other nodes, any of them may
    /// stand in, because it knows better.
    fn last_leader(&self, group: usize) -> Option<NodeId> {
        if self.is_elsewhere(group) {
            return self.other_hosts(group).into_iter().next();
        }
        self.leader(group).or_else(|| self.view.last_leader(group))
    }

    fn is_elsewhere(&self, group: usize) -> bool {
        group > 0 && self.sharding.is_on() && self.serving(group).is_none()
    }

    /// The members of a group that have data.
    fn members(&self, group: usize) -> Vec<NodeId> {
        match self.replicas.get(group) {
            Some(replica) if group == 0 || !self.sharding.is_on() => replica.members(),
            Some(replica) if !self.is_elsewhere(group) => replica.voters(),
            _ => self.sharding.voters(group),
        }
    }

    /// The other nodes that serve a group of a sharded cluster and are not known to be down, with the leader first.
    pub(crate) fn other_hosts(&self, group: usize) -> Vec<NodeId> {
        let leader = self.leader(group);
        let down = self.peers.down();
        let followers = self.members(group).into_iter().filter(|node| Some(*node) != leader);
        leader
            .into_iter()
            .chain(followers)
            .filter(|node| *node != self.settings.node && !down.contains(node))
            .collect()
    }

    /// After startup, waits until every group has had a leader whose address is known, at most for the
    /// request timeout.
    pub(crate) async fn wait_for_leaders(&self) {
        let has_address = |node| node == self.settings.node || self.directory.announced(node).is_some();
        let are_known =
            || (0..self.replicas.groups()).all(|group| self.last_leader(group).is_some_and(has_address));
        let mut changes = self.view.subscribe();
        if !are_known() && self.availability.is_serving() {
            let known = async { while changes.changed().await.is_ok() && !are_known() {} };
            let _ = timeout(self.settings.request_timeout, known).await;
        }
    }

    /// The number of the first group's voters that are not known to be down, and its total number of voters.
    pub(crate) fn voters_up(&self) -> (usize, usize) {
        let voters = self.replicas.first().map_or_default(Replica::voters);
        let down = self.peers.down();
        (voters.iter().filter(|voter| !down.contains(voter)).count(), voters.len())
    }

    /// Another member of a group to redirect clients to, preferably its leader.
    pub(crate) fn other_member(&self, group: usize, listener: ListenerKind) -> Option<NodeAddresses> {
        if self.is_elsewhere(group) {
            return self
                .other_hosts(group)
                .into_iter()
                .find_map(|node| self.directory.addresses(node, listener));
        }
        let members = self.members(group);
        let leader = self.last_leader(group).filter(|leader| members.contains(leader));
        let others = members.iter().copied().filter(|node| *node != self.settings.node);
        leader.into_iter().chain(others).find_map(|node| self.directory.addresses(node, listener))
    }

    /// A sharded cluster has no choice.
    pub(crate) fn route(&self) -> Route {
        if self.sharding.is_on() { Route::Redirect } else { self.settings.route }
    }

    /// Whether this node presents itself to all clients as part of a Redis Cluster.
    pub(crate) fn is_redis_cluster(&self) -> bool {
        match self.mode {
            _ if self.sharding.is_on() => true,
            ClusterMode::Yes => true,
            ClusterMode::No => false,
            ClusterMode::Auto => self.settings.route == Route::Redirect,
        }
    }

    pub(crate) fn supports_cluster_commands(&self) -> bool {
        self.mode != ClusterMode::No || self.sharding.is_on()
    }

    /// Whether each group's leader is the master of its slots, as opposed to one master for all slots.
    pub(crate) fn has_master_per_group(&self) -> bool {
        self.is_redis_cluster() || self.settings.route == Route::Redirect
    }

    /// The groups that `DBSIZE`, `KEYS` and `SCAN` cover. In a Redis Cluster these are the groups that this
    /// node leads if it is a master, and otherwise those that its master leads.
    pub(crate) fn visible_groups(&self, listener: ListenerKind) -> Vec<usize> {
        let all = 0..self.replicas.groups();
        if !self.is_redis_cluster() {
            return all.collect();
        }
        let own = self.settings.node;
        let topology = self.topology(true, listener);
        let master = topology.master_of(own).unwrap_or(own);
        let first_range = |group: &usize| topology.range_at(self.shards.slots(*group).start);
        all.filter(|group| {
            first_range(group).is_some_and(|range| range.master == master) && !self.is_elsewhere(*group)
        })
        .collect()
    }

    /// [`visible_groups`](Self::visible_groups), and those whose master a client may not know; see [`Advertised`].
    pub(crate) fn scanned_groups(&self, listener: ListenerKind) -> Vec<usize> {
        let own = self.settings.node;
        let visible = self.visible_groups(listener);
        if !self.is_redis_cluster() {
            return visible;
        }
        let topology = self.topology(true, listener);
        let may_be_missed = |group: usize| {
            let range = topology.range_at(self.shards.slots(group).start);
            range.is_some_and(|it| self.advertised.covers(own, it.master))
        };
        (0..self.replicas.groups()).filter(|group| visible.contains(group) || may_be_missed(*group)).collect()
    }

    pub(crate) fn masters(&self, listener: ListenerKind) -> BTreeSet<NodeId> {
        self.topology(true, listener).masters()
    }

    /// Records that a client is about to be given `masters`. It will not scan this node unless that is one of them.
    pub(crate) async fn note_advertised(&self, masters: &BTreeSet<NodeId>) {
        if self.advertised.record(masters) && !masters.contains(&self.settings.node) {
            let down = self.peers.down();
            let ids = masters.iter().map(NodeId::to_string).collect::<Vec<_>>();
            let request: Vec<_> =
                [ADVERTISED_REQUEST].into_iter().chain(ids.iter().map(String::as_bytes)).collect();
            if let Some(master) = masters.difference(&down).next() {
                let _ = timeout(NOTE_TIMEOUT, self.calls.call(*master, &request)).await;
            }
        }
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
        for group in (0..self.replicas.groups()).take(if per_group { usize::MAX } else { 1 }) {
            let mut members = self.members(group);
            let leader = self.last_leader(group);
            // The map may not list the target of a move yet.
            members.extend(leader.filter(|leader| self.is_elsewhere(group) && !members.contains(leader)));
            for node in &members {
                if !topology.addresses.contains_key(node) {
                    topology
                        .addresses
                        .extend(self.directory.addresses(*node, listener).map(|found| (*node, found)));
                }
            }
            members.retain(|node| topology.addresses.contains_key(node));
            // This node stands in for a leader that has announced no address for this kind of listener.
            let proxy = self
                .leader(group)
                .filter(|it| !self.is_elsewhere(group) && self.directory.announced(*it).is_some());
            // The previous leader of a sharded group may have left it.
            let stand_in = || members.first().copied().filter(|_| self.sharding.is_on());
            let Some(master) =
                leader.filter(|leader| members.contains(leader)).or(proxy.map(|_| own)).or_else(stand_in)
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
