//! The machines of a run, and how an operator starts and stops their nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use kvstore_engine::eviction::EvictionPolicy;
use kvstore_testkit::workloads::Target;
use tokio::time::Instant;

use super::{
    feature::Feature,
    lock::lock,
    machine::{Disk, Machine},
    network::Port,
    observed::Processes,
    supervisor::{Stop, Supervisor, Unit},
    world::World,
};
use crate::{
    node::{Config, RestorePoint},
    settings::Route,
};

pub(super) const MAX_MEMORY: u64 = 60_000;
/// The machines that may replace members.
const SPARES: u64 = 2;
/// A debug build handles far fewer commands than a real cluster.
const CLIENT_SLOWDOWN: u32 = 40;

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) world: Arc<World>,
    pub(super) processes: Arc<Processes>,
    pub(super) target: Target,
    /// Those of the state that the operator has chosen, unless the log gives it too.
    pub(super) adopted_flaws: tokio::sync::watch::Sender<Option<u32>>,
    urls: Urls,
    machines: Vec<Arc<Machine>>,
    /// By machine. It is locked while the node stops.
    supervisors: Vec<tokio::sync::Mutex<Option<Supervisor>>>,
    state: Mutex<State>,
}

/// The archives in the flags of the nodes.
#[derive(Debug, Default)]
pub(super) struct Urls {
    pub(super) archive: Option<String>,
    pub(super) restore: Option<(String, RestorePoint)>,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeSet<u64>,
    disks: BTreeMap<u64, Arc<Disk>>,
    /// How many incidents keep each node down. A node that has never started has one.
    stops: BTreeMap<u64, u32>,
    /// When each node that is down has finished stopping.
    down_since: BTreeMap<u64, Instant>,
    /// The nodes that start with `--join` or `--discover` only.
    joining: BTreeSet<u64>,
    /// The nodes that start with `--hold-level`.
    holding: BTreeSet<u64>,
    refusals: BTreeMap<u64, &'static str>,
}

impl Cluster {
    /// No node is running yet.
    pub(super) fn new(world: Arc<World>, urls: Urls) -> Self {
        let count = world.plan.voters + SPARES;
        let members = (1..=world.plan.voters).collect::<BTreeSet<_>>();
        let connected = Arc::clone(&world);
        let target = Target::new(count as usize, CLIENT_SLOWDOWN, move |node| {
            let end = connected.network.connect(node as u64, Port::Resp);
            Box::pin(async { Ok(Box::new(end?) as _) })
        });
        let state = State {
            stops: (1..=count).map(|node| (node, 1)).collect(),
            down_since: (1..=count).map(|node| (node, Instant::now())).collect(),
            holding: (1..=count).filter(|_| world.plan.has(Feature::Upgrade)).collect(),
            joining: (world.plan.voters + 1..=count).collect(),
            members,
            ..State::default()
        };
        Self {
            machines: (1..=count).map(|node| Arc::new(Machine::new(Arc::clone(&world), node))).collect(),
            supervisors: (1..=count).map(|_| None.into()).collect(),
            processes: Arc::default(),
            adopted_flaws: tokio::sync::watch::Sender::default(),
            state: Mutex::new(state),
            world,
            target,
            urls,
        }
    }

    pub(super) fn start_members(&self) {
        self.members().into_iter().for_each(|node| self.start_node(node));
    }

    pub(super) fn members(&self) -> Vec<u64> {
        lock(&self.state).members.iter().copied().collect()
    }

    pub(super) fn members_with_data(&self) -> Vec<u64> {
        self.members().into_iter().filter(|node| !self.world.plan.is_witness(*node)).collect()
    }

    /// The members in random order.
    pub(super) fn shuffled_members(&self) -> Vec<u64> {
        let mut members = self.members();
        fastrand::shuffle(&mut members);
        members
    }

