//! A running node: its groups, its peers and its shutdown.

use std::{
    boxed::Box,
    convert::Infallible,
    fmt, format,
    string::String,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    sync::{broadcast, oneshot},
    task::{JoinHandle, JoinSet},
};

use super::{
    changing::UnfinishedGroups,
    environment::Environment,
    error::NodeError,
    event::Event,
    group::Group,
    liveness::{Liveness, PeerEvent, PeerHealth},
    results::ResultQuotas,
    router::Router,
    worker::Workers,
};
use crate::{
    alarm::Alarms,
    core::Status,
    host::{
        self,
        poison::{Guard, Poison, PoisonState},
    },
    metrics::NodeMetrics,
    peers::Announcement,
    recovery::state::LogState,
    storage::{Finding, RecoveredGroup},
    support::{SmallMap, opaque::Opaque, unwind::lock},
    types::{GroupId, Identity, Incarnation, NodeId, Slot},
    wire::Outgoing,
};

/// A disk or a state machine that hangs delays a shutdown by this much.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The part of that time for learning which of the accepted entries are chosen. Without a quorum, some never are.
const LEARN_TIMEOUT: Duration = Duration::from_secs(1);
const LEARN_INTERVAL: Duration = Duration::from_millis(5);

/// A running node, which hosts groups. The `Node`s of `paxos-server` and of `kvstore` each contain one.
///
/// [`shutdown`](Self::shutdown) stops it gracefully. Dropping it stops it abruptly, like a crash, and the
/// store may stay open for a moment afterwards.
pub struct Node {
    pub(super) environment: Opaque<Arc<Environment>>,
    pub(super) router: Opaque<Router>,
    /// The store's own id, which differs from the identity's on a witness.
    pub(super) store_id: crate::StorageId,
    pub(super) incarnation: Incarnation,
    pub(super) findings: Vec<Finding>,
    pub(super) metrics: Arc<NodeMetrics>,
    /// Background tasks such as heartbeats, discovery and the scrub.
    pub(super) background: Vec<JoinHandle<()>>,
    /// The recovered state of groups that have not been added yet.
    pub(super) recovered: Opaque<Mutex<SmallMap<GroupId, Arc<RecoveredGroup>>>>,
    pub(super) groups: Opaque<Mutex<SmallMap<GroupId, Served>>>,
    pub(super) workers: Workers,
    /// Groups that are being added or removed.
    pub(super) changes: UnfinishedGroups,
    /// How many running replicas of each group have been removed since the node started.
    pub(super) removals: Mutex<SmallMap<GroupId, u64>>,
    /// Removals outlast the futures that began them.
    pub(super) removal_tasks: Opaque<Mutex<JoinSet<Result<(), NodeError>>>>,
    pub(crate) admits_clients: OnceLock<Arc<AtomicBool>>,
    pub(crate) result_quotas: Arc<ResultQuotas>,
    pub(super) is_down: bool,
}

/// A group that was added.
pub(super) struct Served {
    pub(super) handle: Group,
    /// Closes when the group and its background jobs have ended.
    pub(super) ended: oneshot::Receiver<Infallible>,
}

