//! Starts and stops the nodes: three with one group, of which one may be a witness, or four with two shards that placement moves.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use paxos::{
    ClusterId, Group, GroupId, Member, Membership, Node, NodeId, SnapshotStore as _,
    internal::distort_monotonic_clock,
    node::{ClusterClock, Config},
    placement::{self, HostError, Placement},
    service::{Handle, Machine, Origin, Replica},
    sessions::Sessions,
    storage::Owner,
    typed::Service,
};
use paxos_backends::{Memory, MemoryDisk};
use paxos_transports::{
    Network,
    client::{self, ClientConfig, Server, ServerConfig},
    in_process::Faults,
    internal::{pipe_server, serve_pipe, with_pipes},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    MILLISECOND, MINUTE, SECOND,
    clients::Caller,
    hardware::{Disk, Hardware, Speed},
    journal::{FAULTY, Journal, Query},
    on_disk::OnDisk,
    oracle,
};

const CLUSTER: ClusterId = ClusterId(1);
const START: Duration = Duration::from_hours(500_000);

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) is_on_disk: bool,
    pub(crate) is_sharded: bool,
    /// Whether node 3 is one.
    pub(crate) has_witness: bool,
    /// `None` leaves it to chance.
    pub(crate) has_short_log: Option<bool>,
    /// `None` keeps the default.
    pub(crate) max_command_bytes: Option<usize>,
}

impl Shape {
    pub(crate) const fn of(seed: u64) -> Self {
        Self {
            is_on_disk: seed & 1 > 0,
            is_sharded: seed & 2 > 0,
            has_witness: false,
            has_short_log: None,
            max_command_bytes: None,
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) is_on_disk: bool,
    witness: Option<u64>,
    config: Config,
    pub(crate) shards: Vec<GroupId>,
    pub(crate) network: Network,
    pub(crate) hardware: BTreeMap<u64, Arc<Hardware>>,
    /// The release of the service with which each node starts.
    pub(crate) releases: Mutex<BTreeMap<u64, u32>>,
    processes: Mutex<BTreeMap<u64, Process>>,
}

struct Process {
    node: Arc<Node>,
    host: Host,
    placement: Option<Placement>,
    connections: JoinSet<()>,
}

impl Cluster {
    pub(crate) async fn start(shape: Shape, seed: u64) -> Arc<Self> {
        let Shape { is_on_disk, is_sharded, has_witness, has_short_log, max_command_bytes } = shape;
        let nodes = 1..=3 + u64::from(is_sharded);
        let mut config = Config { storage_thread: false, ..Config::default() };
        if has_short_log.unwrap_or_else(fastrand::bool) {
            config.replica.snapshot_entries = 100;
            config.replica.keep_entries = 10;
            config.replica.max_laggard_entries = 0;
            config.replica.max_cache_bytes = 1;
        }
        if fastrand::bool() {
            config.replica.max_pending_commands = 200;
        }
        if let Some(bytes) = max_command_bytes {
            config.replica.max_command_bytes = bytes;
        }
        let cluster = Arc::new(Self {
            is_on_disk,
            witness: has_witness.then_some(3),
            config,
            shards: (1..=1 + u32::from(is_sharded)).map(GroupId).collect(),
            network: Network::with_seed(seed),
            hardware: nodes.clone().map(|node| (node, Arc::default())).collect(),
            releases: Mutex::new(nodes.clone().map(|node| (node, 1)).collect()),
            processes: Mutex::default(),
        });
        for node in nodes {
            cluster.start_node(node).await;
        }
        if let Some(placement) = cluster.placement() {
            placement.create_groups(cluster.shards.clone()).await.unwrap();
        }
        cluster.recover().await;
        cluster
    }

    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.hardware.keys().copied().collect()
    }