    /// It is not a witness.
    pub(super) fn any_member(&self) -> u64 {
        fastrand::choice(self.members_with_data()).expect("a member has data")
    }

    pub(super) fn last_machine(&self) -> u64 {
        self.machines.len() as u64
    }

    /// A machine that has never run a node.
    pub(super) fn spare(&self) -> Option<u64> {
        (self.world.plan.voters + 1..=self.last_machine())
            .find(|node| !lock(&self.state).disks.contains_key(node))
    }

    pub(super) fn replace_member(&self, old: u64, new: u64) {
        let members = &mut lock(&self.state).members;
        members.remove(&old);
        members.insert(new);
    }

    pub(super) fn set_member(&self, node: u64, is_member: bool) {
        let members = &mut lock(&self.state).members;
        members.remove(&node);
        members.extend(is_member.then_some(node));
    }

    pub(super) fn machine(&self, node: u64) -> &Arc<Machine> {
        &self.machines[node as usize - 1]
    }

    pub(super) fn disk(&self, node: u64) -> Arc<Disk> {
        Arc::clone(lock(&self.state).disks.entry(node).or_insert_with(|| Arc::new(Disk::new())))
    }

    /// Gives a stopped node an empty disk. An initial member may keep its `--cluster`, as in a StatefulSet,
    /// while the other initial members remain.
    pub(super) fn wipe(&self, node: u64) {
        self.world.event(format_args!("node {node} gets an empty disk"));
        let disk = Arc::new(self.disk(node).replacement());
        let mut state = lock(&self.state);
        state.disks.insert(node, disk);
        let is_initial = state
            .members
            .iter()
            .take(self.world.plan.voters as usize)
            .copied()
            .eq(1..=self.world.plan.voters);
        let has_grown =
            state.members.len() as u64 > self.world.plan.voters && !self.world.plan.has(Feature::Sharding);
        if !is_initial || has_grown || self.urls.restore.is_some() || fastrand::u8(..3) == 0 {
            state.joining.insert(node);
        }
    }

    /// Whether the members are the initial ones, and would bootstrap with `--cluster` on empty disks.
    pub(super) fn has_first_flags(&self) -> bool {
        let plan = &self.world.plan;
        let state = lock(&self.state);
        !plan.has(Feature::Automatic)
            && self.urls.restore.is_none()
            && state.members.iter().copied().eq(1..=plan.voters)
            && state.joining.is_disjoint(&state.members)
    }

    /// Gives a stopped node another disk, and returns the one that it had.
    pub(super) fn swap_disk(&self, node: u64, disk: Arc<Disk>) -> Arc<Disk> {
        self.world.event(format_args!("node {node} gets another disk"));
        let before = self.disk(node);
        lock(&self.state).disks.insert(node, disk);
        before
    }

    /// Gives an initial member the flags of its first start again.
    pub(super) fn reuse_first_flags(&self, node: u64) {
        lock(&self.state).joining.remove(&node);
    }

    /// A witness has no say in the cluster version.
    pub(super) fn holds_level(&self, node: u64) -> bool {
        lock(&self.state).holding.contains(&node) && !self.world.plan.is_witness(node)
    }

    /// Removes `--hold-level` from a node's next start.
    pub(super) fn upgrade(&self, node: u64) {
        lock(&self.state).holding.remove(&node);
    }

    /// Lets a node refuse to start with an error that contains `part`, or else ends that permission.
    pub(super) fn allow_refusal(&self, node: u64, part: Option<&'static str>) {
        let refusals = &mut lock(&self.state).refusals;
        refusals.remove(&node);
        refusals.extend(part.map(|part| (node, part)));
    }

    pub(super) fn down_since(&self, node: u64) -> Option<Instant> {
        lock(&self.state).down_since.get(&node).copied()
    }

