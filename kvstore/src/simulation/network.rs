//! The ports of all machines, and the links between them. No real socket is opened.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use paxos::{
    NodeId, Transport, TransportError,
    transport::{Inbox, Outgoing, Peer, SendError},
};
use paxos_server::internal::Listener;
use paxos_transports::{
    in_process::{self, Faults, InProcess},
    tcp::Introduction,
};
use tokio::{sync::mpsc, time::Instant};

use super::{
    lock::lock,
    pipe::{Connection, End},
    trace::Trace,
};
use crate::net::Accepted;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    Peer = 24_100,
    Resp = 24_200,
    Http = 24_300,
}

impl Port {
    pub(super) fn address(self, node: u64) -> String {
        format!("127.0.0.1:{}", self as u64 + node)
    }

    /// The node that has this port at `address`.
    pub(super) fn node_at(self, address: &str) -> Option<u64> {
        let number: u64 = address.rsplit_once(':')?.1.parse().ok()?;
        number.checked_sub(self as u64).filter(|node| *node < 100)
    }
}

#[derive(Debug)]
pub(super) struct Network {
    links: in_process::Network,
    trace: Arc<Trace>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The nodes that are partitioned from all others.
    cut_off: BTreeSet<u64>,
    nodes: BTreeMap<u64, Sockets>,
}

/// The sockets of one process.
#[derive(Debug, Default)]
struct Sockets {
    listeners: BTreeMap<String, mpsc::UnboundedSender<End>>,
    connections: Vec<Weak<Connection>>,
    peer: Option<PeerPort>,
}

#[derive(Debug)]
struct PeerPort {
    introduction: Introduction,
    transport: Weak<InProcess>,
    /// Peers reconnect with a backoff, so a node that has started may be heard before it hears them.
    hears_from: Instant,
}

impl Network {
    pub(super) fn new(seed: u64, trace: Arc<Trace>) -> Self {
        let network = Self { links: in_process::Network::with_seed(seed), trace, state: Mutex::default() };
        network.heal();
        network
    }

    pub(super) fn heal(&self) {
        lock(&self.state).cut_off.clear();
        self.links.heal();
        self.links
            .set_faults(Faults { delay: Duration::ZERO..Duration::from_millis(2), ..Faults::default() });
    }

    /// Separates `side` from the other nodes up to `last`.
    pub(super) fn partition(&self, side: &[u64], last: u64) {
        let (one, other): (Vec<_>, Vec<_>) = (1..=last).map(NodeId).partition(|node| side.contains(&node.0));
        lock(&self.state).cut_off = side.iter().copied().collect();
        self.links.partition(&[&one, &other]);
    }

    pub(super) fn isolate(&self, nodes: &[u64]) {
        lock(&self.state).cut_off = nodes.iter().copied().collect();
        nodes.iter().for_each(|node| self.links.isolate(NodeId(*node)));
    }

    pub(super) fn cut_one_way(&self, from: u64, to: u64) {
        self.links.cut_one_way(NodeId(from), NodeId(to));
    }

    pub(super) fn set_faults(&self, faults: Faults) {
        self.links.set_faults(faults);
    }

    pub(super) fn is_partitioned(&self, one: u64, other: u64) -> bool {
        let cut_off = &lock(&self.state).cut_off;
        cut_off.contains(&one) != cut_off.contains(&other)
    }

    pub(super) fn listen(&self, node: u64, address: &str) -> Box<dyn Listener> {
        let (sender, backlog) = mpsc::unbounded_channel();
        lock(&self.state).nodes.entry(node).or_default().listeners.insert(address.to_owned(), sender);
        Box::new(Backlog(backlog.into()))
    }

    /// Breaks the client connections of `node`.
    pub(super) fn reset_connections(&self, node: u64) {
        let connections =
            lock(&self.state).nodes.get_mut(&node).map(|sockets| std::mem::take(&mut sockets.connections));
        connections.iter().flatten().filter_map(Weak::upgrade).for_each(|connection| connection.close(true));
    }

    /// Closes all sockets of a process that has ended.
    pub(super) async fn unplug(&self, node: u64) {
        let Some(sockets) = lock(&self.state).nodes.remove(&node) else { return };
        sockets.connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close(false));
        if let Some(transport) = sockets.peer.and_then(|port| port.transport.upgrade()) {
            transport.close().await;
        }
    }

    pub(super) fn introduction(&self, node: u64) -> Option<Introduction> {
        lock(&self.state).nodes.get(&node)?.peer.as_ref().map(|port| port.introduction.clone())
    }

    fn is_deaf(&self, node: u64) -> bool {
        let state = lock(&self.state);
        state
            .nodes
            .get(&node)
            .and_then(|it| it.peer.as_ref())
            .is_some_and(|port| Instant::now() < port.hears_from)
    }

    pub(super) fn connect(&self, node: u64, port: Port) -> io::Result<End> {
        let connection = Arc::default();
        // HTTP responses carry the real date.
        let [client, server] =
            End::pair(&connection, (port == Port::Resp).then(|| (Arc::clone(&self.trace), node)));
        let mut state = lock(&self.state);
        let sockets = state.nodes.get_mut(&node).ok_or(io::ErrorKind::ConnectionRefused)?;
        let listener = sockets.listeners.get(&port.address(node));
        listener.and_then(|listener| listener.send(server).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;
        sockets.connections.retain(|connection| connection.strong_count() > 0);
        sockets.connections.push(Arc::downgrade(&connection));
        Ok(client)
    }

    pub(super) fn bind_peers(self: &Arc<Self>, introduction: Introduction) -> Box<dyn Transport> {
        let node = introduction.node;
        let hears_from = Instant::now() + Duration::from_millis(fastrand::u64(..600).saturating_sub(200));
        let inner = Arc::new(self.links.transport(node));
        lock(&self.state).nodes.entry(node.0).or_default().peer =
            Some(PeerPort { introduction, transport: Arc::downgrade(&inner), hears_from });
        Box::new(Traced { network: Arc::clone(self), node, inner })
    }
}

#[derive(Debug)]
struct Backlog(tokio::sync::Mutex<mpsc::UnboundedReceiver<End>>);

impl Listener for Backlog {
    fn next(&self) -> BoxFuture<'_, io::Result<(Box<dyn Accepted>, SocketAddr)>> {
        Box::pin(async {
            let end = self.0.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(end) as _, (Ipv4Addr::LOCALHOST, 1).into()))
        })
    }
}

struct Traced {
    network: Arc<Network>,
    node: NodeId,
    inner: Arc<InProcess>,
}

#[async_trait]
impl Transport for Traced {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        self.inner.start(inbox).await
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        if self.network.is_deaf(to.0) {
            return Ok(());
        }
        self.inner.send(to, message)?;
        let bytes = message.to_frames().len() as u64;
        self.network.trace.add(self.node.0, "frame", [to.0, bytes].map(u64::to_le_bytes).as_flattened());
        Ok(())
    }

    fn set_peers(&self, peers: &[Peer]) {
        self.inner.set_peers(peers);
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
