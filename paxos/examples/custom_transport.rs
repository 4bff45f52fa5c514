//! How to implement [`Transport`] and test the implementation.
//!
//! This transport connects nodes in one process with tokio channels, one per lane. It is small rather than
//! fast. `cargo run -p paxos --features testing --example custom_transport` runs the conformance suite on it.
//! Remove a call to `state.connect()` to see how the suite reports a violation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use paxos::{
    NodeId, TransportError,
    testing::transport::conformance,
    transport::{Frames, Inbox, Incoming, Lane, Outgoing, Peer, SendError, Transport},
};
use tokio::{sync::mpsc, task::JoinHandle};

/// The maximum number of queued frames per peer and lane. A production transport should bound bytes instead.
const MAX_QUEUED_FRAMES: usize = 2_000;

/// State shared by all nodes: which are running, and the links between them.
#[derive(Clone, Default)]
struct Switchboard(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    nodes: BTreeMap<NodeId, RunningNode>,
    links: BTreeMap<(NodeId, NodeId), Link>,
}

struct RunningNode {
    inbox: Inbox,
    peers: BTreeSet<NodeId>,
    /// Delivers connection events to the node. They are rare, so the channel is unbounded.
    events: mpsc::UnboundedSender<Incoming>,
    events_task: JoinHandle<()>,
}

/// A one-way connection. Dropping it disconnects.
struct Link {
    control: mpsc::Sender<Frames>,
    bulk: mpsc::Sender<Frames>,
    task: JoinHandle<()>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Switchboard {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Creates missing links, removes obsolete ones, and notifies the nodes.
    fn connect(&mut self) {
        let mut wanted = BTreeSet::new();
        for (from, node) in &self.nodes {
            let reachable = node.peers.iter().filter(|to| *to != from && self.nodes.contains_key(to));
            wanted.extend(reachable.map(|to| (*from, *to)));
        }
        let Self { nodes, links } = self;
        let notify = |node: NodeId, event| {
            if let Some(node) = nodes.get(&node) {
                // Fails only if the node is stopping.
                let _ = node.events.send(event);
            }
        };
        links.retain(|(from, to), _| {
            let keep = wanted.contains(&(*from, *to));
            if !keep {
                notify(*from, Incoming::Disconnected(*to));
            }
            keep
        });
        for (from, to) in wanted {
            links.entry((from, to)).or_insert_with(|| {
                notify(from, Incoming::Connected(to));
                Link::to(nodes[&to].inbox.clone())
            });
        }
    }
}

impl Link {
    fn to(inbox: Inbox) -> Self {
        let (control, mut next_control) = mpsc::channel::<Frames>(MAX_QUEUED_FRAMES);
        let (bulk, mut next_bulk) = mpsc::channel::<Frames>(MAX_QUEUED_FRAMES);
        let task = tokio::spawn(async move {
            loop {
                let frames = tokio::select! {
                    biased; // Control frames have priority over bulk frames.
                    frames = next_control.recv() => frames,
                    frames = next_bulk.recv() => frames,
                };
                // Waiting for `deliver` provides backpressure: the channels fill up, and `send` returns
                // `Full`.
                let Some(frames) = frames else { return };
                if inbox.deliver(Incoming::Frames(frames)).await.is_err() {
                    return;
                }
            }
        });
        Self { control, bulk, task }
    }
}

/// The transport of one node.
struct Channels {
    node: NodeId,
    switchboard: Switchboard,
    started: Mutex<bool>,
}

#[async_trait]
impl Transport for Channels {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        let mut started = self.started.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut *started, true) {
            return Err(TransportError::Misuse("started twice, or after it was closed".into()));
        }
        let (events, mut next_event) = mpsc::unbounded_channel();
        let events_inbox = inbox.clone();
        let events_task = tokio::spawn(async move {
            while let Some(event) = next_event.recv().await {
                if events_inbox.deliver(event).await.is_err() {
                    return;
                }
            }
        });
        let node = RunningNode { inbox, peers: BTreeSet::new(), events, events_task };
        self.switchboard.state().nodes.insert(self.node, node);
        Ok(())
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let state = self.switchboard.state();
        let node = state.nodes.get(&self.node).ok_or(SendError::Closed)?;
        if to == self.node || !node.peers.contains(&to) {
            return Err(SendError::UnknownPeer);
        }
        let link = state.links.get(&(self.node, to)).ok_or(SendError::NotConnected)?;
        let lane = match message.lane() {
            Lane::Control => &link.control,
            Lane::Bulk => &link.bulk,
        };
        // Bytes received from a real network would have to be checked with `Frames::verify`.
        lane.try_send(message.to_frames()).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SendError::Full,
            mpsc::error::TrySendError::Closed(_) => SendError::NotConnected,
        })
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut state = self.switchboard.state();
        if let Some(node) = state.nodes.get_mut(&self.node) {
            node.peers = peers.iter().map(|peer| peer.node).collect();
        }
        state.connect();
    }

    async fn close(&self) {
        let mut ending = Vec::new();
        {
            let mut state = self.switchboard.state();
            let Some(node) = state.nodes.remove(&self.node) else {
                return;
            };
            node.events_task.abort();
            ending.push(node.events_task);
            // Nothing may be delivered to this node after `close` returns.
            for ((_, to), link) in &mut state.links {
                if *to == self.node {
                    link.task.abort();
                    ending.push(std::mem::replace(&mut link.task, tokio::spawn(async {})));
                }
            }
            state.connect();
        }
        for task in ending {
            // The task was aborted, so ignore the error and only wait for it to finish.
            let _ = task.await;
        }
    }
}

#[tokio::main]
async fn main() {
    let switchboard = Switchboard::default();
    let make = |node, _: Option<&str>| {
        let transport = Channels { node, switchboard: switchboard.clone(), started: Mutex::new(false) };
        (transport, String::new())
    };
    match conformance(make).await {
        Ok(()) => println!("the transport conforms"),
        Err(violation) => {
            eprintln!("{violation}");
            std::process::exit(1);
        }
    }
}
