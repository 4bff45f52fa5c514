//! An in-memory network for nodes in one process, with optional partitions, loss, duplication and delay.
//!
//! A [`Network`] creates one transport per node. Tests can partition and heal it, and programs can use it to
//! embed several nodes.
//!
//! ```
//! use paxos::NodeId;
//! use paxos_transports::in_process::Network;
//!
//! let network = Network::new();
//! let transport = network.transport(NodeId(1));    // for `Node::spawn`
//! network.isolate(NodeId(1));                      // nobody reaches node 1 any more
//! network.heal();
//! # drop(transport);
//! ```
//!
//! Randomness comes from a seed and time from tokio's clock, which a test may pause.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    ops::{
        Bound::{Excluded, Unbounded},
        Range,
    },
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    NodeId,
    transport::{
        Frames, Inbox, Incoming, Lane, Outgoing, Peer, SendError, Transport, TransportCounters,
        TransportError,
    },
};
use tokio::{sync::Notify, task::JoinHandle, time::Instant};

/// Faults to inject. The default is none.
#[derive(Clone, Debug, PartialEq)]
pub struct Faults {
    /// The fraction of frames that are dropped, from 0 to 1.
    pub drop_rate: f64,
    /// The fraction of frames that are delivered twice, from 0 to 1.
    pub duplicate_rate: f64,
    /// Each frame's delay is drawn uniformly from this range. Frames of one lane stay in order.
    pub delay: Range<Duration>,
}

impl Default for Faults {
    fn default() -> Self {
        Self { drop_rate: 0.0, duplicate_rate: 0.0, delay: Duration::ZERO..Duration::ZERO }
    }
}

/// An in-memory network. Clones refer to the same network.
#[derive(Clone, Debug)]
pub struct Network {
    state: Arc<Mutex<State>>,
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

impl Network {
    /// The default limit on the queue between two nodes, per lane, in bytes.
    pub const DEFAULT_QUEUE_BYTES: usize = 8 << 20;

    /// A network without faults.
    pub fn new() -> Self {
        Self::with_seed(0)
    }