    pub(crate) async fn start_node(&self, id: u64) {
        if self.processes.lock().unwrap().contains_key(&id) {
            return;
        }
        let hardware = self.hardware[&id].clone();
        hardware.speed.send_replace(Speed::Normal);
        let open = async || {
            Memory::open(&hardware.log.lock().unwrap(), Owner { cluster: CLUSTER, node: NodeId(id) }).ok()
        };
        let disk = Disk(eventually("the log is released", open).await, hardware.speed.subscribe());
        let mut config = self.config.clone();
        config.seed = Some(fastrand::u64(..));
        let [for_wall, for_monotonic] = [hardware.clone(), hardware.clone()];
        let origin = hardware.clocks.monotonic(oracle::elapsed());
        let builder = Node::builder(disk, self.network.transport(NodeId(id)))
            .config(config)
            .wall_clock(move || {
                let millis = (START + for_wall.clocks.wall(oracle::elapsed())).as_millis() as u64;
                UNIX_EPOCH
                    + Duration::from_millis(millis.saturating_add_signed(*for_wall.clock_error.borrow()))
            })
            .snapshots(hardware.snapshots.clone());
        let builder = distort_monotonic_clock(builder, move |_| {
            for_monotonic.clocks.monotonic(oracle::elapsed()).saturating_sub(origin)
        });
        let is_witness = self.witness == Some(id);
        let builder = if is_witness { builder.witness() } else { builder };
        let node = Arc::new(builder.spawn().await.unwrap());
        let release = self.releases.lock().unwrap()[&id];
        oracle::note(format_args!("node {id} starts with release {release}"));
        let server = pipe_server(ServerConfig::default()).unwrap();
        let host = Host { release, is_on_disk: self.is_on_disk, hardware, server, callers: Arc::default() };
        let members = self.nodes().into_iter().map(|id| Member::voter(NodeId(id), id.to_string()));
        let members = Membership::new(members);
        let origin = Origin::Members(members.clone());
        let placement = if is_witness {
            node.witness_group(self.shards[0], Some(members)).await.unwrap();
            None
        } else if let [group] = self.shards[..] {
            placement::Host::open(&host, &node, group, origin).await.unwrap();
            None
        } else {
            let announce =
                if release == 1 { Replica::<Journal<1>>::announce } else { Replica::<Journal<2>>::announce };
            announce(&node).unwrap();
            let placement =
                Placement::start(&node, origin, placement::Config::default(), host.clone()).await.unwrap();
            host.server.redirect_with(&placement);
            Some(placement)
        };
        self.processes
            .lock()
            .unwrap()
            .insert(id, Process { node, host, placement, connections: JoinSet::new() });
    }

    async fn take(&self, id: u64) -> Option<(Node, JoinSet<()>)> {
        let process = self.processes.lock().unwrap().remove(&id)?;
        if let Some(placement) = process.placement {
            placement.stop().await;
        }
        Some((Arc::into_inner(process.node).expect("placement has released the node"), process.connections))
    }

    pub(crate) async fn kill(&self, id: u64) {
        let Some((node, connections)) = self.take(id).await else { return };
        let groups = node.groups();
        drop((node, connections));
        self.hardware[&id].log.lock().unwrap().crash(0);
        for group in groups {
            group.wait_halted().await;
        }
    }

    pub(crate) async fn shut_down(&self, id: u64) {
        self.hardware[&id].speed.send_replace(Speed::Normal);
        if let Some((node, _connections)) = self.take(id).await {
            node.shutdown().await.unwrap();
        }
    }

    /// Only without placement. The node stays down.
    pub(crate) async fn lose_disk(&self, id: u64) {
        self.shut_down(id).await;
        let hardware = &self.hardware[&id];
        *hardware.log.lock().unwrap() = MemoryDisk::default();
        hardware.databases.lock().unwrap().clear();
        hardware.snapshots.remove_group(self.shards[0]).unwrap();
    }

    pub(crate) fn break_connections(&self, id: u64) {
        if let Some(process) = self.processes.lock().unwrap().get_mut(&id) {
            process.connections.abort_all();
        }
    }

    pub(crate) fn set_disks(&self, speed: Speed) {
        self.hardware.values().for_each(|hardware| _ = hardware.speed.send_replace(speed));
    }

    pub(crate) async fn end_faults(&self) {
        self.network.heal();
        self.network.set_faults(Faults::default());
        self.set_disks(Speed::Normal);
        for (node, hardware) in &self.hardware {
            hardware.stalls.iter().for_each(|stall| _ = stall.send_replace(false));
            hardware.clock_error.send_replace(0);
            self.start_node(*node).await;
        }
    }

    /// Ends all faults, and waits until each shard has had the same replicas, which all serve, for a while.
    pub(crate) async fn recover(&self) {
        self.end_faults().await;
        let serving = async || {
            let mut replicas = Vec::new();
            for shard in &self.shards {
                for (node, caller) in self.locals(*shard) {
                    caller.handle.query(&Query::Executed).await.ok()?;
                    replicas.push((node, self.leader(*shard)?));
                }
            }
            (replicas.len() + usize::from(self.witness.is_some()) == 3 * self.shards.len())
                .then_some(replicas)
        };
        let is_stable = async || {
            let before = serving().await?;
            sleep(5 * SECOND).await;
            (serving().await? == before).then_some(())
        };
        eventually("the cluster recovers", is_stable).await;
    }

    pub(crate) fn clock(&self, node: u64) -> ClusterClock {
        self.processes.lock().unwrap()[&node].node.clock()
    }

    pub(crate) fn placement(&self) -> Option<Placement> {
        self.processes.lock().unwrap().values().next()?.placement.clone()
    }

