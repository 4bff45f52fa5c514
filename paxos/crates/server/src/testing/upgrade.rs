//! Takes two releases of a service through a rolling upgrade.

use std::{
    fmt, io,
    panic::AssertUnwindSafe,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use paxos::{
    Group, NodeId, Slot, StateMachine,
    internal::{GroupExt as _, SmallSet, digests, service::timer, testing::strict_digest},
    node::Config,
    plugins::Plugins,
    service::{Error, Handle, Machine, Replica},
    typed::{Service, TypedStateMachine, decode_command},
};

use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, Open},
    nodes::{NODES, Nodes},
};

/// A node that has missed this many commands, one per slot, needs a snapshot.
const MIN_COMMANDS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);

/// How many runs of the timer are followed, and for how long. Later ones are reached by a jump of the clock, which is an outage.
const TIMER_RUNS: usize = 16;
const TIMER_WAIT: Duration = Duration::from_mins(1);

type Client<S> = dyn Fn(Handle<S>) -> BoxFuture<'static, Result<(), Error>> + Send + Sync;
type Checked<T = ()> = Result<T, String>;

/// One release of a service, for [`check_upgrade`].
///
/// Its `commands` are sent many times, in order. Include every kind, and let them leave something in each part of the state.
pub struct Release<S: Service> {
    open: Arc<Open<S>>,
    /// Runs on the node that was opened last.
    prepare: Box<dyn Fn(Group) -> BoxFuture<'static, Checked> + Send + Sync>,
    commands: Vec<S::Command>,
    clients: Vec<Box<Client<S>>>,
}

impl<S: TypedStateMachine> Release<S> {
    /// A service in memory with this initial state.
    pub fn in_memory(state: S, commands: impl IntoIterator<Item = S::Command>) -> Self {
        let state = Mutex::new(state);
        Self::on_disk(
            move |_| Ok(Machine::new(state.lock().unwrap_or_else(PoisonError::into_inner).clone())),
            commands,
        )
    }
}

#[cfg(feature = "sql")]
impl<S: paxos_backends::sql::SqlService> Release<paxos_backends::sql::SqlMachine<S>> {
    /// A SQLite service, whose migrations run at each start.
    pub fn sqlite(commands: impl IntoIterator<Item = S::Command>) -> Self {
        use paxos_backends::sql;

        let (opened, last) = tokio::sync::watch::channel(None);
        let open = move |directory: &Path| {
            let (machine, database) = sql::open::<S>(directory.join("service.db"), sql::Options::default())?;
            opened.send_replace(Some(database));
            Ok(machine)
        };
        let migrate = move |group| {
            let database = last.borrow().clone().expect("a node is opened before it is prepared");
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
            async move { database.migrate_at(&group, now).await.map_err(|error| error.to_string()) }.boxed()
        };
        Self { prepare: Box::new(migrate), ..Self::on_disk(open, commands) }
    }
}

impl<S: Service> Release<S> {
    /// Any service; `open` is as for [`Cluster::start_with`].
    pub fn on_disk(
        open: impl Fn(&Path) -> io::Result<Machine<S>> + Send + Sync + 'static,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Self {
        let commands = commands.into_iter().collect();
        Self {
            open: Arc::new(open),
            prepare: Box::new(|_| async { Ok(()) }.boxed()),
            commands,
            clients: Vec::new(),
        }
    }