    /// Undoes one [`stop_node`](Self::stop_node). The node starts unless another incident keeps it down.
    pub(super) fn start_node(&self, node: u64) {
        lock(&self.state).stops.entry(node).and_modify(|stops| *stops -= 1);
        if lock(&self.state).stops[&node] > 0 {
            return;
        }
        lock(&self.state).down_since.remove(&node);
        self.world.event(format_args!("node {node} starts"));
        let disk = self.disk(node);
        let refusal = lock(&self.state).refusals.get(&node).copied();
        let unit = Unit {
            world: Arc::clone(&self.world),
            processes: Arc::clone(&self.processes),
            machine: Arc::clone(self.machine(node)),
            config: self.config(node, &disk),
            disk,
            refusal,
        };
        let mut supervisor = self.supervisors[node as usize - 1].try_lock().expect("no stop is in progress");
        *supervisor = Some(Supervisor::start(unit));
    }

    pub(super) async fn stop_node(&self, node: u64, how: Stop) {
        lock(&self.state).stops.entry(node).and_modify(|stops| *stops += 1);
        let mut supervisor = self.supervisors[node as usize - 1].lock().await;
        if let Some(supervisor) = supervisor.take() {
            self.world.event(format_args!("node {node} stops: {how:?}"));
            supervisor.stop(how).await;
            lock(&self.state).down_since.insert(node, Instant::now());
        }
    }

    fn config(&self, node: u64, disk: &Disk) -> Config {
        let plan = &self.world.plan;
        let state = lock(&self.state);
        let mut config = Config::new(node, disk.path());
        let is_automatic = plan.has(Feature::Automatic);
        let is_joining = state.joining.contains(&node);
        let restore = self.urls.restore.clone().filter(|_| !is_joining);
        if is_automatic && restore.is_none() {
            config.peer = Some(Port::Peer.address(node));
            config.automatic.discover =
                (1..=self.last_machine()).map(|other| Port::Peer.address(other)).collect();
            config.automatic.bootstrap_expect = self.urls.restore.is_none().then_some(plan.voters as u8);
        } else if is_joining {
            let others = state.members.iter().filter(|member| **member != node);
            config.join = others.map(|member| Port::Peer.address(*member)).collect();
            config.peer = Some(Port::Peer.address(node));
        } else {
            config.cluster =
                Some((1..=plan.voters).map(|member| (member, Port::Peer.address(member))).collect());
        }
        if is_automatic {
            (config.cluster_name, config.automatic.voters) =
                (Some("simulated".into()), Some(plan.voters as u8));
            // With unequal zones, placement would not aim at equal loads.
            let zone = if plan.has(Feature::Sharding) { node } else { node / 2 };
            (config.automatic.replace_after, config.automatic.zone) =
                (Duration::from_secs(3), zone.to_string());
        }
        if let Some((url, point)) = restore {
            (config.restore, config.restore_to, config.sharded) =
                (Some(url.into()), point, plan.has(Feature::Sharding));
        }
        config.archive.url.clone_from(&self.urls.archive);
        // Expiry would compare the virtual time with that of real files.
        config.archive.retention = Duration::ZERO;
        config.archive.base_interval = Duration::from_secs(1 << (2 + plan.seed % 6));
        config.groups = Some(plan.groups);
        config.resp = Some(Port::Resp.address(node));
        config.http = Some(Port::Http.address(node));
        if !plan.is_witness(node) {
            config.value_cache = plan.value_cache(node).map_or(0, |_| 1 << 20);
            config.snapshot_entries = Some(plan.snapshot_entries);
            config.snapshot_tail = Some(plan.snapshot_tail);
        }
        config.lease_reads = plan.has(Feature::Leases);
        config.route = if plan.has(Feature::Sharding) { Route::Redirect } else { Route::Forward };
        config.server.upgrade.hold_level = state.holding.contains(&node);
        if plan.evicts {
            config.server.room.max_memory = MAX_MEMORY;
            config.max_memory_policy = EvictionPolicy::VolatileLru;
        }
        config
    }
}