    pub(crate) fn groups(&self, shard: GroupId) -> Vec<Group> {
        self.processes.lock().unwrap().values().filter_map(|process| process.node.group(shard)).collect()
    }

    /// Those with state.
    pub(crate) fn replicas(&self, shard: GroupId) -> Vec<Group> {
        self.groups(shard).into_iter().filter(|group| Some(group.node().0) != self.witness).collect()
    }

    /// Nobody may serve in a dispute.
    pub(crate) fn is_disputed(&self, shard: GroupId) -> bool {
        self.groups(shard).iter().any(|group| group.condition() == paxos::node::Condition::Disputed)
    }

    pub(crate) fn leader(&self, shard: GroupId) -> Option<u64> {
        self.groups(shard).iter().find(|group| group.is_leader()).map(|group| group.node().0)
    }

    /// The handles of the nodes that have a replica of `shard`.
    pub(crate) fn locals(&self, shard: GroupId) -> BTreeMap<u64, Caller> {
        let caller = |process: &Process| process.host.callers.lock().unwrap().get(&shard).cloned();
        self.processes
            .lock()
            .unwrap()
            .iter()
            .filter_map(|(node, process)| Some((*node, caller(process)?)))
            .collect()
    }

    pub(crate) async fn remote(self: &Arc<Self>, shard: GroupId) -> Caller {
        let cluster = self.clone();
        let open = move |address: &str| {
            let node = address.parse().unwrap();
            let mut processes = cluster.processes.lock().unwrap();
            let process = processes.get_mut(&node).ok_or(io::ErrorKind::ConnectionRefused)?;
            let (client, pipe) = process.host.hardware.connect();
            process.connections.spawn(serve_pipe(process.host.server.clone(), CLUSTER, pipe));
            Ok(client)
        };
        let nodes = self.nodes().into_iter().filter(|node| Some(*node) != self.witness);
        let config = with_pipes(ClientConfig::new(CLUSTER, shard, nodes.map(|node| node.to_string())), open);
        let handle: Handle<Journal<2>> = client::connect(config).await.unwrap();
        Caller::new(shard, &handle)
    }

    pub(crate) async fn any_caller(self: &Arc<Self>, shard: GroupId) -> Caller {
        let local = fastrand::choice(self.locals(shard).into_values()).unwrap();
        if fastrand::bool() { local } else { self.remote(shard).await }
    }
}

pub(crate) fn true_time_ms() -> u64 {
    (START + oracle::BEGAN.with(Instant::elapsed)).as_millis() as u64
}

pub(crate) async fn eventually<T>(what: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(outcome) = attempt().await {
            return outcome;
        }
        oracle::check();
        assert!(began.elapsed() < 3 * MINUTE, "timed out waiting until {what}");
        sleep(100 * MILLISECOND).await;
    }
}

/// The replicas of one process.
#[derive(Clone)]
struct Host {
    release: u32,
    is_on_disk: bool,
    hardware: Arc<Hardware>,
    server: Server,
    callers: Arc<Mutex<BTreeMap<GroupId, Caller>>>,
}

impl Host {
    async fn open_release<const RELEASE: u32>(
        &self,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(), HostError> {
        if self.is_on_disk {
            let database = self.hardware.databases.lock().unwrap().entry(group).or_default().clone();
            let machine = Machine::from(Sessions::new(OnDisk::<RELEASE>::open(
                group.0,
                *self.hardware.interpreter.lock().unwrap(),
                database,
            )));
            self.offer(&Replica::start(node, group, origin, machine).await?);
        } else {
            self.offer(
                &Replica::start(node, group, origin, Machine::new(Journal::<RELEASE>::new(group.0))).await?,
            );
        }
        Ok(())
    }

    fn offer(&self, replica: &Replica<impl Service>) {
        let shard = replica.group().id();
        self.server.serve_replica(replica);
        self.callers.lock().unwrap().insert(shard, Caller::new(shard, &replica.handle()));
    }
}

#[async_trait]
impl placement::Host for Host {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        match self.release {
            1 => self.open_release::<1>(node, group, origin).await,
            FAULTY => self.open_release::<FAULTY>(node, group, origin).await,
            _ => self.open_release::<2>(node, group, origin).await,
        }
    }

    async fn close(&self, group: GroupId) -> Result<(), HostError> {
        self.callers.lock().unwrap().remove(&group);
        Ok(())
    }

    async fn delete(&self, group: GroupId) -> Result<(), HostError> {
        self.hardware.databases.lock().unwrap().remove(&group);
        Ok(())
    }

    async fn bytes(&self, _: GroupId) -> u64 {
        1
    }
}
