//! The tokio driver, which runs replicas on real storage, a real network and a real clock.
//!
//! A [`Node`] owns one transport and one store, which runs on its own thread. Each of its groups has a
//! [`Replica`](crate::core::Replica) and a [`StateMachine`](crate::StateMachine), and runs in a worker's
//! event loop. The loop never waits for the store, the network or a caller, so a slow disk does not stop
//! heartbeats.
//!
//! The state machine also runs in the event loop, unless it is
//! [slow](crate::docs::service#slow-commands-and-queries). On tokio's current-thread runtime all groups share
//! one worker. On a multi-thread runtime each group has its own.
//!
//! # The life of a write
//!
//! 1. [`Group::propose`] checks with [`admission`] control that the group has capacity, and
//!    [submits](shared::Shared::submit) the command to the group's [`worker`].
//! 2. The worker starts an iteration (`Worker::run_iteration`) with all pending input. The group's [`driver`]
//!    [registers the caller](driver::Driver::take_request) and passes the command to the replica.
//! 3. The driver [executes](driver::Driver::act) the replica's outputs: an `Accept` for the peers, and a
//!    [write](storage::Write), which carries the messages to send once it is durable.
//! 4. The worker sends the messages of all groups and passes their writes to the [`storage`] thread.
//! 5. That thread makes all pending writes durable with one sync. On a follower it then sends the
//!    acknowledgement itself. A leader is [woken](durable::Durable) if its own vote completes the quorum.
//! 6. The followers' acknowledgements arrive through the [`router`] as [events](event::Event) of a later
//!    iteration. Once the replica has a quorum, the command is chosen and queued for the [state
//!    machine](machine::Machine::push).
//! 7. At the [end of the iteration](driver::Driver::end_iteration) the machine applies the command, and the
//!    caller gets the [reply](request::Reply::send).

// The walkthrough above links to private items. Rustdoc still checks that they exist.
#![allow(rustdoc::private_intra_doc_links)]

mod admission;
mod audit;
mod builder;
mod config;
mod deadlines;
mod discovery;
mod driver;
mod durable;
mod event;
mod group;
mod inbox;
mod liveness;
mod load;
mod machine;
mod offload;
mod outbox;
mod poison;
mod prometheus;
mod query;
mod read_queue;
mod removing;
mod request;
mod router;
mod scrub;
mod shared;
mod slow;
mod snapshots;
mod starting;
mod status;
mod storage;
mod trace;
mod waiting;
mod watchdog;
mod worker;

