//! The tokio driver: runs replicas on real storage, a real network and a real clock.
//!
//! A [`Node`] owns one store, which has a thread, and one transport. Each of its groups has a
//! [`Replica`](crate::core::Replica) and a [`StateMachine`](crate::StateMachine), and does its work in turns, which groups
//! share. Nothing in a turn waits for the store, the network or a user: a slow disk does not stop heartbeats. A state
//! machine runs in its group's turn, so a slow one delays its own group, and on tokio's current-thread runtime, where the
//! groups share a task, the others too; on a multi-thread runtime each group has its own.
//!
//! # The way of a write
//!
//! 1. [`Group::propose`] asks [`admission`] whether the group has room for the command, and
//!    [hands it over](shared::Shared::submit) to the group's [`worker`].
//! 2. The worker begins a turn (`Worker::run_iteration`) with everything that has arrived. The group's [`driver`]
//!    [notes who waits](driver::Driver::take_request) for the command, and gives it to the replica.
//! 3. The driver [carries out](driver::Driver::act) what the replica wants: an `Accept` for the peers, and a
//!    [write](storage::Write), which takes along what may be said when it is durable.
//! 4. The worker lets the messages of all groups leave, and hands their writes to the [`storage`]
//!    thread.
//! 5. That thread makes all writes that wait durable with one sync. On a follower the
//!    acknowledgement leaves from there; a leader is [woken](durable::Durable) if its own vote decides.
//! 6. The followers' acknowledgements come in through the [`router`], and are [events](event::Event) of another turn. When
//!    the replica counts a quorum, the command is chosen, and goes to the [state machine](machine::Machine::push).
//! 7. At the [end of the turn](driver::Driver::end_iteration) the machine applies it, and the user gets the
//!    [reply](request::Reply::send).

// The way of a write leads through private parts. That the links exist is checked all the same.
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
mod outbox;
mod prometheus;
mod query;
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
mod worker;

