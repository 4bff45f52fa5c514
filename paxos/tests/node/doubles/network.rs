//! An in-memory network with fault injection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use paxos::{
    NodeId, Transport, TransportError,
    transport::{Frames, Inbox, Incoming, Outgoing, Peer, SendError},
    wire::Frame,
};

use super::lock;

/// Clones share the same network.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    inboxes: BTreeMap<NodeId, tokio::sync::mpsc::UnboundedSender<Incoming>>,
    cut: BTreeSet<NodeId>,
    /// Frames from the first node to the second are lost.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    /// The nodes whose transport panics on send.
    broken: BTreeSet<NodeId>,
    /// For these pairs, the first node reaches the second only at this address.
    particular: BTreeMap<(NodeId, NodeId), String>,
    /// Whether a node ends without a `Disconnected` for its peers.
    hides_crashes: bool,
    /// The nodes whose beats are lost.
    without_beats: BTreeSet<NodeId>,
    messages: u64,
    acknowledgements: Acknowledgements,
}

/// Counts of `Accepted` messages, by whether they were sent alone or in a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acknowledgements {
    pub(crate) alone: u64,
    pub(crate) in_batches: u64,
    pub(crate) batches: u64,
}

impl Network {
    pub(crate) fn transport(&self) -> Port {
        Port { network: self.clone(), node: Arc::default(), peers: Arc::default() }
    }

    /// Isolates a node silently, as if its cable were pulled.
    pub(crate) fn cut_off(&self, node: u64) {
        lock(&self.0).cut.insert(NodeId(node));
    }

    pub(crate) fn reconnect(&self, node: u64) {
        lock(&self.0).cut.remove(&NodeId(node));
    }

    /// Tells the other nodes that they have connected to `node`, as a real transport does after its restart.
    pub(crate) fn connect_to(&self, node: u64) {
        for (_, inbox) in lock(&self.0).inboxes.iter().filter(|(other, _)| other.0 != node) {
            let _ = inbox.send(Incoming::Connected(NodeId(node)));
        }
    }

    /// Silently loses all frames from one node to another.
    pub(crate) fn cut_link(&self, from: u64, to: u64) {
        lock(&self.0).cut_links.insert((NodeId(from), NodeId(to)));
    }

    pub(crate) fn restore_links(&self) {
        let mut network = lock(&self.0);
        network.cut_links.clear();
        network.without_beats.clear();
    }

    pub(crate) fn hide_crashes(&self) {
        lock(&self.0).hides_crashes = true;
    }

    /// Until [`restore_links`](Self::restore_links).
    pub(crate) fn drop_beats_of(&self, node: u64) {
        lock(&self.0).without_beats.insert(NodeId(node));
    }

    /// Makes the node's transport panic on every later send.
    pub(crate) fn break_transport(&self, node: u64) {
        lock(&self.0).broken.insert(NodeId(node));
    }

    /// From now on, `node` reaches `other` only at `address`. All other pairs ignore addresses.
    pub(crate) fn is_at(&self, node: u64, other: u64, address: &str) {
        let pair = (NodeId(node), NodeId(other));
        lock(&self.0).particular.insert(pair, address.into());
    }

    /// Whether a node's transport has been started and not closed.
    pub(crate) fn is_open(&self, node: u64) -> bool {
        lock(&self.0).inboxes.contains_key(&NodeId(node))
    }

    /// The number of replica messages sent, excluding node heartbeats.
    pub(crate) fn messages(&self) -> u64 {
        lock(&self.0).messages
    }

    pub(crate) fn acknowledgements(&self) -> Acknowledgements {
        lock(&self.0).acknowledgements
    }

    /// Delivers frames to a node as if a peer had sent them.
    pub(crate) fn inject(&self, node: u64, frames: Frames) {
        if let Some(inbox) = lock(&self.0).inboxes.get(&NodeId(node)) {
            let _ = inbox.send(Incoming::Frames(frames));
        }
    }
}

