//! State shared by all tasks of a transport.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    net::TcpListener,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use paxos::{
    NodeId,
    transport::{Inbox, Lane, Outgoing, Peer, SendError, TransportCounters, TransportError},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Security, TcpConfig,
    handshake::RunId,
    identity::Identities,
    queue::{LaneQueue, Written},
    warnings::Warnings,
};
use crate::{client::Server, lock::locked};

/// The state of one peer. Removing a peer only clears its address, so each peer has exactly one task even if
/// it is added again. That keeps the peer's events in order.
#[derive(Debug)]
pub(super) struct PeerState {
    pub(super) node: NodeId,
    pub(super) counters: Counters,
    /// The peer has connected to this node, so dialing it is likely to succeed.
    pub(super) has_called: Notify,
    lanes: [LaneQueue; 2],
    address: watch::Sender<Option<String>>,
    /// The process at the other end of the outgoing connections.
    reached: Mutex<Option<RunId>>,
    /// The run id that was found when this node last called the peer's address back to verify a caller.
    found: Mutex<Option<RunId>>,
    has_task: AtomicBool,
}

impl PeerState {
    fn new(node: NodeId, config: &TcpConfig) -> Self {
        Self {
            node,
            counters: Counters::default(),
            has_called: Notify::new(),
            lanes: [
                LaneQueue::new(config.max_control_queue_bytes),
                LaneQueue::new(config.max_bulk_queue_bytes),
            ],
            address: watch::Sender::new(None),
            reached: Mutex::default(),
            found: Mutex::default(),
            has_task: AtomicBool::new(false),
        }
    }

    pub(super) fn queue(&self, lane: Lane) -> &LaneQueue {
        match lane {
            Lane::Control => &self.lanes[0],
            Lane::Bulk => &self.lanes[1],
        }
    }

    pub(super) fn address(&self) -> Option<String> {
        self.address.borrow().clone()
    }

    /// Watches the peer's address.
    pub(super) fn addresses(&self) -> watch::Receiver<Option<String>> {
        self.address.subscribe()
    }

    pub(super) fn set_reached(&self, reached: Option<RunId>) {
        *locked(&self.reached) = reached;
        if reached.is_some() {
            // That verification call may have reached an earlier process, so forget its result.
            self.set_found(None);
        }
    }

    /// Whether `run` is already verified as this peer.
    pub(super) fn is_verified_as(&self, run: RunId) -> bool {
        *locked(&self.reached) == Some(run) || *locked(&self.found) == Some(run)
    }

    pub(super) fn set_found(&self, run: Option<RunId>) {
        *locked(&self.found) = run;
    }

    fn move_to(&self, address: Option<&str>) {
        self.address.send_if_modified(|now| {
            if now.as_deref() == address {
                return false;
            }
            let refusal = if address.is_some() { SendError::NotConnected } else { SendError::UnknownPeer };
            self.refuse(refusal);
            self.set_reached(None);
            self.set_found(None);
            *now = address.map(str::to_owned);
            true
        });
    }

    fn refuse(&self, refusal: SendError) {
        for lane in &self.lanes {
            lane.refuse(refusal);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
    pub(super) refused_sends: AtomicU64,
    pub(super) refused_strangers: AtomicU64,
    pub(super) connects: AtomicU64,
}

impl Counters {
    pub(super) fn read(&self) -> TransportCounters {
        TransportCounters {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            refused_sends: self.refused_sends.load(Ordering::Relaxed),
            refused_strangers: self.refused_strangers.load(Ordering::Relaxed),
            connects: self.connects.load(Ordering::Relaxed),
        }
    }
}

#[derive(Debug)]
enum Phase {
    NotStarted(TcpListener),
    Running(Handle),
    Closed,
}

/// The newest incoming connection per peer and lane: its id, and a sender that closes it when dropped.
type Inbound = BTreeMap<(NodeId, Lane), (u64, oneshot::Sender<()>)>;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: TcpConfig,
    pub(super) security: Security,
    /// Set if the node accepts clients.
    pub(super) clients: OnceLock<Server>,
    pub(super) totals: Counters,
    pub(super) warnings: Warnings,
    pub(super) running: AtomicBool,
    pub(super) identities: Identities,
    peers: RwLock<BTreeMap<NodeId, Arc<PeerState>>>,
    phase: Mutex<Phase>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    inbox: Mutex<Option<Inbox>>,
    inbound: Mutex<Inbound>,
    last_inbound: AtomicU64,
}

impl Shared {
    pub(super) fn new(config: TcpConfig, security: Security, listener: TcpListener) -> Self {
        Self {
            config,
            security,
            clients: OnceLock::new(),
            totals: Counters::default(),
            warnings: Warnings::default(),
            running: AtomicBool::new(false),
            identities: Identities::new(),
            peers: RwLock::default(),
            phase: Mutex::new(Phase::NotStarted(listener)),
            tasks: TaskTracker::new(),
            shutdown: CancellationToken::new(),
            inbox: Mutex::new(None),
            inbound: Mutex::default(),
            last_inbound: AtomicU64::new(0),
        }
    }

