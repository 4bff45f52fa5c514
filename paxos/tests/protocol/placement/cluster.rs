//! A simulated cluster, with one client per group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    Change, ClusterId, Group, GroupId, Member, Membership, MemorySnapshots, Node, NodeId, Quarantine, Read,
    Storage as _, WriteBatch, WriteOp,
    placement::{Config, Map, Placement, Policy},
    service::Origin,
    storage::Owner,
    transport::Peer,
};
use paxos_backends::{Memory, MemoryDisk};
use paxos_transports::{Network, in_process::Faults};
use tokio::time::{Instant, sleep, timeout};

use super::{
    oracle::Oracle,
    parts::{Conditions, Context, Disk, HOME, number},
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const REPLACE_AFTER: Duration = Duration::from_secs(10);
const INITIAL_NODES: u64 = 3;

#[derive(Default)]
struct Machine {
    disk: MemoryDisk,
    snapshots: MemorySnapshots,
    conditions: Arc<Mutex<Conditions>>,
    was_wiped: bool,
}

type Reachable = Arc<Mutex<BTreeMap<u64, Weak<Node>>>>;

pub(super) struct Cluster {
    pub(super) network: Network,
    pub(super) oracle: Oracle,
    pub(super) config: paxos::node::Config,
    /// Node `n` is in zone `n % zones`.
    zones: u64,
    is_strict: bool,
    machines: BTreeMap<u64, Machine>,
    pub(super) running: BTreeMap<u64, (Arc<Node>, Placement)>,
    reachable: Reachable,
}

fn address(node: u64) -> String {
    format!("node-{node}")
}

impl Cluster {
    pub(super) fn new(zones: u64) -> Self {
        let network = Network::with_seed(fastrand::u64(..));
        network.set_faults(Faults {
            delay: Duration::from_millis(1)..Duration::from_millis(2),
            ..Faults::default()
        });
        let mut config = paxos::node::Config { storage_thread: false, ..Default::default() };
        config.scrub_bytes_per_second = 0;
        let (oracle, machines, running, reachable) = Default::default();
        Self { network, oracle, config, zones, is_strict: fastrand::bool(), machines, running, reachable }
    }

    /// Starts three nodes, and creates the groups.
    pub(super) async fn bootstrap(mut self, groups: u32) -> Self {
        for node in 1..=INITIAL_NODES {
            self.start(node).await;
        }
        self.set_policy(|policy| policy.replace_after = REPLACE_AFTER).await;
        self.placement(1).create_groups(super::groups(groups)).await.unwrap();
        self.settle().await;
        self
    }

    pub(super) async fn start(&mut self, id: u64) {
        let machine = self.machines.entry(id).or_default();
        let node = NodeId(id);
        let context = Context { node, oracle: self.oracle.clone(), conditions: machine.conditions.clone() };
        let memory = Memory::open(&machine.disk, Owner { cluster: ClusterId(1), node }).unwrap();
        let builder = Node::builder(Disk::new(memory, context.clone()), self.network.transport(node))
            .config(self.config.clone())
            .discovery(async || (1..=6).map(|id| Peer { node: NodeId(id), address: address(id) }).collect())
            .snapshots(machine.snapshots.clone());
        let node = Arc::new(
            if self.is_strict { builder.strict_bootstrap() } else { builder }.spawn().await.unwrap(),
        );
        let initial = Membership::new((1..=INITIAL_NODES).map(|id| Member::voter(NodeId(id), address(id))));
        let origin =
            if id <= INITIAL_NODES && !machine.was_wiped { Origin::Members(initial) } else { Origin::Join };
        let mut config = Config::default();
        config.zone = format!("zone-{}", id % self.zones);
        let placement = Placement::start(&node, origin, config, context).await.unwrap();
        self.reachable.lock().unwrap().insert(id, Arc::downgrade(&node));
        self.running.insert(id, (node, placement));
    }

    /// A power failure.
    pub(super) async fn crash(&mut self, id: u64) {
        let Some((node, placement)) = self.running.remove(&id) else { return };
        let disk = &self.machines[&id].disk;
        disk.crash(fastrand::usize(..=disk.unsynced_batches()));
        placement.stop().await;
        drop(node);
        sleep(Duration::from_millis(10)).await;
    }

    pub(super) async fn wipe(&mut self, id: u64) {
        self.crash(id).await;
        self.machines.insert(id, Machine { was_wiped: true, ..Machine::default() });
    }

    /// Deletes the evidence of rolled-back disks, which is saved without a sync. The node must have no snapshot.
    pub(super) fn lose_evidence(&mut self, id: u64) {
        self.machines.entry(id).or_default().snapshots = MemorySnapshots::default();
    }

    /// Marks a stopped node's replica as quarantined.
    pub(super) async fn quarantine(&self, id: u64, group: GroupId) {
        let owner = Owner { cluster: ClusterId(1), node: NodeId(id) };
        let mut log = Memory::open(&self.machines[&id].disk, owner).unwrap();
        let mut state = log.recover().await.unwrap().groups[&group].hard_state;
        state.quarantine = Some(Quarantine::Diverged { slot: state.chosen });
        log.write(WriteBatch { sync: true, ops: vec![WriteOp::HardState { group, state }] }).await.unwrap();
    }

    /// Starts the node unless it runs, and tries once to add it to the home group. Returns whether it is a member.
    pub(super) async fn try_join(&mut self, id: u64) -> bool {
        if !self.running.contains_key(&id) {
            self.start(id).await;
        }
        let Some(home) = self.leader(HOME) else { return false };
        let members = home.membership().borrow().clone();
        let add = vec![Change::AddLearner { node: NodeId(id), address: address(id) }];
        members.member(NodeId(id)).is_some()
            || home.change_membership(members.version, add, false).await.is_ok()
    }

    pub(super) async fn join(&mut self, nodes: impl IntoIterator<Item = u64>) {
        for id in nodes {
            let deadline = Instant::now() + 120 * SECOND;
            while !self.try_join(id).await || !self.local_map().nodes.contains_key(&NodeId(id)) {
                assert!(Instant::now() < deadline, "node {id} does not join\n{}", self.local_map());
                sleep(SECOND / 20).await;
            }
        }
    }

    pub(super) fn change(&mut self, id: u64, change: impl FnOnce(&mut Conditions)) {
        change(&mut self.machines.entry(id).or_default().conditions.lock().unwrap());
    }

    pub(super) fn placement(&self, id: u64) -> &Placement {
        &self.running[&id].1
    }

    pub(super) fn replica(&self, id: u64, group: GroupId) -> Option<Group> {
        self.running.get(&id)?.0.group(group)
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<Group> {
        let leaders = self.running.keys().filter_map(|id| self.replica(*id, group)).filter(Group::is_leader);
        leaders.max_by_key(|leader| *leader.leader().borrow())
    }

    /// The placement on the leader of the home group, or else on any node.
    pub(super) fn admin(&self) -> &Placement {
        self.placement(
            self.leader(HOME).map_or_else(|| *self.running.keys().next().unwrap(), |home| home.node().0),
        )
    }

    pub(super) fn local_map(&self) -> Arc<Map> {
        self.admin().watch().borrow().clone()
    }

    pub(super) async fn set_policy(&self, change: impl FnOnce(&mut Policy)) {
        let mut policy = self.local_map().policy;
        change(&mut policy);
        let max_voters = self.oracle.lock().max_voters.max(policy.voters);
        self.oracle.lock().max_voters = max_voters;
        self.retry(async || self.admin().set_policy(policy).await.is_ok(), "the policy").await;
    }

    pub(super) async fn drain(&self, id: u64) {
        self.retry(async || self.admin().set_draining(NodeId(id), true).await.is_ok(), "the drain").await;
    }

    pub(super) async fn until(&self, what: &str, holds: impl Fn(&Map) -> bool) {
        self.retry(async || holds(&self.local_map()), what).await;
    }

    async fn retry(&self, attempt: impl AsyncFn() -> bool, what: &str) {
        let deadline = Instant::now() + 600 * SECOND;
        while !attempt().await {
            self.check();
            assert!(Instant::now() < deadline, "{what} does not happen\n{}", self.local_map());
            sleep(SECOND / 50).await;
        }
    }

    /// Waits until the map has no move and has been the same for a while, and returns it.
    pub(super) async fn settle(&self) -> Arc<Map> {
        let deadline = Instant::now() + 900 * SECOND;
        loop {
            let map = self.local_map();
            sleep(8 * SECOND).await;
            self.check();
            let is_idle = map.groups.values().all(|entry| entry.moving.is_none());
            if is_idle && self.admin().map().await.is_ok_and(|now| now == map) {
                return map;
            }
            assert!(Instant::now() < deadline, "placement does not settle\n{map}");
        }
    }

    pub(super) fn check(&self) {
        assert_eq!(self.oracle.lock().violations, Vec::<String>::new());
        for (id, (node, _)) in &self.running {
            assert_eq!(node.groups().iter().find_map(Group::halted), None, "node {id}");
        }
    }

    /// Checks that exactly the voters in the map have a replica, and that each has all acknowledged writes.
    pub(super) async fn verify(&self) {
        let map = self.settle().await;
        for (group, entry) in &map.groups {
            let acknowledged = self.oracle.with(*group, |history| history.acknowledged);
            for id in self.running.keys().filter(|id| map.nodes.contains_key(&NodeId(**id))) {
                let replica = self.replica(*id, *group);
                assert_eq!(
                    replica.is_some(),
                    entry.voters.contains(&NodeId(*id)),
                    "group {group}, node {id}\n{map}"
                );
                let Some(replica) = replica else { continue };
                let length = replica.query(Read::Linearizable, Bytes::new()).await;
                let length =
                    length.unwrap_or_else(|error| panic!("group {group}, node {id}: {error}\n{map}"));
                assert!(number(&length) >= acknowledged, "group {group} has lost writes");
                assert_eq!(replica.membership().borrow().voters().collect::<BTreeSet<_>>(), entry.voters);
            }
        }
        self.check();
    }

    /// Writes to each group and reads from it, at this interval.
    pub(super) fn start_clients(&self, interval: Duration) {
        for group in self.local_map().groups.keys() {
            tokio::spawn(client(*group, self.reachable.clone(), self.oracle.clone(), interval));
        }
    }
}

async fn client(group: GroupId, nodes: Reachable, oracle: Oracle, interval: Duration) {
    let any_voter = || {
        let replicas: Vec<_> =
            nodes.lock().unwrap().values().filter_map(|node| node.upgrade()?.group(group)).collect();
        let votes =
            |replica: &Group| replica.membership().borrow().voters().any(|voter| voter == replica.node());
        fastrand::choice(replicas.into_iter().filter(votes).collect::<Vec<_>>())
    };
    loop {
        sleep(interval).await;
        let began = Instant::now();
        let length = loop {
            let command = Bytes::copy_from_slice(&fastrand::u64(..).to_le_bytes());
            if let Some(replica) = any_voter()
                && let Ok(length) = replica.propose_within(command, SECOND).await
            {
                break number(&length);
            }
            sleep(Duration::from_millis(10)).await;
        };
        oracle.with(group, |history| history.acknowledged = length.max(history.acknowledged));
        let longest = oracle.lock().longest_pause.max(began.elapsed());
        oracle.lock().longest_pause = longest;
        if let Some(replica) = any_voter()
            && let Ok(Ok(seen)) = timeout(SECOND, replica.query(Read::Linearizable, Bytes::new())).await
        {
            oracle.require(number(&seen) >= length, || format!("a stale read in group {group}"));
        }
    }
}

/// The number of replicas on each node.
pub(super) fn loads(map: &Map) -> Vec<usize> {
    map.nodes.keys().map(|node| map.groups_on(*node).count()).collect()
}