    /// Adds a client that runs after the commands, for those that need an earlier reply, such as a fencing token. It runs only
    /// while this release's version is active.
    #[must_use]
    pub fn with_client<F>(mut self, client: impl Fn(Handle<S>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        self.clients.push(Box::new(move |handle| client(handle).boxed()));
        self
    }

    async fn restart(&self, cluster: &mut Nodes, node: u64) -> Checked<Replica<S>> {
        let started = AssertUnwindSafe(cluster.restart(node, &*self.open)).catch_unwind().await;
        let replica = started.map_err(|panic| panic.downcast_ref::<String>().cloned().unwrap_or_default())?;
        self.compare(cluster).await.map(|()| replica)
    }

    /// Restarts `node` with this release, from a snapshot of its own. Then it leads, and sends the commands that need at most
    /// `version`.
    async fn start(&self, cluster: &mut Nodes, node: u64, version: u32) -> Checked<Replica<S>> {
        save_snapshots(cluster).await?;
        let replica = self.restart(cluster, node).await?;
        (self.prepare)(replica.group().clone()).await?;
        let lead = async || replica.group().transfer_leadership(NodeId(node)).await.is_ok().then_some(());
        eventually(cluster, "the leadership is not transferred", lead).await?;
        self.send(cluster, &replica.handle(), version).await.map(|()| replica)
    }

    /// Like [`start`](Self::start), after the node has missed so many commands of `old` that it needs a peer's snapshot.
    async fn start_behind<Old: Service>(
        &self,
        cluster: &mut Nodes,
        node: u64,
        old: &Release<Old>,
    ) -> Checked<Replica<S>> {
        cluster.kill(node).await;
        old.send(cluster, &Handle::new(cluster.endpoint()), Old::VERSION).await?;
        let replica = self.start(cluster, node, Old::VERSION).await?;
        let received = replica.group().metrics().snapshot_received_bytes.get();
        if received == 0 { Err(format!("node {node} has received no snapshot")) } else { Ok(replica) }
    }

    async fn send(&self, cluster: &Nodes, handle: &Handle<S>, version: u32) -> Checked {
        let commands =
            self.commands.iter().enumerate().filter(|(_, command)| S::version_of(command) <= version);
        for (index, command) in
            std::iter::repeat_n(commands, MIN_COMMANDS.div_ceil(self.commands.len())).flatten()
        {
            let error = handle.call(command).await.err();
            self.compare(cluster).await?;
            match error {
                None => {}
                Some(Error::ReplyLost) => {
                    return Err(format!("the caller cannot decode the reply to command {index}"));
                }
                Some(error) => return Err(format!("command {index} fails: {error}")),
            }
        }
        for client in self.clients.iter().filter(|_| S::VERSION <= version) {
            let outcome = client(handle.clone()).await;
            self.compare(cluster).await?;
            outcome.map_err(|error| format!("a client fails: {error}"))?;
        }
        Ok(())
    }

    /// Also compares the order of collections. The Rust types decide which orders count, so if the nodes disagree, this release
    /// loads all their states and decides.
    async fn compare(&self, cluster: &Nodes) -> Checked {
        compare(cluster).await?;
        let (_, orders) = inspect_all(cluster, order_of).await?;
        // A release with its own digest compares no order.
        if orders.into_iter().filter(|order| *order != 0).collect::<SmallSet<_>>().len() <= 1 {
            return Ok(());
        }
        let (slot, snapshots) = inspect_all(cluster, snapshot_of).await?;
        let mut orders = SmallSet::new();
        for snapshot in snapshots {
            let directory =
                tempfile::tempdir().map_err(|error| format!("cannot create a directory: {error}"))?;
            let mut machine = (self.open)(directory.path())
                .map_err(|error| format!("cannot open an empty state: {error}"))?;
            // The steps that transfer a snapshot report it if this release must be able to load this one.
            if machine.restore(slot, &mut snapshot.as_slice()).is_ok() {
                orders.extend(order_of(&machine));
            }
        }
        if orders.len() > 1 {
            return Err("the replicas' states differ in the order of a collection. Until the new version is active, both \
                        releases must keep the same order; a hashed collection has none, so do not make it an ordered one \
                        without sorting it"
                .into());
        }
        Ok(())
    }
}

impl<S: Service> fmt::Debug for Release<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Release").field("version", &S::VERSION).finish_non_exhaustive()
    }
}

/// Takes three nodes from `old` to `new`, with a snapshot in each direction and a rollback on the way. Deadlines pass in
/// each mixed state. Finally, `new` replays a log of `old` from its start.
///
/// The error names the step at which a node has halted or not started, a command has failed, or the replicas' states have
/// differed, if only in the order of a collection. Both releases need at least one command. The check waits up to two minutes for timers, so pause the clock or use
/// short deadlines.
pub async fn check_upgrade<Old: Service, New: Service>(
    old: Release<Old>,
    new: Release<New>,
) -> Result<(), String> {
    if old.commands.is_empty() || new.commands.is_empty() {
        return Err("each release needs at least one command".into());
    }
    let step = |name: &'static str| move |why| format!("{name}: {why}");
    let open = Arc::clone(&old.open);
    let cluster = &mut Cluster::start_with(move |directory| open(directory)).await.nodes;
    cluster.stop_comparing();
    let [first, second, third] = NODES;
    old.start(cluster, first, Old::VERSION).await.map_err(step("before the upgrade"))?;
    let timers =
        Timers { real_deadline: std::time::Instant::now() + 2 * TIMER_WAIT, old_version: Old::VERSION };
    let replica = new
        .start_behind(cluster, first, &old)
        .await
        .map_err(step("with the first new node, and a snapshot from an old one"))?;
    timers.run(cluster, replica).await.map_err(step("when a new node runs the timer"))?;
    let replica = new.start(cluster, second, Old::VERSION).await.map_err(step("with the second new node"))?;
    timers.run(cluster, replica).await.map_err(step("when the second new node runs the timer"))?;
    let replica = old
        .start_behind(cluster, third, &old)
        .await
        .map_err(step("with a new node's snapshot on an old one"))?;
    timers.run(cluster, replica).await.map_err(step("when an old node runs the timer"))?;
    let replica = old.start(cluster, second, Old::VERSION).await.map_err(step("after a rollback"))?;
    timers.run(cluster, replica).await.map_err(step("when the timer runs after a rollback"))?;
    new.start(cluster, second, Old::VERSION).await.map_err(step("when the upgrade is repeated"))?;
    new.start(cluster, third, u32::MAX).await.map_err(step("after the upgrade"))?;
    new.start(cluster, first, u32::MAX).await.map_err(step("after the upgrade and a restart"))?;
    old.send(cluster, &Handle::new(cluster.endpoint()), Old::VERSION)
        .await
        .map_err(step("with an old client after the upgrade"))?;
    Box::pin(replay(&old, &new, timers))
        .await
        .map_err(step("when a new node replays the old log without a snapshot"))
}