use std::{
    boxed::Box,
    collections::BTreeMap,
    convert::Infallible,
    fmt, format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, SystemTime},
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    sync::{broadcast, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

pub use self::{
    audit::DigestComparison,
    builder::NodeBuilder,
    config::Config,
    discovery::Discovery,
    group::Group,
    liveness::{PeerEvent, PeerHealth},
    poison::{Poison, PoisonState, SkipError},
    request::{Answers, Read},
    status::{GroupStatus, InSync, Obstacle},
};
use self::{
    liveness::Liveness,
    removing::UnfinishedGroups,
    router::Router,
    shared::Routes,
    worker::{Registration, Workers},
};
use crate::{
    address_book::AddressBook,
    core::Config as ReplicaConfig,
    metrics::NodeMetrics,
    peers::Announcement,
    snapshot::SnapshotError,
    state_machine::MachineError,
    storage::{Finding, RecoveredGroup, Storage, StorageError},
    transport::{Peer, Transport, TransportError},
    types::{GroupId, Identity, Incarnation, NodeId, Time},
    wire::Outgoing,
};

/// The bytes that a frame may need in addition to its commands: other fields, and the length prefixes of a
/// full batch.
const FRAME_HEADROOM: usize = 1 << 20;

/// A running node.
///
/// [`shutdown`](Self::shutdown) stops it gracefully. Dropping it stops it abruptly, like a crash, and the
/// store may stay open for a moment afterwards.
pub struct Node {
    environment: Arc<Environment>,
    router: Arc<Router>,
    incarnation: Incarnation,
    findings: Vec<Finding>,
    metrics: Arc<NodeMetrics>,
    /// Background tasks such as heartbeats, discovery and the scrub.
    background: Vec<JoinHandle<()>>,
    /// The recovered state of groups that have not been added yet.
    recovered: Mutex<BTreeMap<GroupId, Arc<RecoveredGroup>>>,
    groups: Mutex<BTreeMap<GroupId, Served>>,
    workers: Workers,
    /// Groups that are being added or removed.
    changes: UnfinishedGroups,
    /// For each group, how many times it has been removed while running, since the node started.
    removals: Mutex<BTreeMap<GroupId, u64>>,
    is_down: bool,
}

/// A group that was added.
struct Served {
    handle: Group,
    /// Owned by the worker, so that dropping the runtime drops the driver and answers all waiting callers.
    registration: Weak<Registration>,
    /// Closes when the group and its background jobs have ended.
    ended: oneshot::Receiver<Infallible>,
}

/// Why a node did not start, or a group could not be added.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The store could not be opened, or its data for the group is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The transport could not be started.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The snapshots could not be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state machine failed.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The state machine's database does not belong to the group's log. It has not been changed; the text
    /// says how to bootstrap a group from it.
    #[error("{0}")]
    ForeignState(String),
    /// The configuration or the call is invalid.
    #[error("{0}")]
    Configuration(String),
    /// The node has stopped.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

/// The resources that all groups of a node share.
struct Environment {
    config: Config,
    /// A shared copy of `config.replica`.
    replica_config: Arc<ReplicaConfig>,
    identity: Identity,
    clock: Clock,
    transport: Arc<dyn Transport>,
    storage: storage::Handle,
    /// Without a store no snapshots are taken, and nothing is trimmed.
    snapshots: Option<Arc<snapshots::NodeSnapshots>>,
    address_book: Mutex<AddressBook>,
    liveness: Arc<Liveness>,
    routes: Arc<Routes>,
    exchange: poison::Exchange,
    halt: Halt,
}

impl Environment {
    /// Runs a job that may block on the snapshot store, if there is one. `None` if the runtime ends first.
    async fn blocking<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        match &self.snapshots {
            Some(snapshots) => snapshots.run(|_| job()).await,
            None => Some(job()),
        }
    }

    /// The error for a request that the store did not answer.
    fn stopped(&self) -> NodeError {
        NodeError::Stopped(self.halt.reason().unwrap_or_else(|| "the store is closed".into()))
    }

    /// Updates the address book. If `update` returns `true`, passes the new peers to the transport and the
    /// liveness monitor.
    fn update_peers(&self, update: impl FnOnce(&mut AddressBook) -> bool) {
        // Hold the lock throughout, so that an older set of peers never replaces a newer one.
        let mut book = lock(&self.address_book);
        if !update(&mut book) {
            return;
        }
        let peer = |(node, address): (&NodeId, &String)| Peer { node: *node, address: address.clone() };
        let reached: Vec<Peer> = book.reached().iter().map(peer).collect();
        self.transport.set_peers(&reached);
        let mut others = book.members().clone();
        others.remove(&self.identity.node);
        self.liveness.watch(others);
    }
}

/// The node's monotonic clock. It follows tokio's clock, which tests can pause.
#[derive(Clone, Copy, Debug)]
struct Clock {
    origin: Instant,
}

impl Clock {
    fn now(self) -> Time {
        self.time_of(Instant::now())
    }

    fn time_of(self, instant: Instant) -> Time {
        Time::at(instant.saturating_duration_since(self.origin))
    }

    /// The instant `wait` from now. Unlike adding to an [`Instant`], this cannot overflow.
    fn after(self, wait: Duration) -> Instant {
        self.instant_of(self.now().plus(wait))
    }

    fn instant_of(self, time: Time) -> Instant {
        // On overflow, one day from now stands in for "never".
        self.origin
            .checked_add(time.since_origin())
            .unwrap_or_else(|| Instant::now() + Duration::from_hours(24))
    }
}

/// The node's emergency stop. The first reason is kept, and every group sees it before its next iteration.
#[derive(Clone)]
struct Halt {
    reason: watch::Sender<Option<String>>,
    metrics: Arc<NodeMetrics>,
}

impl Halt {
    fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Fails if the node has halted.
    fn check(&self) -> Result<(), NodeError> {
        self.reason().map_or(Ok(()), |why| Err(NodeError::Stopped(why)))
    }