impl Node {
    /// The handle of a group that was added.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        lock(&self.groups).get(&group).map(|served| served.handle.clone())
    }

    /// The handles of all added groups, ordered by id.
    pub fn groups(&self) -> Vec<Group> {
        lock(&self.groups).values().map(|served| served.handle.clone()).collect()
    }

    /// The groups that have a log in this node's store, but have not been added since it started.
    pub fn stored_groups(&self) -> Vec<GroupId> {
        let recovered = lock(&self.recovered);
        recovered.iter().filter(|(_, log)| !LogState::of(log).is_empty).map(|(group, _)| *group).collect()
    }

    /// Makes this node vote only while the directory that is at `path` now, or any file, stays there; see
    /// [`Condition::FilesLost`](super::Condition::FilesLost). Use it for a state machine on disk. The
    /// node already does that for [its log](crate::Storage::paths) and [its snapshots](crate::SnapshotStore::directory).
    /// Blocks.
    ///
    /// # Errors
    ///
    /// Nothing is at `path`.
    pub fn require_path(&self, path: &std::path::Path) -> std::io::Result<()> {
        self.environment.files.require(path.into())
    }

    /// Checks the [required paths](Self::require_path) now, and returns why one is lost. Write nothing to the node's
    /// directory then, because another may have taken its place. Blocks.
    pub fn lost_path(&self) -> Option<String> {
        self.environment.files.check()
    }

    /// The alarms that concern the whole node. Each [group](Group::alarms) has its own.
    pub fn alarms(&self) -> &Alarms {
        &self.environment.alarms
    }

    /// False in a simulation, where another thread would break determinism.
    pub(crate) fn uses_threads(&self) -> bool {
        self.environment.config.storage_thread
    }

    /// Whether the log of a [stored group](Self::stored_groups) makes its initial membership irrelevant.
    pub(crate) fn stores_membership(&self, group: GroupId) -> bool {
        lock(&self.recovered).get(&group).is_some_and(|log| log.hard_state.membership > Slot::ZERO)
    }

    /// Whether this node's replica of `group` is quarantined, be it open or only stored.
    pub(crate) fn is_quarantined(&self, group: GroupId) -> bool {
        let is_stored =
            lock(&self.recovered).get(&group).is_some_and(|log| log.hard_state.quarantine.is_some());
        is_stored || self.group(group).is_some_and(|replica| replica.metrics().quarantined.get() > 0)
    }

    pub(crate) fn replica_config(&self) -> &crate::core::Config {
        &self.environment.replica_config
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

    pub(crate) fn liveness(&self) -> Arc<Liveness> {
        self.environment.liveness.clone()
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
        let peers = self.environment.liveness.peers_with_data();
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

    /// Sets the handler for peers' [broadcasts](Self::broadcast). It is called from the transport's tasks, in
    /// order for each peer, and must not block. Only the first call to this method has an effect.
    pub fn on_broadcast(&self, handler: impl Fn(NodeId, Bytes) + Send + Sync + 'static) {
        let _ = self.router.peer_message_handler.set(Box::new(handler));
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
    /// It transfers leadership to other nodes (for at most [`Config::max_hand_over`](super::Config::max_hand_over)), saves the state
    /// of each [service](crate::service::Replica) (for at most 10 s), stops accepting proposals, answers pending requests, and closes the transport and then the store. When it returns, the
    /// store can be opened again. A [removal](Self::remove_group) that is under way has 10 s to complete.
    ///
    /// It does not wait for a state machine that has [stalled](PoisonState::Stalled), and returns an error
    /// instead. End the process with [`std::process::exit`] then: dropping a tokio runtime would wait for the
    /// machine's thread.
    pub fn shutdown(self) -> impl Future<Output = Result<(), NodeError>> + Send {
        Box::pin(self.close()) as BoxFuture<'_, _>
    }

    async fn close(mut self) -> Result<(), NodeError> {
        self.transfer_leaderships().await;
        self.save_states().await;
        let removed = self.finish_removals().await;
        self.stop_tasks();
        let groups = std::mem::take(&mut *lock(&self.groups));
        for Served { handle, ended, .. } in groups.into_values() {
            let guard = handle.0.guard.clone();
            tokio::select! {
                biased;
                _ = ended => {}
                why = stalled(&guard) => return Err(NodeError::Stopped(why)),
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
        closed?;
        removed
    }

    /// Aborts the background tasks and asks the groups to stop.
    fn stop_tasks(&self) {
        self.background.iter().for_each(JoinHandle::abort);
        self.router.close();
    }

    /// Without this, the next release would execute the latest commands again with its own `apply`. A database would
    /// not execute them, and so lose their replies.
    ///
    /// A saved state has every chosen entry that its node has voted for. So after all nodes have stopped, any majority
    /// includes a state with all that was acknowledged.
    async fn save_states(&self) {
        let mut saves = JoinSet::new();
        for group in self.groups() {
            if !group.0.saves_at_shutdown.load(Relaxed) || group.poison().borrow().is_some() {
                continue;
            }
            group.suspend_requests(true);
            group.0.notify(Event::Host(host::Event::StopAccepting));
            saves.spawn(async move {
                _ = tokio::time::timeout(LEARN_TIMEOUT, applied_all(&group)).await;
                group.0.notify(Event::Host(host::Event::StopApplying));
                if let Err(error) = group.save_snapshot().await {
                    tracing::info!(group = %group.id(), %error, "the state was not saved before the shutdown");
                }
            }.boxed());
        }
        if tokio::time::timeout(SAVE_TIMEOUT, saves.join_all()).await.is_err() {
            tracing::warn!(
                "saving the state has taken too long, so the next start replays the log, as after a crash"
            );
        }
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
            runtime.spawn(async move { transport.close().await }.boxed());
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

/// Waits until the replica has passed its whole log to the machine.
async fn applied_all(group: &Group) {
    let is_behind = |status: Status| status.applied < status.last;
    while is_behind(group.status_without_digest().await.replica) {
        tokio::time::sleep(LEARN_INTERVAL).await;
    }
}

/// Waits until the machine's `apply` has stalled, and returns the description.
async fn stalled(guard: &Guard) -> String {
    let is_stalled =
        |poison: &Option<Poison>| poison.as_ref().is_some_and(|it| it.state == PoisonState::Stalled);
    // Cannot fail, since `guard` holds the sender.
    let poison = guard.poison().wait_for(is_stalled).await.ok().and_then(|poison| poison.clone());
    poison.map_or_default(|poison| poison.description)
}