    /// A network whose random decisions follow from `seed`.
    pub fn with_seed(seed: u64) -> Self {
        let state = State {
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            losses: BTreeSet::new(),
            faults: Faults::default(),
            queue_bytes: Self::DEFAULT_QUEUE_BYTES,
            random: fastrand::Rng::with_seed(seed),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Creates a node's transport. A node whose transport was closed or dropped may get a new one.
    pub fn transport(&self, node: NodeId) -> InProcess {
        InProcess {
            network: self.clone(),
            node,
            lifecycle: Mutex::new(Lifecycle::New { peers: BTreeSet::new() }),
        }
    }

    /// Bounds the queue from one node to another, per lane, in bytes.
    pub fn set_queue_bytes(&self, queue_bytes: usize) {
        self.lock().queue_bytes = queue_bytes;
    }

    /// Sets the faults for future frames. Frames in flight are unaffected.
    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// Disconnects two nodes in both directions, and notifies both.
    pub fn cut(&self, one: NodeId, other: NodeId) {
        let mut state = self.lock();
        state.cuts.insert(pair(one, other));
        state.reconnect();
    }

    /// Silently drops everything that `from` sends to `to`. The other direction keeps working.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.lock().losses.insert((from, to));
    }

    /// Disconnects a node from all other nodes that have been started.
    pub fn isolate(&self, node: NodeId) {
        let mut state = self.lock();
        let others: Vec<NodeId> = state.nodes.keys().copied().filter(|other| *other != node).collect();
        state.cuts.extend(others.into_iter().map(|other| pair(node, other)));
        state.reconnect();
    }

    /// Partitions the network so that nodes can reach each other only within a side. Replaces all earlier
    /// cuts.
    pub fn partition(&self, sides: &[&[NodeId]]) {
        let mut state = self.lock();
        state.cuts.clear();
        state.losses.clear();
        for (index, side) in sides.iter().enumerate() {
            for other_side in &sides[index + 1..] {
                for one in *side {
                    state.cuts.extend(other_side.iter().map(|other| pair(*one, *other)));
                }
            }
        }
        state.reconnect();
    }

    /// Removes all cuts. Injected [`Faults`] remain.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.cuts.clear();
        state.losses.clear();
        state.reconnect();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pair(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
    (one.min(other), one.max(other))
}

#[derive(Debug)]
struct State {
    /// The nodes that have been started and not closed.
    nodes: BTreeMap<NodeId, Running>,
    /// The connections that exist now, by sender and receiver.
    links: BTreeMap<(NodeId, NodeId), Link>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    losses: BTreeSet<(NodeId, NodeId)>,
    faults: Faults,
    queue_bytes: usize,
    random: fastrand::Rng,
}

#[derive(Debug)]
struct Running {
    inbox: Inbox,
    peers: BTreeSet<NodeId>,
    /// Connection events, delivered before any frame. At most one per peer for each change of the network.
    events: VecDeque<Incoming>,
    wake: Arc<Notify>,
    counters: BTreeMap<NodeId, TransportCounters>,
}

#[derive(Debug, Default)]
struct Link {
    lanes: [LaneQueue; 2],
}

#[derive(Debug, Default)]
struct LaneQueue {
    frames: VecDeque<(Option<Instant>, Frames)>,
    bytes: usize,
}

impl State {
    /// Reconciles `links` with the running nodes, their peers and the cuts.
    fn reconnect(&mut self) {
        let mut wanted = BTreeSet::new();
        for (from, running) in &self.nodes {
            for to in running.peers.iter().filter(|to| *to != from) {
                let same_cluster = self
                    .nodes
                    .get(to)
                    .is_some_and(|other| other.inbox.identity.cluster == running.inbox.identity.cluster);
                if same_cluster && !self.cuts.contains(&pair(*from, *to)) {
                    wanted.insert((*from, *to));
                }
            }
        }
        let broken: Vec<_> = self.links.keys().copied().filter(|link| !wanted.contains(link)).collect();
        for (from, to) in broken {
            self.links.remove(&(from, to));
            self.notify(from, Incoming::Disconnected(to));
        }
        for (from, to) in wanted {
            if let Entry::Vacant(link) = self.links.entry((from, to)) {
                link.insert(Link::default());
                self.count(from, to, |counters| counters.connects += 1);
                self.notify(from, Incoming::Connected(to));
            }
        }
    }

    fn notify(&mut self, node: NodeId, event: Incoming) {
        if let Some(running) = self.nodes.get_mut(&node) {
            running.events.push_back(event);
            running.wake.notify_one();
        }
    }

    fn count(&mut self, node: NodeId, peer: NodeId, add: impl FnOnce(&mut TransportCounters)) {
        if let Some(running) = self.nodes.get_mut(&node) {
            add(running.counters.entry(peer).or_default());
        }
    }

    /// Queues a frame. Returns the receiver's wakeup signal.
    fn send(
        &mut self,
        from: NodeId,
        to: NodeId,
        lane: Lane,
        frame: &Frames,
    ) -> Result<Option<Arc<Notify>>, SendError> {
        let running = self.nodes.get(&from).ok_or(SendError::Closed)?;
        if !running.peers.contains(&to) || to == from {
            return Err(SendError::UnknownPeer);
        }
        let link = self.links.get_mut(&(from, to)).ok_or(SendError::NotConnected)?;
        let queue = &mut link.lanes[lane as usize];
        // An empty queue accepts any frame. Otherwise a frame larger than the limit could never be sent.
        if queue.bytes > 0 && queue.bytes + frame.len() > self.queue_bytes {
            return Err(SendError::Full);
        }
        let lost = self.losses.contains(&(from, to)) || self.random.f64() < self.faults.drop_rate;
        let copies = if lost { 0 } else { 1 + usize::from(self.random.f64() < self.faults.duplicate_rate) };
        for _ in 0..copies {
            let spread = self.faults.delay.end.saturating_sub(self.faults.delay.start);
            let share = self.random.f64();
            let arrives = (self.faults.delay != Faults::default().delay)
                .then(|| Instant::now() + self.faults.delay.start + spread.mul_f64(share));
            let arrives = queue.frames.back().map_or(arrives, |(before, _)| arrives.max(*before));
            queue.frames.push_back((arrives, frame.clone()));
            queue.bytes += frame.len();
        }
        self.count(from, to, |counters| counters.sent_bytes += frame.len() as u64);
        Ok(self.nodes.get(&to).map(|receiver| receiver.wake.clone()))
    }

    /// The next event for `node`, or the time at which to check again.
    fn receive(&mut self, node: NodeId, last_served: &mut u64) -> Result<(Inbox, Incoming), Option<Instant>> {
        let running = self.nodes.get_mut(&node).ok_or(None)?;
        if let Some(event) = running.events.pop_front() {
            return Ok((running.inbox.clone(), event));
        }
        let mut next: Option<Instant> = None;
        let mut ready: Option<(usize, NodeId)> = None;
        // Round robin: start after the peer that was served last.
        let served = NodeId(*last_served);
        let senders = self.nodes.range((Excluded(served), Unbounded)).chain(self.nodes.range(..=served));
        for (&from, link) in senders.filter_map(|(from, _)| Some((from, self.links.get(&(*from, node))?))) {
            for (lane, queue) in link.lanes.iter().enumerate() {
                match queue.frames.front() {
                    Some(&(Some(arrives), _)) if arrives > Instant::now() => {
                        next = Some(next.map_or(arrives, |other| other.min(arrives)));
                    }
                    Some(_) if ready.is_none_or(|(first, _)| lane < first) => ready = Some((lane, from)),
                    _ => {}
                }
            }
        }
        let (lane, from) = ready.ok_or(next)?;
        let queue = &mut self.links.get_mut(&(from, node)).ok_or(next)?.lanes[lane];
        let (_, frame) = queue.frames.pop_front().ok_or(next)?;
        queue.bytes -= frame.len();
        *last_served = from.0;
        let running = self.nodes.get_mut(&node).ok_or(None)?;
        running.counters.entry(from).or_default().received_bytes += frame.len() as u64;
        Ok((running.inbox.clone(), Incoming::Frames(frame)))
    }
}

/// The transport of one node of a [`Network`]. Dropping it takes the node off the network, as a crash does.
#[derive(Debug)]
pub struct InProcess {
    network: Network,
    node: NodeId,
    lifecycle: Mutex<Lifecycle>,
}

#[derive(Debug)]
enum Lifecycle {
    New { peers: BTreeSet<NodeId> },
    Started(JoinHandle<()>),
    Closed,
}

impl InProcess {
    fn lifecycle(&self) -> MutexGuard<'_, Lifecycle> {
        self.lifecycle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the node from the network and returns its delivery task, if any.
    fn leave(&self) -> Option<JoinHandle<()>> {
        let task = match std::mem::replace(&mut *self.lifecycle(), Lifecycle::Closed) {
            Lifecycle::Started(task) => task,
            Lifecycle::New { .. } | Lifecycle::Closed => return None,
        };
        task.abort();
        let mut state = self.network.lock();
        state.nodes.remove(&self.node);
        state.reconnect();
        Some(task)
    }
}

async fn deliver_all(network: Network, node: NodeId, wake: Arc<Notify>) {
    let mut last_served = 0;
    loop {
        let received = network.lock().receive(node, &mut last_served);
        match received {
            Ok((inbox, incoming)) => {
                if inbox.deliver(incoming).await.is_err() {
                    return;
                }
            }
            Err(None) => wake.notified().await,
            Err(Some(next)) => {
                tokio::select! {
                    biased;
                    () = wake.notified() => {}
                    () = tokio::time::sleep_until(next) => {}
                }
            }
        }
    }
}

#[async_trait]
impl Transport for InProcess {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        if inbox.identity.node != self.node {
            return Err(TransportError::Configuration(format!(
                "this transport belongs to node {}, it was started by node {}",
                self.node, inbox.identity.node
            )));
        }
        let mut lifecycle = self.lifecycle();
        let Lifecycle::New { peers } = &*lifecycle else {
            return Err(TransportError::Misuse("started twice, or after it was closed".into()));
        };
        let mut state = self.network.lock();
        if state.nodes.contains_key(&self.node) {
            return Err(TransportError::Misuse(format!(
                "another transport of node {} runs in this network",
                self.node
            )));
        }
        let wake = Arc::new(Notify::new());
        let running = Running {
            inbox,
            peers: peers.clone(),
            events: VecDeque::new(),
            wake: wake.clone(),
            counters: BTreeMap::new(),
        };
        state.nodes.insert(self.node, running);
        state.reconnect();
        *lifecycle = Lifecycle::Started(tokio::spawn(deliver_all(self.network.clone(), self.node, wake)));
        Ok(())
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        if !matches!(*self.lifecycle(), Lifecycle::Started(_)) {
            return Err(SendError::Closed);
        }
        let frame = message.to_frames();
        let mut state = self.network.lock();
        let sent = state.send(self.node, to, message.lane(), &frame);
        if sent.is_err() {
            state.count(self.node, to, |counters| counters.refused_sends += 1);
        }
        // Unlock first, or the receiver would wake up only to block on the lock.
        drop(state);
        if let Some(wake) = sent? {
            wake.notify_one();
        }
        Ok(())
    }

    fn set_peers(&self, peers: &[Peer]) {
        let new: BTreeSet<NodeId> = peers.iter().map(|peer| peer.node).collect();
        match &mut *self.lifecycle() {
            Lifecycle::New { peers } => *peers = new,
            Lifecycle::Started(_) => {
                let mut state = self.network.lock();
                if let Some(running) = state.nodes.get_mut(&self.node) {
                    running.peers = new;
                }
                state.reconnect();
            }
            Lifecycle::Closed => {}
        }
    }

    fn counters(&self, peer: Option<NodeId>) -> TransportCounters {
        let state = self.network.lock();
        let mut sum = TransportCounters::default();
        let Some(running) = state.nodes.get(&self.node) else {
            return sum;
        };
        let counted = running.counters.iter().filter(|(node, _)| peer.is_none_or(|peer| peer == **node));
        for (_, counters) in counted {
            sum.sent_bytes += counters.sent_bytes;
            sum.received_bytes += counters.received_bytes;
            sum.refused_sends += counters.refused_sends;
            sum.connects += counters.connects;
        }
        sum
    }

    async fn close(&self) {
        if let Some(task) = self.leave() {
            // The task was aborted, so its result is always a cancellation error.
            let _ = task.await;
        }
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        self.leave();
    }
}
