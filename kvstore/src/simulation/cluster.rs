//! The machines of a run, and what an operator can do with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use kvstore_engine::eviction::EvictionPolicy;
use kvstore_testkit::workloads::Target;
use paxos::{NodeId, node::GroupStatus};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep, timeout},
};

use super::{
    lock::lock,
    machine::{Disk, Machine},
    network::Port,
    supervisor::{Servers, Service, Stop, Supervisor},
    world::World,
};
use crate::{admin::Outcome, net::from_json, node::Config, settings::Route};

/// How long the cluster may take to reach a state that it must reach.
const TIMEOUT: Duration = Duration::from_mins(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const MAX_MEMORY: u64 = 60_000;
/// The machines that may replace members.
const SPARES: u64 = 2;
/// A debug build handles far fewer commands than a real cluster.
const CLIENT_SLOWDOWN: u32 = 40;

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) world: Arc<World>,
    pub(super) servers: Arc<Servers>,
    pub(super) target: Target,
    machines: Vec<Arc<Machine>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeSet<u64>,
    disks: BTreeMap<u64, Arc<Disk>>,
    running: BTreeMap<u64, Supervisor>,
    /// The nodes that start with `--join`.
    joining: BTreeSet<u64>,
    /// The nodes that start with `--hold-level`.
    holding: BTreeSet<u64>,
}

impl Cluster {
    /// Starts the initial members.
    pub(super) fn start(world: Arc<World>) -> Self {
        let (count, members) = (world.plan.voters + SPARES, (1..=world.plan.voters).collect::<BTreeSet<_>>());
        let connected = Arc::clone(&world);
        let target = Target::new(count as usize, CLIENT_SLOWDOWN, move |node| {
            let end = connected.network.connect(node as u64, Port::Resp);
            Box::pin(async { Ok(Box::new(end?) as _) })
        });
        let state = State {
            holding: (1..=count).filter(|_| world.plan.upgrades).collect(),
            joining: (world.plan.voters + 1..=count).collect(),
            members,
            ..State::default()
        };
        let machines = (1..=count).map(|node| Arc::new(Machine::new(Arc::clone(&world), node))).collect();
        let cluster = Self { world, servers: Arc::default(), target, machines, state: Mutex::new(state) };
        cluster.members().into_iter().for_each(|node| cluster.start_node(node));
        cluster
    }

    pub(super) fn members(&self) -> Vec<u64> {
        lock(&self.state).members.iter().copied().collect()
    }

    /// The members in random order.
    pub(super) fn shuffled_members(&self) -> Vec<u64> {
        let mut members = self.members();
        fastrand::shuffle(&mut members);
        members
    }

    pub(super) fn any_member(&self) -> u64 {
        self.shuffled_members()[0]
    }

    pub(super) fn last_machine(&self) -> u64 {
        self.machines.len() as u64
    }

    /// A machine that has never run a node.
    pub(super) fn spare(&self) -> Option<u64> {
        (1..=self.last_machine()).find(|node| !lock(&self.state).disks.contains_key(node))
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
        let has_grown = state.members.len() as u64 > self.world.plan.voters && !self.world.plan.is_sharded;
        if !is_initial || has_grown || fastrand::u8(..3) == 0 {
            state.joining.insert(node);
        }
    }

    /// Removes `--hold-level` from a node's next start.
    pub(super) fn upgrade(&self, node: u64) {
        lock(&self.state).holding.remove(&node);
    }

    pub(super) fn start_node(&self, node: u64) {
        self.world.event(format_args!("node {node} starts"));
        let disk = self.disk(node);
        let service = Service {
            world: Arc::clone(&self.world),
            servers: Arc::clone(&self.servers),
            machine: Arc::clone(self.machine(node)),
            config: self.config(node, &disk),
            disk,
        };
        let earlier = lock(&self.state).running.insert(node, Supervisor::start(service));
        assert!(earlier.is_none(), "node {node} is already running");
    }

    pub(super) async fn stop_node(&self, node: u64, how: Stop) {
        self.world.event(format_args!("node {node} stops: {how:?}"));
        let supervisor = lock(&self.state).running.remove(&node);
        supervisor.expect("the node is running").stop(how).await;
    }