/// The node misses all commands, so that even one with a database executes them with the new release.
async fn replay<Old: Service, New: Service>(
    old: &Release<Old>,
    new: &Release<New>,
    timers: Timers,
) -> Checked {
    let mut cluster =
        Cluster::start_configured(Plugins::default(), Arc::clone(&old.open), Config::default()).await;
    cluster.stop_comparing();
    let [first, _, last] = NODES;
    let replica = cluster.replica(last);
    let cluster = &mut cluster.nodes;
    (old.prepare)(replica.group().clone()).await?;
    cluster.kill(first).await;
    for _ in 0..2 {
        old.send(cluster, &Handle::new(cluster.endpoint()), Old::VERSION).await?;
        timers.run(cluster, replica.clone()).await?;
    }
    new.restart(cluster, first).await.map(drop)
}

#[derive(Clone, Copy)]
struct Timers {
    /// Limits all waits together, unless the clock is paused.
    real_deadline: std::time::Instant,
    old_version: u32,
}

impl Timers {
    /// Lets the deadlines of `replica` pass, up to the first whose command must wait for the end of the upgrade.
    async fn run<S: Service>(self, cluster: &Nodes, replica: Replica<S>) -> Checked {
        let wait_until = Instant::now() + TIMER_WAIT.min(self.real_deadline - std::time::Instant::now());
        let read = async || timer(&replica).await.ok();
        for _ in 0..TIMER_RUNS {
            let timer = eventually(cluster, "the timer cannot be read", read).await?;
            let Some((at_ms, command)) = &timer else { break };
            let left = (UNIX_EPOCH + Duration::from_millis(*at_ms))
                .duration_since(cluster.clock.now())
                .unwrap_or_default();
            if left < wait_until - Instant::now() {
                sleep(left).await;
            } else {
                cluster.skip_time(left);
            }
            if decode_command(command).is_ok_and(|command| S::version_of(&command) > self.old_version) {
                break;
            }
            let has_run = async || read().await.filter(|later| *later != timer);
            eventually(cluster, "the timer's command does not move or clear it", has_run).await?;
            compare(cluster).await?;
        }
        compare(cluster).await
    }
}

async fn save_snapshots(cluster: &Nodes) -> Checked {
    // A leader keeps its log for a peer until it knows that the peer is down.
    if cluster.groups().len() < NODES.len() {
        sleep(Duration::from_secs(1)).await;
    }
    for (node, group) in cluster.groups() {
        group
            .save_snapshot()
            .await
            .map_err(|error| format!("node {node} cannot save a snapshot: {error}"))?;
    }
    Ok(())
}

/// Waits until the running nodes are at the same slot, and `inspect` succeeds on each.
async fn inspect_all<T: Send + 'static>(
    cluster: &Nodes,
    inspect: fn(&dyn StateMachine) -> Option<T>,
) -> Checked<(Slot, Vec<T>)> {
    let attempt = async || {
        let mut slots = SmallSet::new();
        let mut results = Vec::new();
        for group in cluster.groups().into_values() {
            group.read_barrier().await.ok()?;
            let inspected = group.inspect_any(move |machine| (machine.applied(), inspect(machine)));
            let (slot, result) = inspected.await.ok()?;
            slots.insert(slot);
            results.push(result?);
        }
        let slot = slots.pop_first()?;
        slots.is_empty().then_some((slot, results))
    };
    eventually(cluster, "the nodes do not catch up", attempt).await
}

fn order_of(machine: &dyn StateMachine) -> Option<u64> {
    machine.freeze_digest()?.compute_all(&|| false).ok().map(strict_digest)
}

fn snapshot_of(machine: &dyn StateMachine) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    machine.snapshot().ok()?.write_to(&mut bytes).ok()?;
    Some(bytes)
}

/// Compares the digests that all releases share, which ignore the order in a state in memory.
async fn compare(cluster: &Nodes) -> Checked {
    let (_, digests) = inspect_all(cluster, |machine| {
        machine.freeze_digest().map(|source| source.compute_all(&|| false)).transpose().ok()
    })
    .await?;
    match &*digests.into_iter().flatten().collect::<Vec<_>>() {
        [] => Err("the service has no digest, so its replicas cannot be compared".into()),
        all if all.iter().all(|one| all.iter().all(|other| digests::agree(one, other))) => Ok(()),
        _ => Err("the replicas' states differ. Until the new version is active, both releases must execute each command \
                  alike and serialize the same state; check `version_of`, and `skip_serializing_if` on new fields"
            .into()),
    }
}

async fn eventually<T>(cluster: &Nodes, failure: &str, attempt: impl AsyncFn() -> Option<T>) -> Checked<T> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        if let Some(outcome) = attempt().await {
            return Ok(outcome);
        }
        if let Some((node, why)) =
            cluster.groups().into_iter().find_map(|(node, group)| Some((node, group.halted()?)))
        {
            return Err(format!("node {node} has halted; check `version_of`. Its log says: {why}"));
        }
        sleep(Duration::from_millis(10)).await;
    }
    Err(failure.into())
}