    fn halt(&self, why: &str) {
        let first = self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            reason.get_or_insert_with(|| why.into());
            first
        });
        if first {
            self.metrics.halted.set(1);
            tracing::error!(why, "node halted and no longer votes; fix the cause and restart it");
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Node {
    /// Returns a builder: `Node::builder(storage, transport).config(..).spawn().await`.
    pub fn builder<S: Storage, T: Transport>(storage: S, transport: T) -> NodeBuilder<S, T> {
        NodeBuilder {
            storage,
            transport,
            config: Config::default(),
            snapshots: None,
            throttled: snapshots::Throttled::Always,
            discovery: None,
            wall_clock: Arc::new(SystemTime::now),
        }
    }

    /// Starts a node with `config`. Use [`builder`](Self::builder) to add a snapshot store or discovery.
    pub async fn spawn<S: Storage, T: Transport>(
        config: Config,
        storage: S,
        transport: T,
    ) -> Result<Self, NodeError> {
        Self::builder(storage, transport).config(config).spawn().await
    }

    /// The handle of a group that was added.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        lock(&self.groups).get(&group).map(|served| served.handle.clone())
    }

    /// The handles of all added groups, ordered by id.
    pub fn groups(&self) -> Vec<Group> {
        lock(&self.groups).values().map(|served| served.handle.clone()).collect()
    }

    /// The cluster, node and storage ids, as recorded in the store.
    pub fn identity(&self) -> Identity {
        self.environment.identity
    }

    /// The node's incarnation, which increases with every start.
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The anomalies that the store found during recovery.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// The health of each peer. The node sends every peer one beat (a node-level heartbeat) per
    /// [`heartbeat_interval`](crate::core::Config::heartbeat_interval), regardless of the number of groups.
    pub fn peers(&self) -> Vec<PeerHealth> {
        self.environment.liveness.health()
    }

    /// Advertises service metadata to all peers, such as the release version or a disk space warning.
    ///
    /// Peers see it in [`PeerHealth::announced`] within a
    /// [`heartbeat_interval`](crate::core::Config::heartbeat_interval). It is sent with every beat until it
    /// is replaced or the node stops, and is neither persisted nor acknowledged.
    ///
    /// For rolling upgrades, have each node announce the newest format that it supports, and use a format
    /// only once all members have announced it. Treat a silent node, or one that announces nothing, as not
    /// supporting it.
    ///
    /// # Errors
    ///
    /// Fails if `metadata` exceeds [`MAX_METADATA_BYTES`](crate::peers::Announcement::MAX_METADATA_BYTES).
    /// The previous announcement then stays in effect.
    pub fn announce(&self, metadata: impl Into<Bytes>) -> Result<(), NodeError> {
        let metadata = metadata.into();
        if metadata.len() > Announcement::MAX_METADATA_BYTES {
            return Err(NodeError::Configuration(format!(
                "a node cannot announce {} bytes with every beat; keep it below {}",
                metadata.len(),
                Announcement::MAX_METADATA_BYTES + 1
            )));
        }
        *lock(&self.environment.liveness.metadata) = metadata;
        Ok(())
    }

    /// Sends a best-effort message to the services on all peers, bypassing groups and their logs. Use it for
    /// short-lived data. Peers receive it through [`on_broadcast`](Self::on_broadcast).
    ///
    /// Never waits. Messages arrive at most once, in the order in which this node sent them. Peers that are
    /// disconnected or not keeping up are skipped, and their number is returned.
    pub fn broadcast(&self, message: impl Into<Bytes>) -> usize {
        let peers = self.environment.liveness.peers();
        if peers.is_empty() {
            return 0;
        }
        let Ok(message) = Outgoing::encode_peer_message(self.environment.identity, message.into()) else {
            return peers.len();
        };
        peers.into_iter().filter(|peer| self.environment.transport.send(*peer, &message).is_err()).count()
    }

    /// Like [`broadcast`](Self::broadcast), but to one peer. Returns whether the message was queued.
    pub fn send_to(&self, peer: NodeId, message: impl Into<Bytes>) -> bool {
        let message = Outgoing::encode_peer_message(self.environment.identity, message.into());
        message.is_ok_and(|message| self.environment.transport.send(peer, &message).is_ok())
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.1", note = "renamed to `broadcast`")]
    pub fn send_letter(&self, message: impl Into<Bytes>) -> usize {
        self.broadcast(message)
    }

    /// Sets the handler for peers' [broadcasts](Self::broadcast). It is called from the transport's tasks, in
    /// order for each peer, and must not block. Only the first call to this method has an effect.
    pub fn on_broadcast(&self, handler: impl Fn(NodeId, Bytes) + Send + Sync + 'static) {
        let _ = self.router.peer_message_handler.set(Box::new(handler));
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.1", note = "renamed to `on_broadcast`")]
    pub fn take_letters(&self, take: impl Fn(NodeId, Bytes) + Send + Sync + 'static) {
        self.on_broadcast(take);
    }

    /// Subscribes to future changes in peers' connections and liveness. A receiver that lags by more than 256
    /// events misses the oldest and gets [`RecvError::Lagged`](broadcast::error::RecvError::Lagged).
    pub fn peer_events(&self) -> broadcast::Receiver<PeerEvent> {
        self.environment.liveness.events.subscribe()
    }

    /// The node-wide metrics.
    pub const fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }

    /// Waits until the node halts, usually because its disk failed, and returns the reason. From then on all
    /// groups fail requests with that reason.
    ///
    /// This does not return when only one group halts, for example because its state machine failed.
    /// [`Group::wait_halted`] covers both cases.
    pub async fn halted(&self) -> String {
        let mut reason = self.environment.halt.reason.subscribe();
        let halted = reason.wait_for(Option::is_some).await;
        halted.ok().and_then(|reason| reason.clone()).unwrap_or_else(|| "the node is gone".into())
    }

    /// Shuts the node down gracefully.
    ///
    /// It transfers leadership to other nodes (for at most [`Config::max_hand_over`]), stops accepting
    /// proposals, answers pending requests, and closes the transport and then the store. When it returns, the
    /// store can be opened again.
    ///
    /// It does not wait for a state machine that has [stalled](PoisonState::Stalled), and returns an error
    /// instead. End the process with [`std::process::exit`] then: dropping a tokio runtime would wait for the
    /// machine's thread.
    pub async fn shutdown(mut self) -> Result<(), NodeError> {
        self.transfer_leaderships().await;
        self.stop_tasks();
        let groups = std::mem::take(&mut *lock(&self.groups));
        for Served { handle, ended, .. } in groups.into_values() {
            let guard = handle.0.guard.clone();
            tokio::select! {
                biased;
                _ = ended => {}
                why = guard.stalled() => return Err(NodeError::Stopped(why)),
            }
            self.environment.blocking(move || guard.close()).await;
        }
        self.workers.close().await;
        // If this future is dropped before this point, `Drop` closes the transport.
        self.is_down = true;
        self.environment.transport.close().await;
        let closed = self.environment.storage.close().await;
        tracing::info!(node = %self.environment.identity.node, "node stopped");
        self.environment.halt.check()?;
        Ok(closed?)
    }

    /// Aborts the background tasks and asks the groups to stop.
    fn stop_tasks(&self) {
        self.background.iter().for_each(JoinHandle::abort);
        self.router.close();
    }

    /// Avoids the election timeout that a graceful shutdown would otherwise cost.
    async fn transfer_leaderships(&self) {
        let limit = self.environment.config.max_hand_over;
        if limit.is_zero() {
            return;
        }
        // `retire` starts the transfer when called, so the transfers run concurrently.
        let led = self.groups().into_iter().filter(Group::is_leader);
        let asked: Vec<_> = led.map(|group| (group.id(), group.retire())).collect();
        let all = async {
            for (group, retired) in asked {
                if let Err(error) = retired.await {
                    tracing::info!(
                        node = %self.environment.identity.node, %group, %error,
                        "could not transfer leadership before shutdown"
                    );
                }
            }
        };
        if tokio::time::timeout(limit, all).await.is_err() {
            tracing::info!(
                node = %self.environment.identity.node, ?limit,
                "leadership transfers timed out during shutdown"
            );
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.is_down {
            return;
        }
        self.stop_tasks();
        let transport = self.environment.transport.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { transport.close().await });
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("identity", &self.environment.identity)
            .field("incarnation", &self.incarnation)
            .field("groups", &self.groups())
            .field("halted", &self.environment.halt.reason())
            .finish_non_exhaustive()
    }
}

/// Runs `call`, converting a panic into an error that holds `what` and the panic message.
fn caught<T>(what: &str, call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let message = panic.downcast_ref::<&str>().copied();
        let message = message.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        format!("{what}: {}", message.unwrap_or("no message"))
    })
}