    /// Starts the transport and returns its listener.
    pub(super) fn open(&self, inbox: Inbox) -> Result<tokio::net::TcpListener, TransportError> {
        let mut phase = locked(&self.phase);
        let listener = match std::mem::replace(&mut *phase, Phase::Closed) {
            Phase::NotStarted(listener) => listener,
            other => {
                *phase = other;
                return Err(TransportError::Misuse("started twice, or after it was closed".into()));
            }
        };
        let listener = tokio::net::TcpListener::from_std(listener).map_err(|cause| {
            TransportError::Listen { address: self.config.listen.clone(), cause: Arc::new(cause) }
        })?;
        *phase = Phase::Running(Handle::current());
        drop(phase);
        self.peers.write().unwrap_or_else(PoisonError::into_inner).remove(&inbox.identity.node);
        *locked(&self.inbox) = Some(inbox);
        self.running.store(true, Ordering::Release);
        Ok(listener)
    }

    /// Stops the transport and cancels its tasks, without waiting for them.
    pub(super) fn stop(&self) {
        self.running.store(false, Ordering::Release);
        for peer in self.all_peers() {
            peer.refuse(SendError::Closed);
        }
        *locked(&self.phase) = Phase::Closed;
        self.tasks.close();
        self.shutdown.cancel();
    }

    /// Waits until the transport is stopped and its tasks have dropped their sockets.
    pub(super) async fn stopped(&self) {
        self.tasks.wait().await;
    }

    /// Runs a task as long as the transport is open.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // The lock keeps a task from starting after `stop`.
        if let Phase::Running(runtime) = &*locked(&self.phase) {
            // Polling a token locks it, so each task gets its own.
            let shutdown = self.shutdown.child_token();
            let task = async move {
                tokio::select! {
                    biased;
                    () = shutdown.cancelled() => {}
                    () = task => {}
                }
            };
            self.tasks.spawn_on(task, runtime);
        }
    }