use std::{
    boxed::Box,
    collections::BTreeMap,
    convert::Infallible,
    fmt, format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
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

/// What a frame may need beside commands, in bytes: the other fields, and the lengths in a full batch.
const FRAME_HEADROOM: usize = 1 << 20;

/// A running node. [`shutdown`](Self::shutdown) stops it in order; dropping it stops it too, without waiting, as a crash
/// would: the store may then stay open for a moment.
pub struct Node {
    environment: Arc<Environment>,
    router: Arc<Router>,
    incarnation: Incarnation,
    findings: Vec<Finding>,
    metrics: Arc<NodeMetrics>,
    /// Send beats to the peers, look for them, and search the logs for damage.
    background: Vec<JoinHandle<()>>,
    /// What the store held for groups that have not been added yet.
    recovered: Mutex<BTreeMap<GroupId, Arc<RecoveredGroup>>>,
    groups: Mutex<BTreeMap<GroupId, Served>>,
    workers: Workers,
    /// Groups that are being added or removed.
    changes: UnfinishedGroups,
    /// How often each group was served and removed in this life of the node.
    removals: Mutex<BTreeMap<GroupId, u64>>,
    is_down: bool,
}

/// A group that was added.
struct Served {
    handle: Group,
    /// The worker owns it: if that goes away with its runtime, so does the driver, and whoever waits is answered.
    registration: Weak<Registration>,
    /// Closes when everything of the group has ended on this node.
    ended: oneshot::Receiver<Infallible>,
}

/// Why a node did not start, or a group could not be added.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The store could not be opened, or what it holds for the group cannot be used.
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
    /// The state machine's database does not belong to the group's log. It has not been changed; the text says how to
    /// bootstrap a group from it.
    #[error("{0}")]
    ForeignState(String),
    /// The configuration, or the call, makes no sense.
    #[error("{0}")]
    Configuration(String),
    /// The node has stopped.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

/// What all groups of a node use.
struct Environment {
    config: Config,
    /// `config.replica`, in one place of memory for all groups.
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
    halt: Halt,
}

impl Environment {
    /// The error for a call that the store has left unanswered.
    fn stopped(&self) -> NodeError {
        NodeError::Stopped(self.halt.reason().unwrap_or_else(|| "the store is closed".into()))
    }

    /// Updates the address book. If `update` says that it has changed, the transport and the watch over the peers follow.
    fn update_peers(&self, update: impl FnOnce(&mut AddressBook) -> bool) {
        // Kept locked, so that an older set of peers never replaces a newer one.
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

/// The node's clock: monotonic, and the tests' clock in tests.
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

    /// The instant `wait` from now, however long that is: adding to an [`Instant`] could overflow.
    fn after(self, wait: Duration) -> Instant {
        self.instant_of(self.now().plus(wait))
    }

    fn instant_of(self, time: Time) -> Instant {
        // A day is as good as never, and no clock overflows.
        self.origin
            .checked_add(time.since_origin())
            .unwrap_or_else(|| Instant::now() + Duration::from_hours(24))
    }
}

/// The node's emergency stop: the first reason counts, and every group sees it before its next turn.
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
            tracing::error!(why, "node halted: it votes no more; restart it when the cause is gone");
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Node {
    /// Puts a node together: `Node::builder(storage, transport).config(..).spawn().await`.
    pub fn builder<S: Storage, T: Transport>(storage: S, transport: T) -> NodeBuilder<S, T> {
        NodeBuilder { storage, transport, config: Config::default(), snapshots: None, discovery: None }
    }

    /// As [`builder`](Self::builder) with nothing beside this configuration.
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

    /// The handles of all groups that were added, by id.
    pub fn groups(&self) -> Vec<Group> {
        lock(&self.groups).values().map(|served| served.handle.clone()).collect()
    }

    /// Cluster, node and disk, as the store says.
    pub fn identity(&self) -> Identity {
        self.environment.identity
    }

    /// Which life of the node this is.
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// What the store noticed about itself when it was opened.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// What this node knows of each of its peers. A beat goes to every peer each
    /// [`heartbeat_interval`](crate::core::Config::heartbeat_interval), whatever the number of groups.
    pub fn peers(&self) -> Vec<PeerHealth> {
        self.environment.liveness.health()
    }

    /// Has this node tell its peers something about the service on it: which release it is, say, or that its disk is nearly
    /// full. The peers find it in [`PeerHealth::announced`] within a
    /// [`heartbeat_interval`](crate::core::Config::heartbeat_interval). It goes with every beat until the next call replaces
    /// it, or this node ends; it is not stored, and nobody acknowledges it.
    ///
    /// Where nodes of different releases must not get in each other's way, let each announce the newest format that it
    /// knows, and use a newer one only when all members have announced it: a node that is silent, or of a release that
    /// announces nothing, has not.
    ///
    /// # Errors
    ///
    /// It has more than [`MAX_METADATA_BYTES`](crate::peers::Announcement::MAX_METADATA_BYTES); what was announced before
    /// stays.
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

    /// Sends the services on all peers a letter of the service on this node, past all groups and their logs: for what is worth
    /// little a moment later. Never waits. A letter arrives at most once, and in the order in which this node sent them; not at
    /// a peer that is not connected or does not keep up; returns how many of those there are.
    ///
    /// Whoever takes them is named by [`on_broadcast`](Self::on_broadcast) there.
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

    #[doc(hidden)] // renamed to `broadcast`
    pub fn send_letter(&self, message: impl Into<Bytes>) -> usize {
        self.broadcast(message)
    }

    /// Has peers' [letters](Self::broadcast) handed over as they come. `handler` is called by the transport's tasks, for the
    /// letters of one peer in their order, and must not block. The first call counts.
    pub fn on_broadcast(&self, handler: impl Fn(NodeId, Bytes) + Send + Sync + 'static) {
        let _ = self.router.peer_message_handler.set(Box::new(handler));
    }

    #[doc(hidden)] // renamed to `on_broadcast`
    pub fn take_letters(&self, take: impl Fn(NodeId, Bytes) + Send + Sync + 'static) {
        self.on_broadcast(take);
    }

    /// What happens to the links with the peers from now on. A receiver that falls more than 256 events behind misses
    /// the oldest and is told how many ([`RecvError::Lagged`](broadcast::error::RecvError::Lagged)).
    pub fn peer_events(&self) -> broadcast::Receiver<PeerEvent> {
        self.environment.liveness.events.subscribe()
    }

    /// What the node has counted over all groups.
    pub const fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }

    /// Waits until the node halts by itself (a failed disk, as a rule), and says why. From then on every group answers
    /// with that reason. A group that halts alone (its state machine failed) does not end this:
    /// [`Group::wait_halted`] covers both.
    pub async fn halted(&self) -> String {
        let mut reason = self.environment.halt.reason.subscribe();
        let halted = reason.wait_for(Option::is_some).await;
        halted.ok().and_then(|reason| reason.clone()).unwrap_or_else(|| "the node is gone".into())
    }

    /// Stops: the groups that this node leads are handed to other nodes (for at most [`Config::max_hand_over`]), no group
    /// takes proposals any more, what waits is answered, the transport and the store are closed, in this order. On
    /// return another node may use the store.
    pub async fn shutdown(mut self) -> Result<(), NodeError> {
        self.transfer_leaderships().await;
        self.stop_tasks();
        let groups = std::mem::take(&mut *lock(&self.groups));
        for served in groups.into_values() {
            let _ = served.ended.await;
        }
        self.workers.close().await;
        // If this future is dropped before, dropping the node closes the transport.
        self.is_down = true;
        self.environment.transport.close().await;
        let closed = self.environment.storage.close().await;
        tracing::info!(node = %self.environment.identity.node, "node stopped");
        self.environment.halt.check()?;
        Ok(closed?)
    }

    /// Ends the background tasks, and tells the groups to stop.
    fn stop_tasks(&self) {
        self.background.iter().for_each(JoinHandle::abort);
        self.router.close();
    }

    /// A clean stop shall not cost an election timeout.
    async fn transfer_leaderships(&self) {
        let limit = self.environment.config.max_hand_over;
        if limit.is_zero() {
            return;
        }
        // Each is asked at the call, so they go on side by side.
        let led = self.groups().into_iter().filter(Group::is_leader);
        let asked: Vec<_> = led.map(|group| (group.id(), group.retire())).collect();
        let all = async {
            for (group, retired) in asked {
                if let Err(error) = retired.await {
                    tracing::info!(node = %self.environment.identity.node, %group, %error, "still leads at its end");
                }
            }
        };
        if tokio::time::timeout(limit, all).await.is_err() {
            tracing::info!(node = %self.environment.identity.node, ?limit, "not all groups were handed over in time");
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

/// The result of a call, or what it was that panicked and what the panic said.
fn caught<T>(what: &str, call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let message = panic.downcast_ref::<&str>().copied();
        let message = message.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        format!("{what}: {}", message.unwrap_or("no message"))
    })
}