/// One node's end of the network.
pub(crate) struct Port {
    network: Network,
    node: Arc<Mutex<Option<NodeId>>>,
    peers: Arc<Mutex<Vec<Peer>>>,
}

impl Port {
    /// Whether `from` has the correct address for `to`.
    fn finds(&self, network: &NetworkState, from: NodeId, to: NodeId) -> bool {
        let Some(address) = network.particular.get(&(from, to)) else {
            return true;
        };
        let is_there = |peer: &Peer| peer.node == to && peer.address == *address;
        lock(&self.peers).iter().any(is_there)
    }

    fn send_one(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let mut network = lock(&self.network.0);
        // A frame of kind 251 has the cluster time, and accompanies each beat.
        let is_time = message.to_bytes().get(paxos::wire::PREFIX_BYTES) == Some(&251);
        let is_beat = is_time || message.to_frames().iter().any(|frame| frame.is_beat());
        network.messages += u64::from(!is_beat);
        let from = lock(&self.node).ok_or(SendError::Closed)?;
        assert!(!network.broken.contains(&from), "injected transport panic");
        if network.cut.contains(&from)
            || network.cut.contains(&to)
            || network.cut_links.contains(&(from, to))
            || (is_beat && network.without_beats.contains(&from))
        {
            return Ok(());
        }
        if !self.finds(&network, from, to) {
            return Err(SendError::NotConnected);
        }
        let inbox = network.inboxes.get(&to).ok_or(SendError::NotConnected)?;
        inbox.send(Incoming::Frames(message.to_frames())).map_err(|_| SendError::NotConnected)
    }
}

fn is_acknowledgement(frame: &Outgoing) -> bool {
    let is_one = |frame: Frame<'_>| frame.message().is_ok_and(|message| message.name() == "accepted");
    frame.to_frames().iter().any(is_one)
}

#[async_trait]
impl Transport for Port {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        let node = inbox.identity.node;
        *lock(&self.node) = Some(node);
        let (sender, mut incoming) = tokio::sync::mpsc::unbounded_channel();
        lock(&self.network.0).inboxes.insert(node, sender);
        tokio::spawn(async move {
            while let Some(incoming) = incoming.recv().await {
                if inbox.deliver(incoming).await.is_err() {
                    return;
                }
            }
        });
        Ok(())
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        lock(&self.network.0).acknowledgements.alone += u64::from(is_acknowledgement(message));
        self.send_one(to, message)
    }

    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        let acknowledgements = frames.iter().filter(|(_, frame)| is_acknowledgement(frame)).count();
        {
            let counted = &mut lock(&self.network.0).acknowledgements;
            counted.in_batches += acknowledgements as u64;
            counted.batches += u64::from(acknowledgements > 0);
        }
        let refused =
            |(at, (to, frame)): (usize, &(NodeId, Outgoing))| Some((at, self.send_one(*to, frame).err()?));
        frames.iter().enumerate().filter_map(refused).collect()
    }

    fn set_peers(&self, peers: &[Peer]) {
        *lock(&self.peers) = peers.to_vec();
        let (network, Some(own)) = (lock(&self.network.0), *lock(&self.node)) else {
            return;
        };
        let Some(inbox) = network.inboxes.get(&own) else {
            return;
        };
        for Peer { node, .. } in peers {
            if network.inboxes.contains_key(node) && *node != own {
                let _ = inbox.send(if self.finds(&network, own, *node) {
                    Incoming::Connected(*node)
                } else {
                    Incoming::Disconnected(*node)
                });
            }
        }
    }

    async fn close(&self) {
        let Some(node) = *lock(&self.node) else { return };
        let mut network = lock(&self.network.0);
        network.inboxes.remove(&node);
        for inbox in network.inboxes.values().filter(|_| !network.hides_crashes) {
            let _ = inbox.send(Incoming::Disconnected(node));
        }
    }
}