    fn config(&self, node: u64, disk: &Disk) -> Config {
        let (plan, state) = (&self.world.plan, lock(&self.state));
        let mut config = Config::new(node, disk.path());
        if plan.is_automatic {
            (config.peer, config.cluster_name) = (Some(Port::Peer.address(node)), Some("simulated".into()));
            let automatic = &mut config.automatic;
            automatic.discover = (1..=self.last_machine()).map(|other| Port::Peer.address(other)).collect();
            (automatic.bootstrap_expect, automatic.voters) =
                (Some(plan.voters as u8), Some(plan.voters as u8));
            (automatic.replace_after, automatic.zone) = (Duration::from_secs(3), (node / 2).to_string());
        } else if state.joining.contains(&node) {
            let others = state.members.iter().filter(|member| **member != node);
            config.join = others.map(|member| Port::Peer.address(*member)).collect();
            config.peer = Some(Port::Peer.address(node));
        } else {
            config.cluster =
                Some((1..=plan.voters).map(|member| (member, Port::Peer.address(member))).collect());
        }
        config.groups = Some(plan.groups);
        config.resp = Some(Port::Resp.address(node));
        config.http = Some(Port::Http.address(node));
        config.value_cache = plan.value_cache(node).map_or(0, |_| 1 << 20);
        config.snapshot_entries = Some(plan.snapshot_entries);
        config.snapshot_tail = Some(plan.snapshot_tail);
        config.lease_reads = plan.lease_reads;
        config.route = if plan.is_sharded { Route::Redirect } else { Route::Forward };
        config.server.upgrade.hold_level = state.holding.contains(&node);
        if plan.evicts {
            config.server.room.max_memory = MAX_MEMORY;
            config.max_memory_policy = EvictionPolicy::VolatileLru;
        }
        config
    }

    /// Sends a command that replies with JSON.
    pub(super) async fn call<T: DeserializeOwned>(&self, node: u64, line: &str) -> Result<T, String> {
        let reply = async { self.target.connect(node as usize, CALL_TIMEOUT).await?.call(line).await };
        from_json(reply.await.map_err(|error| format!("{error:?}"))?).map_err(|error| error.to_string())
    }

    /// Repeats an administrative command at random members until it has succeeded in every group.
    pub(super) async fn administer(&self, line: &str) -> Result<(), String> {
        self.world.event(format_args!("{line}"));
        let attempt = async || {
            let outcomes: Vec<Outcome> = self.call(self.any_member(), line).await?;
            outcomes
                .into_iter()
                .find(|outcome| !outcome.ok)
                .map_or(Ok(()), |it| Err(format!("{:?}", it.error)))
        };
        eventually(line, attempt).await
    }

    /// Asks `/readyz`.
    async fn probe(&self, node: u64) -> Result<(), String> {
        let (request, mut response) =
            (b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n", String::new());
        let exchange = async {
            let mut connection = self.world.network.connect(node, Port::Http)?;
            connection.write_all(request).await?;
            connection.read_to_string(&mut response).await
        };
        let result = timeout(CALL_TIMEOUT, exchange).await;
        match response.split_once("\r\n\r\n") {
            Some((head, _)) if head.starts_with("HTTP/1.1 200") => Ok(()),
            Some((_, body)) => Err(format!("node {node}: {body}")),
            None => Err(format!("node {node}: {result:?}")),
        }
    }

    /// Waits until all members pass their readiness probes.
    pub(super) async fn wait_until_ready(&self) -> Result<(), String> {
        // A probe is most likely to pass wrongly just when its node hears of a leader.
        let knows_leaders = |node| {
            let server = self.servers.running(node);
            server.is_some_and(|server| {
                server.cluster.residents().iter().all(|replica| replica.leader().is_some())
            })
        };
        for _ in (0..1_000).take_while(|_| !self.members().into_iter().all(knows_leaders)) {
            sleep(Duration::from_millis(1)).await;
        }
        let attempt = async || {
            for node in self.members() {
                self.probe(node).await?;
                self.check_admitted(node).await;
            }
            Ok(())
        };
        eventually("readiness", attempt).await
    }

    /// Unless every group has recorded a ready node's disk, wiping the next one may lose the majority.
    async fn check_admitted(&self, node: u64) {
        let Some(server) = self.servers.running(node) else { return };
        let disk = server.cluster.peers.node().map(|consensus| consensus.identity().storage);
        for GroupStatus { replica, .. } in server.cluster.statuses().await {
            if replica.membership.member(NodeId(node)).and_then(|member| member.storage) != disk {
                let group = replica.group;
                self.world
                    .violation(format_args!("node {node} is ready before it may vote in group {group}"));
            }
        }
    }
}

/// Repeats `attempt` until it succeeds, often at first.
pub(super) async fn eventually<T>(
    goal: &str,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(why) if started.elapsed() > TIMEOUT => {
                return Err(format!("no progress toward {goal}: {why}"));
            }
            Err(_) => {
                let delay = started.elapsed() / 4;
                sleep(delay.clamp(Duration::from_millis(2), Duration::from_millis(300))).await;
            }
            done => return done,
        }
    }
}
