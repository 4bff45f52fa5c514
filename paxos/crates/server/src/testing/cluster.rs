//! Starts, kills and partitions the nodes of a test cluster.

use std::{any::TypeId, fmt, io, path::Path, pin::Pin, sync::Arc};

use paxos::{
    node::Config,
    plugins::Plugins,
    service::{Handle, Machine, Replica},
    typed::{Service, TypedStateMachine},
};
use paxos_transports::Network;
use tokio::time::timeout;

use super::{
    final_check::FinalCheck,
    nodes::{NODES, Nodes, TIMEOUT},
};

pub(super) type Open<S> = dyn Fn(&Path) -> io::Result<Machine<S>> + Send + Sync;
type Task<S> = dyn Fn(Replica<S>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync;

/// Nodes 1, 2 and 3 of the service `S`; see the [module](super). Dropping it kills them, and panics if their
/// states have differed.
///
/// All methods panic if they fail, or if there is no such node.
pub struct Cluster<S> {
    open: Arc<Open<S>>,
    tasks: Vec<Box<Task<S>>>,
    pub(super) nodes: Nodes,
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

        let databases = super::nodes::Databases::default();
        let opened = Arc::clone(&databases);
        let cluster = Self::start_with(move |directory| {
            let (machine, database) = sql::open::<S>(directory.join("service.db"), sql::Options::default())?;
            opened.lock().expect("no holder panics").insert(directory.to_owned(), Box::new(database));
            Ok(machine)
        });
        let mut cluster = cluster.await;
        cluster.nodes.databases = databases;
        let first = cluster.sql_replica(1);
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        first.database().migrate_at(first.group(), now).await.expect("the migrations succeed");
        cluster
    }

    /// A running node's replica with its database, as the routes and tasks of a [`Server`](crate::Server) receive it.
    /// The cluster must come from [`start_sql`](Self::start_sql).
    pub fn sql_replica(&self, node: u64) -> crate::sql::SqlReplica<S> {
        let databases = self.nodes.databases.lock().expect("no holder panics");
        let database = databases.get(&self.nodes.hardware.directory(node, "state"));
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
        let check = FinalCheck::new(Arc::new(move |directory| Ok(Box::new(reopen(directory)?))));
        let nodes = Nodes::new(TypeId::of::<S>(), plugins, config, check);
        let mut cluster = Self { open, tasks: Vec::new(), nodes };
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
        Handle::new(self.nodes.endpoint())
    }

    /// What the routes and tasks of a [sharded](crate::Server::sharded) service receive, with each of `clusters` as one
    /// shard. There must be at least one.
    pub fn shards(clusters: &[Self]) -> crate::Shards<S> {
        assert!(!clusters.is_empty(), "a sharded service has at least one shard");
        crate::Shards::of(clusters.iter().map(Self::handle).collect())
    }

    /// A running node's replica, whose [handle](Replica::handle) uses only that node.
    pub fn replica(&self, node: u64) -> Replica<S> {
        let process = self.nodes.processes.get(&node).unwrap_or_else(|| panic!("node {node} is not running"));
        let replica = process.replica.downcast_ref::<Replica<S>>();
        replica.unwrap_or_else(|| panic!("node {node} runs another version of the service")).clone()
    }

    /// Waits until a node leads, and returns it. A leader that was cut off counts until it notices that.
    pub async fn leader(&self) -> u64 {
        self.nodes.leader().await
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
        for process in self.nodes.processes.values_mut() {
            if let Some(replica) = process.replica.downcast_ref::<Replica<S>>() {
                process.tasks.spawn(task(replica.clone()));
            }
        }
        self.tasks.push(task);
    }

    /// Stops a node abruptly, if it is running. A log in memory loses the writes that were not synced.
    pub async fn kill(&mut self, node: u64) {
        self.nodes.kill(node).await;
    }

    /// Stops a node gracefully, if it is running, as `SIGTERM` does: it hands over its leadership, and
    /// answers the requests that it has received.
    pub async fn stop(&mut self, node: u64) {
        self.nodes.stop(node).await;
    }

    /// Kills a node, and gives it an empty disk. After a [`restart`](Self::restart), it copies the state from
    /// the others, and votes again once it has caught up.
    pub async fn wipe(&mut self, node: u64) {
        self.kill(node).await;
        self.nodes.hardware.replace_disk(node);
    }

    /// Starts a node from its disk, after killing it if it is running.
    pub async fn restart(&mut self, node: u64) {
        let open = self.open.clone();
        let replica = self.restart_with(node, |directory| open(directory)).await;
        if let Some(process) = self.nodes.processes.get_mut(&node) {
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
        self.nodes.restart(node, open).await
    }

    /// Excludes all later commands from the comparison of the replicas, for a test that makes them differ on purpose. A node
    /// with another version of the service has the same effect; [`check_upgrade`](super::check_upgrade) compares those.
    pub fn stop_comparing(&self) {
        self.nodes.stop_comparing();
    }

    /// Cuts all links between a node and the other two, until [`heal`](Self::heal). Both sides notice that at
    /// once.
    pub fn partition(&self, node: u64) {
        self.nodes.links(node).for_each(|(node, other)| self.network().cut(node, other));
    }

    /// Like [`partition`](Self::partition), but only drops the messages, so that the nodes find out by their
    /// timeouts.
    pub fn partition_silently(&self, node: u64) {
        for (node, other) in self.nodes.links(node) {
            self.network().cut_one_way(node, other);
            self.network().cut_one_way(other, node);
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.network().heal();
    }

    /// The network in memory, for other faults such as loss and delay. It does not affect a transport plug-in.
    pub const fn network(&self) -> &Network {
        self.nodes.hardware.network()
    }
}

fn frequent_snapshots() -> Config {
    let mut config = Config::default();
    config.replica.snapshot_entries = 16;
    config.replica.keep_entries = 4;
    config.replica.max_laggard_entries = 0;
    // Otherwise thousands of concurrent commands would fill only a few entries. This permits two packs of two calls.
    config.replica.max_batch_commands = 2;
    // The cache would supply the entries that were trimmed.
    config.replica.max_cache_bytes = 1;
    config
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("running", &Vec::from_iter(self.nodes.processes.keys()))
            .finish_non_exhaustive()
    }
}