    pub(super) fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let (queue, idle) = self.put(&peers, to, message)?;
        if idle {
            queue.wake();
        }
        Ok(())
    }

    /// Writes what the sockets accept immediately, and leaves the rest to the connection tasks.
    pub(super) fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let mut refused = Vec::new();
        let mut filled = BTreeSet::new();
        for (at, (to, frame)) in frames.iter().enumerate() {
            match self.put(&peers, *to, frame) {
                Ok(_) => _ = filled.insert((frame.lane(), *to)),
                Err(error) => refused.push((at, error)),
            }
        }
        for (lane, to) in filled {
            if let Some(peer) = peers.get(&to) {
                self.write(peer, lane);
            }
        }
        refused
    }

    fn write(&self, peer: &PeerState, lane: Lane) {
        loop {
            match peer.queue(lane).write() {
                Ok(Written::Some(bytes)) => self.count_sent(peer, bytes),
                Ok(Written::Nothing) => return,
                // The connection's task waits for the socket, or hits the same error and disconnects.
                Ok(Written::Blocked) | Err(_) => return peer.queue(lane).wake(),
            }
        }
    }

    /// Queues a frame. The flag is true if nothing was waiting before.
    fn put<'a>(
        &self,
        peers: &'a BTreeMap<NodeId, Arc<PeerState>>,
        to: NodeId,
        message: &Outgoing,
    ) -> Result<(&'a LaneQueue, bool), SendError> {
        if !self.running.load(Ordering::Acquire) {
            return Err(SendError::Closed);
        }
        let peer = peers.get(&to);
        let sent = match peer {
            None => Err(SendError::UnknownPeer),
            Some(_) if message.len() > self.config.max_frame_bytes => Err(SendError::TooLarge),
            Some(peer) => {
                let queue = peer.queue(message.lane());
                queue.put(message).map(|idle| (queue, idle))
            }
        };
        if sent.is_err() {
            self.count(peer.map(|peer| &**peer), |counters| &counters.refused_sends, 1);
        }
        sent
    }

    /// Replaces the set of peers.
    pub(super) fn set_peers(&self, wanted: &[Peer]) {
        let own = locked(&self.inbox).as_ref().map(|inbox| inbox.identity.node);
        let wanted = self.identities.members(own, wanted);
        let wanted: BTreeMap<NodeId, &str> =
            wanted.into_iter().map(|peer| (peer.node, peer.address.as_str())).collect();
        {
            let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
            for node in wanted.keys() {
                peers.entry(*node).or_insert_with(|| Arc::new(PeerState::new(*node, &self.config)));
            }
            for peer in peers.values() {
                peer.move_to(wanted.get(&peer.node).copied());
            }
        }
        self.identities.request_reverification();
    }

    /// Returns the peers that have no task yet. The caller must start one for each.
    pub(super) fn peers_without_task(&self) -> Vec<(Arc<PeerState>, Inbox)> {
        let inbox = locked(&self.inbox).clone();
        let Some(inbox) = inbox.filter(|_| self.running.load(Ordering::Acquire)) else {
            return Vec::new();
        };
        let peers = self.all_peers().into_iter();
        let without = peers.filter(|peer| !peer.has_task.swap(true, Ordering::AcqRel));
        without.map(|peer| (peer, inbox.clone())).collect()
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<PeerState>> {
        self.peers.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// The current peers and their addresses.
    pub(super) fn addresses(&self) -> Vec<(NodeId, String)> {
        let peers = self.all_peers();
        peers.iter().filter_map(|peer| Some((peer.node, peer.address()?))).collect()
    }

    fn all_peers(&self) -> Vec<Arc<PeerState>> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.values().cloned().collect()
    }

    /// Adds to the total, and to the peer's counter if there is one.
    pub(super) fn count(
        &self,
        peer: Option<&PeerState>,
        counter: impl Fn(&Counters) -> &AtomicU64,
        amount: u64,
    ) {
        counter(&self.totals).fetch_add(amount, Ordering::Relaxed);
        if let Some(peer) = peer {
            counter(&peer.counters).fetch_add(amount, Ordering::Relaxed);
        }
    }

    pub(super) fn count_sent(&self, peer: &PeerState, bytes: usize) {
        self.count(Some(peer), |counters| &counters.sent_bytes, bytes as u64);
    }

    /// Counts and logs a rejected connection.
    pub(super) fn reject_connection(&self, remote: impl std::fmt::Display, why: &str) {
        self.totals.refused_strangers.fetch_add(1, Ordering::Relaxed);
        self.warnings.warn_once(why, &format!("refused a connection from {remote}: {why}"));
    }

    /// Registers an incoming connection and closes the previous one of the same peer and lane. The receiver
    /// resolves when this one is replaced in turn.
    pub(super) fn register(&self, node: NodeId, lane: Lane) -> (u64, oneshot::Receiver<()>) {
        let id = self.last_inbound.fetch_add(1, Ordering::Relaxed);
        let (end, superseded) = oneshot::channel();
        locked(&self.inbound).insert((node, lane), (id, end));
        (id, superseded)
    }

    pub(super) fn unregister(&self, node: NodeId, lane: Lane, id: u64) {
        let mut inbound = locked(&self.inbound);
        if inbound.get(&(node, lane)).is_some_and(|(newest, _)| *newest == id) {
            inbound.remove(&(node, lane));
        }
    }
}
