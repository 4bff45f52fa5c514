//! Starts, kills and partitions the nodes of a test cluster.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt, io,
    path::Path,
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use paxos::{
    Member, Membership, Node, NodeId, SnapshotError, StorageError, TransportError,
    node::Config,
    plugins::Plugins,
    service::{Handle, Machine, Origin, Replica},
    typed::{Service, TypedStateMachine},
};
use paxos_transports::Network;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{final_check::FinalCheck, hardware::Hardware, ports::Ports};
use crate::shards::{GROUP, Lazy};

pub(super) const NODES: [u64; 3] = [1, 2, 3];

/// Anything that takes longer fails the test.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) type Open<S> = dyn Fn(&Path) -> io::Result<Machine<S>> + Send + Sync;
type Task<S> = dyn Fn(Replica<S>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync;

/// Nodes 1, 2 and 3 of the service `S`; see the [module](super). Dropping it kills them, and panics if their
/// states have differed.
///
/// All methods panic if they fail, or if there is no such node.
pub struct Cluster<S> {
    open: Arc<Open<S>>,
    tasks: Vec<Box<Task<S>>>,
    processes: BTreeMap<u64, Process>,
    ports: Ports,
    config: Config,
    hardware: Hardware,
    pub(super) clock: Clock,
    #[cfg(feature = "sql")]
    databases: Databases,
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
type Databases = Arc<std::sync::Mutex<BTreeMap<std::path::PathBuf, Box<dyn Any + Send>>>>;

/// What a kill ends.
struct Process {
    tasks: JoinSet<()>,
    node: Node,
    /// A `Replica` of the version that the node runs.
    replica: Box<dyn Any + Send + Sync>,
}

impl<S: TypedStateMachine> Cluster<S> {
    /// Starts a service in memory with this initial state.
    pub async fn start(state: S) -> Self {
        let state = std::sync::Mutex::new(state);
        Self::start_with(move |_| Ok(Machine::new(state.lock().expect("`clone` does not panic").clone())))
            .await
    }
}

#[cfg(feature = "sql")]
impl<S: paxos_backends::sql::SqlService> Cluster<paxos_backends::sql::SqlMachine<S>> {
    /// Starts a SQLite service on empty files, and runs its migrations.
    pub async fn start_sql() -> Self {
        use paxos_backends::sql;

        let databases = Databases::default();
        let opened = Arc::clone(&databases);
        let cluster = Self::start_with(move |directory| {
            let (machine, database) = sql::open::<S>(directory.join("service.db"), sql::Options::default())?;
            opened.lock().expect("no holder panics").insert(directory.to_owned(), Box::new(database));
            Ok(machine)
        });
        let cluster = Self { databases, ..cluster.await };
        let first = cluster.sql_replica(1);
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        first.database().migrate_at(first.group(), now).await.expect("the migrations succeed");
        cluster
    }

    /// A running node's replica with its database, as the routes and tasks of a [`Server`](crate::Server) receive it.
    /// The cluster must come from [`start_sql`](Self::start_sql).
    pub fn sql_replica(&self, node: u64) -> crate::sql::SqlReplica<S> {
        let databases = self.databases.lock().expect("no holder panics");
        let database = databases.get(&self.hardware.directory(node, "state"));
        let database = database.and_then(|it| it.downcast_ref::<crate::sql::Database<S>>());
        crate::sql::SqlReplica::new(
            self.replica(node),
            database.expect("`start_sql` has opened the file").clone(),
        )
    }
}

impl<S: Service> Cluster<S> {
    /// Starts any service. `open` is called at every start of a node, with a directory that belongs to that node, and
    /// with new directories for the final replay.
    ///
    /// Returns once there is a leader, and the service's version is active.
    pub async fn start_with(open: impl Fn(&Path) -> io::Result<Machine<S>> + Send + Sync + 'static) -> Self {
        Self::start_on(Plugins::default(), open).await
    }

    /// Like [`start_with`](Self::start_with), on the first durable backend, the first snapshot store and the first
    /// transport among `plugins`. Kinds that are missing stay in memory. The clock must not be paused.
    pub async fn start_on(
        plugins: Plugins,
        open: impl Fn(&Path) -> io::Result<Machine<S>> + Send + Sync + 'static,
    ) -> Self {
        Self::start_configured(plugins, Arc::new(open), frequent_snapshots()).await
    }

    pub(super) async fn start_configured(plugins: Plugins, open: Arc<Open<S>>, config: Config) -> Self {
        let reopen = Arc::clone(&open);
        let mut cluster = Self {
            check: FinalCheck::new(Arc::new(move |directory| Ok(Box::new(reopen(directory)?)))),
            open,
            tasks: Vec::new(),
            processes: BTreeMap::new(),
            ports: Ports::default(),
            config,
            hardware: Hardware::new(plugins, NODES),
            clock: Clock(watch::Sender::new((SystemTime::now(), Instant::now()))),
            #[cfg(feature = "sql")]
            databases: Databases::default(),
        };
        for node in NODES {
            cluster.restart(node).await;
        }
        for node in NODES {
            let mut version = cluster.replica(node).version();
            let is_active = timeout(TIMEOUT, version.wait_for(|version| *version == S::VERSION)).await;
            assert!(is_active.is_ok_and(|active| active.is_ok()), "node {node} does not start serving");
        }
        cluster
    }

    /// A new remote handle, as in another process. It reaches every running node, also across a partition.
    pub fn handle(&self) -> Handle<S> {
        let leader = self.current_leader();
        let mut nodes = NODES;
        nodes.sort_by_key(|node| Some(*node) != leader);
        Handle::new(Lazy::new(self.ports.client(nodes.map(|node| self.hardware.address(node))), None))
    }

    /// What the routes and tasks of a [sharded](crate::Server::sharded) service receive, with each of `clusters` as one
    /// shard. There must be at least one.
    pub fn shards(clusters: &[Self]) -> crate::Shards<S> {
        assert!(!clusters.is_empty(), "a sharded service has at least one shard");
        crate::Shards::of(clusters.iter().map(Self::handle).collect())
    }

    /// A running node's replica, whose [handle](Replica::handle) uses only that node.
    pub fn replica(&self, node: u64) -> Replica<S> {
        let process = self.processes.get(&node).unwrap_or_else(|| panic!("node {node} is not running"));
        let replica = process.replica.downcast_ref::<Replica<S>>();
        replica.unwrap_or_else(|| panic!("node {node} runs another version of the service")).clone()
    }

    /// Waits until a node leads, and returns it. A leader that was cut off counts until it notices that.
    pub async fn leader(&self) -> u64 {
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
    pub(super) fn groups(&self) -> BTreeMap<u64, paxos::Group> {
        self.processes
            .iter()
            .filter_map(|(node, process)| Some((*node, process.node.group(GROUP)?)))
            .collect()
    }

    /// Runs `task` in every node, as a program's `main` would: now and after each restart, until the node is killed.
    pub fn spawn<F>(&mut self, task: impl Fn(Replica<S>) -> F + Send + Sync + 'static)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task: Box<Task<S>> = Box::new(move |replica| {
            let task = task(replica);
            Box::pin(async { drop(task.await) })
        });
        for process in self.processes.values_mut() {
            if let Some(replica) = process.replica.downcast_ref::<Replica<S>>() {
                process.tasks.spawn(task(replica.clone()));
            }
        }
        self.tasks.push(task);
    }

    /// Stops a node abruptly, if it is running. A log in memory loses the writes that were not synced.
    pub async fn kill(&mut self, node: u64) {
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

    /// Stops a node gracefully, if it is running, as `SIGTERM` does: it hands over its leadership, and
    /// answers the requests that it has received.
    pub async fn stop(&mut self, node: u64) {
        if let Some(Process { tasks, node: process, .. }) = self.processes.remove(&node) {
            abort(tasks).await;
            let stopped = timeout(TIMEOUT, process.shutdown()).await.expect("the node stops in time");
            stopped.unwrap_or_else(|error| panic!("node {node} does not stop cleanly: {error}"));
        }
        self.ports.close(self.hardware.address(node));
    }

    /// Kills a node, and gives it an empty disk. After a [`restart`](Self::restart), it copies the state from
    /// the others, and votes again once it has caught up.
    pub async fn wipe(&mut self, node: u64) {
        self.kill(node).await;
        self.hardware.replace_disk(node);
    }

    /// Starts a node from its disk, after killing it if it is running.
    pub async fn restart(&mut self, node: u64) {
        let open = self.open.clone();
        let replica = self.restart_with(node, |directory| open(directory)).await;
        if let Some(process) = self.processes.get_mut(&node) {
            self.tasks.iter().for_each(|task| drop(process.tasks.spawn(task(replica.clone()))));
        }
    }

    /// Like [`restart`](Self::restart), with another version of the service, to test an upgrade. The node runs no
    /// [tasks](Self::spawn).
    pub async fn restart_with<V: Service>(
        &mut self,
        node: u64,
        open: impl Fn(&Path) -> io::Result<Machine<V>>,
    ) -> Replica<V> {
        self.kill(node).await;
        let hardware = &self.hardware;
        let directory = self.hardware.directory(node, "state");
        let mut machine = released(|| open(&directory), |it| it.kind() == io::ErrorKind::ResourceBusy).await;
        if TypeId::of::<V>() != TypeId::of::<S>() {
            self.stop_comparing();
        }
        self.check.agreement.observe(node, &mut machine);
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
        let replica = Replica::start(&process, GROUP, Origin::Members(members), machine).await;
        let replica = replica.unwrap_or_else(|error| panic!("node {node} does not start: {error}"));
        self.ports.open(self.hardware.address(node), &replica);
        let process = Process { tasks: JoinSet::new(), node: process, replica: Box::new(replica.clone()) };
        self.processes.insert(node, process);
        replica
    }

    /// Excludes all later commands from the comparison of the replicas, for a test that makes them differ on purpose. A node
    /// with another version of the service has the same effect; [`check_upgrade`](super::check_upgrade) compares those.
    pub fn stop_comparing(&self) {
        self.check.agreement.stop();
    }

    /// Cuts all links between a node and the other two, until [`heal`](Self::heal). Both sides notice that at
    /// once.
    pub fn partition(&self, node: u64) {
        self.links(node).for_each(|(node, other)| self.network().cut(node, other));
    }

    /// Like [`partition`](Self::partition), but only drops the messages, so that the nodes find out by their
    /// timeouts.
    pub fn partition_silently(&self, node: u64) {
        for (node, other) in self.links(node) {
            self.network().cut_one_way(node, other);
            self.network().cut_one_way(other, node);
        }
    }

    fn links(&self, node: u64) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.hardware.address(node);
        if let Some(plugin) = self.hardware.transport_plugin() {
            panic!(
                "a partition needs the network in memory, but this cluster uses the transport {}",
                plugin.name
            );
        }
        NODES.into_iter().filter(move |other| *other != node).map(move |other| (NodeId(node), NodeId(other)))
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.network().heal();
    }

    /// The network in memory, for other faults such as loss and delay. It does not affect a transport plug-in.
    pub const fn network(&self) -> &Network {
        self.hardware.network()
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

fn frequent_snapshots() -> Config {
    let mut config = Config::default();
    config.replica.snapshot_entries = 16;
    config.replica.keep_entries = 4;
    config.replica.max_laggard_entries = 0;
    // Otherwise thousands of concurrent commands would fill only a few entries.
    config.replica.max_batch_commands = 4;
    // The cache would supply the entries that were trimmed.
    config.replica.max_cache_bytes = 1;
    config
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.processes.keys()).finish_non_exhaustive()
    }
}
