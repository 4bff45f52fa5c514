//! The nodes of a test cluster, apart from the type of their service, so that this is compiled once.

use std::{
    any::{Any, TypeId},
    fmt, io,
    path::Path,
    time::{Duration, SystemTime},
};

use paxos::{
    Member, Membership, Node, NodeId, SnapshotError, StorageError, TransportError,
    internal::SmallMap,
    node::Config,
    plugins::Plugins,
    service::{Machine, Origin, Replica},
    typed::Service,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{final_check::FinalCheck, hardware::Hardware, ports::Ports};
use crate::shards::{GROUP, Lazy};

pub(super) const NODES: [u64; 3] = [1, 2, 3];

/// Anything that takes longer fails the test.
pub(super) const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Nodes {
    /// The type of the cluster's service.
    service: TypeId,
    pub(super) processes: SmallMap<u64, Process>,
    ports: Ports,
    config: Config,
    pub(super) hardware: Hardware,
    pub(super) clock: Clock,
    #[cfg(feature = "sql")]
    pub(super) databases: Databases,
    /// Last, so that the nodes have been dropped when it runs.
    check: FinalCheck,
}

/// The nodes' wall clock, which follows tokio's clock from a reading of both.
#[derive(Clone)]
pub(super) struct Clock(watch::Sender<(SystemTime, Instant)>);

impl Clock {
    pub(super) fn now(&self) -> SystemTime {
        let (wall, at) = *self.0.borrow();
        wall + at.elapsed()
    }
}

/// The `Database` that was last opened in each directory.
#[cfg(feature = "sql")]
pub(super) type Databases =
    std::sync::Arc<std::sync::Mutex<SmallMap<std::path::PathBuf, Box<dyn Any + Send>>>>;

/// What a kill ends.
pub(super) struct Process {
    pub(super) tasks: JoinSet<()>,
    node: Node,
    /// A `Replica` of the version that the node runs.
    pub(super) replica: Box<dyn Any + Send + Sync>,
}

impl Nodes {
    pub(super) fn new(service: TypeId, plugins: Plugins, config: Config, check: FinalCheck) -> Self {
        Self {
            service,
            processes: SmallMap::new(),
            ports: Ports::default(),
            config,
            hardware: Hardware::new(plugins, NODES),
            clock: Clock(watch::Sender::new((SystemTime::now(), Instant::now()))),
            #[cfg(feature = "sql")]
            databases: Databases::default(),
            check,
        }
    }

    /// The endpoint of a new remote handle, which tries the leader first.
    pub(super) fn endpoint(&self) -> Lazy {
        let mut nodes = NODES;
        let leader = self.current_leader();
        nodes[..=NODES.iter().position(|node| Some(*node) == leader).unwrap_or(0)].rotate_right(1);
        Lazy::new(self.ports.client(nodes.map(|node| self.hardware.address(node))), None)
    }

    pub(super) async fn leader(&self) -> u64 {
        let elected = async {
            loop {
                match self.current_leader() {
                    Some(node) => return node,
                    None => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        timeout(TIMEOUT, elected).await.expect("the cluster elects a leader")
    }

    fn current_leader(&self) -> Option<u64> {
        let leaders = self.groups().into_iter().filter(|(_, group)| group.is_leader());
        leaders.max_by_key(|(_, group)| *group.leader().borrow()).map(|(node, _)| node)
    }

    /// Moves the wall clocks and cluster time together.
    pub(super) fn skip_time(&self, by: Duration) {
        self.clock.0.send_modify(|(wall, _)| *wall += by);
        let now = self.clock.now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.processes.values().for_each(|process| process.node.clock().advance_to(now.as_millis() as u64));
    }

    /// Those of the running nodes, whichever version they run.
    pub(super) fn groups(&self) -> SmallMap<u64, paxos::Group> {
        self.processes
            .iter()
            .filter_map(|(node, process)| Some((*node, process.node.group(GROUP)?)))
            .collect()
    }

    pub(super) async fn kill(&mut self, node: u64) {
        self.ports.close(self.hardware.address(node));
        let Some(Process { tasks, node: process, .. }) = self.processes.remove(&node) else { return };
        let tasks = abort(tasks);
        let groups = process.groups();
        drop(process);
        self.hardware.crash(node);
        for group in groups {
            group.wait_halted().await;
        }
        tasks.await;
    }

    pub(super) async fn stop(&mut self, node: u64) {
        if let Some(Process { tasks, node: process, .. }) = self.processes.remove(&node) {
            abort(tasks).await;
            let stopped = timeout(TIMEOUT, process.shutdown()).await.expect("the node stops in time");
            stopped.unwrap_or_else(|error| panic!("node {node} does not stop cleanly: {error}"));
        }
        self.ports.close(self.hardware.address(node));
    }

    pub(super) async fn restart<V: Service>(
        &mut self,
        node: u64,
        open: impl Fn(&Path) -> io::Result<Machine<V>>,
    ) -> Replica<V> {
        self.kill(node).await;
        let directory = self.hardware.directory(node, "state");
        let mut machine = released(|| open(&directory), |it| it.kind() == io::ErrorKind::ResourceBusy).await;
        if TypeId::of::<V>() != self.service {
            self.stop_comparing();
        }
        self.check.agreement.observe(node, &mut machine);
        let (process, origin) = self.boot(node).await;
        let replica = Replica::start(&process, GROUP, origin, machine).await;
        let replica = replica.unwrap_or_else(|error| panic!("node {node} does not start: {error}"));
        self.ports.open(self.hardware.address(node), &replica);
        let process = Process { tasks: JoinSet::new(), node: process, replica: Box::new(replica.clone()) };
        self.processes.insert(node, process);
        replica
    }

    /// Starts a node without its group.
    async fn boot(&self, node: u64) -> (Node, Origin) {
        let hardware = &self.hardware;
        let log = released(|| hardware.open_log(node), |it| matches!(it, StorageError::Locked { .. })).await;
        let snapshots =
            released(|| hardware.open_snapshots(node), |it| matches!(it, SnapshotError::Locked { .. })).await;
        let transport =
            released(|| hardware.bind(node), |it| matches!(it, TransportError::Listen { .. })).await;
        let clock = self.clock.clone();
        let builder = Node::builder(log, transport).wall_clock(move || clock.now());
        let mut config = self.config.clone();
        // A paused clock would advance while threads work.
        config.storage_thread = !paxos::internal::is_clock_paused();
        let process = builder.config(config).snapshots(snapshots).spawn().await.expect("the node starts");
        let members =
            Membership::new(NODES.map(|node| Member::voter(NodeId(node), self.hardware.address(node))));
        (process, Origin::Members(members))
    }

    pub(super) fn stop_comparing(&self) {
        self.check.agreement.stop();
    }

    pub(super) fn links(&self, node: u64) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.hardware.address(node);
        if let Some(plugin) = self.hardware.transport_plugin() {
            panic!(
                "a partition needs the network in memory, but this cluster uses the transport {}",
                plugin.name
            );
        }
        NODES.into_iter().filter(move |other| *other != node).map(move |other| (NodeId(node), NodeId(other)))
    }
}

/// The future waits for the tasks, and passes on their panics.
fn abort(mut tasks: JoinSet<()>) -> impl Future<Output = ()> {
    tasks.abort_all();
    async move {
        while let Some(ended) = tasks.join_next().await {
            if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
                std::panic::resume_unwind(panic);
            }
        }
    }
}

/// Retries `open` while the threads of a killed node still hold its files or its port.
async fn released<T, E: fmt::Display>(open: impl Fn() -> Result<T, E>, is_busy: impl Fn(&E) -> bool) -> T {
    let began = Instant::now();
    loop {
        match open() {
            Ok(opened) => return opened,
            Err(error) if is_busy(&error) && began.elapsed() < TIMEOUT => {}
            Err(error) => panic!("cannot start a node: {error}"),
        }
        sleep(Duration::from_millis(10)).await;
    }
}
