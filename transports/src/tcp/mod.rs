//! TCP on tokio.
//!
//! Each node dials its peers, and a connection carries frames only from the node that dialed. There are two
//! connections per peer, called lanes: *control* for small, urgent frames and *bulk* for large ones. Nodes
//! therefore never negotiate who dials, a node can send to peers that do not know it yet, and each direction
//! fails independently.
//!
//! * A connection starts with a handshake in which both sides check cluster, node and protocol version. A
//!   refused caller is told why and counted. Each reason is logged once per minute.
//! * Processes started from copies of the same disk have the same ids. Members accept the process that
//!   responds at the node's address in the membership. The other is refused, and stops sending once it
//!   notices that it is a duplicate ([`Transport::doubles`]).
//! * Frames wait in a queue per peer and lane, bounded in bytes. One task per peer writes everything queued
//!   with one system call. [`Transport::send`] only queues and wakes that task, to avoid a system call per
//!   frame. [`Transport::send_all`] has the whole batch, so it writes directly.
//! * A connection reads into a large buffer, and frames are slices of it. The next read waits until the node
//!   has accepted the previous frames, so a slow node fills its peers' queues, which then refuse frames.
//! * Both sides send keepalives when idle, and close a connection that is silent for
//!   [`TcpConfig::silence_timeout`]. This detects a vanished host; a process that exits is noticed
//!   immediately.
//! * With [`Security::with_password`], the handshake includes a proof of the password by both sides.
//! * With [`Security::tls`], all of this runs inside mutual TLS.
//! * A broken connection is redialed with exponential backoff and jitter, or sooner if the peer connects to
//!   this node.

mod codec;
mod handshake;
mod identity;
mod inbound;
mod outbound;
mod queue;
mod security;
mod send_buffer;
mod shared;
mod silence;
mod verification;
pub(crate) mod warnings;

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    NodeId,
    transport::{Duplicate, Inbox, Outgoing, Peer, SendError, Transport, TransportCounters, TransportError},
    wire,
};

use self::shared::Shared;
pub use self::{
    handshake::{Answer, Introduction, RunId},
    security::Security,
};
use crate::client::{Server, ServerConfig};
pub use crate::socket::Stream;

/// How a [`Tcp`] transport behaves. Start from [`TcpConfig::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpConfig {
    /// The `host:port` to listen on. Port 0 picks a free port; see [`Tcp::local_addr`].
    pub listen: String,
    /// The largest frame that is sent or accepted, in bytes; at most [`wire::MAX_FRAME_BYTES`].
    pub max_frame_bytes: usize,
    /// The limit on queued control frames per peer, in bytes. An empty queue accepts one larger frame.
    pub max_control_queue_bytes: usize,
    /// The limit on queued bulk frames per peer, in bytes. An empty queue accepts one larger frame.
    pub max_bulk_queue_bytes: usize,
    /// The limit on incoming connections, not counting established clients. Each peer needs two. At the limit,
    /// a new connection replaces one that has not completed its handshake.
    pub max_inbound_connections: usize,
    /// How long connecting and the handshake may take.
    pub handshake_timeout: Duration,
    /// A connection is closed after this long without data. Keepalives are sent four times per timeout, so
    /// all nodes need about the same value.
    pub silence_timeout: Duration,
    /// The initial delay before redialing. It doubles with every failure.
    pub min_backoff: Duration,
    /// The longest wait between two attempts.
    pub max_backoff: Duration,
    /// Application-defined text that is returned, with the cluster and node ids, to anyone who
    /// [asks](introduction); typically what a joining node needs to know. At most 4,096 bytes. It must not
    /// contain secrets.
    pub introduction: String,
}

impl TcpConfig {
    /// The default configuration of a node that listens at `listen`.
    pub fn new(listen: impl Into<String>) -> Self {
        Self {
            listen: listen.into(),
            max_frame_bytes: wire::MAX_FRAME_BYTES,
            max_control_queue_bytes: 32 << 20,
            max_bulk_queue_bytes: 16 << 20,
            max_inbound_connections: 256,
            handshake_timeout: Duration::from_secs(3),
            silence_timeout: Duration::from_secs(4),
            min_backoff: Duration::from_millis(20),
            max_backoff: Duration::from_secs(1),
            introduction: String::new(),
        }
    }

    fn check(&self) -> Result<(), String> {
        let zero_time = "handshake_timeout, silence_timeout, min_backoff and max_backoff must not be zero";
        let times = [self.handshake_timeout, self.silence_timeout, self.min_backoff, self.max_backoff];
        if self.max_frame_bytes < wire::PREFIX_BYTES {
            Err(format!(
                "max_frame_bytes must hold at least the fixed part of a frame, {} bytes",
                wire::PREFIX_BYTES
            ))
        } else if self.max_frame_bytes > wire::MAX_FRAME_BYTES {
            Err(format!(
                "max_frame_bytes is {}, the maximum is {}",
                self.max_frame_bytes,
                wire::MAX_FRAME_BYTES
            ))
        } else if times.contains(&Duration::ZERO) {
            Err(zero_time.into())
        } else if self.max_inbound_connections < 2 {
            Err("max_inbound_connections must be at least 2: each peer needs two".into())
        } else if self.introduction.len() > handshake::MAX_INTRODUCTION_BYTES {
            Err(format!(
                "introduction has {} bytes, the maximum is {}",
                self.introduction.len(),
                handshake::MAX_INTRODUCTION_BYTES
            ))
        } else {
            Ok(())
        }
    }
}

/// Asks the node at `address` for its node and cluster ids, within `timeout`. This lets a node join a cluster
/// of which it knows only one address.
///
/// # Errors
///
/// The connection fails or times out, or the other side is not a node.
pub async fn introduction(address: &str, timeout: Duration) -> std::io::Result<Introduction> {
    who_is_at(address, timeout).await.map(|answer| answer.introduction)
}

/// Like [`introduction`], but also returns the [`RunId`], which shows whether two addresses lead to the same
/// process.
///
/// # Errors
///
/// See [`introduction`].
pub async fn who_is_at(address: &str, timeout: Duration) -> std::io::Result<Answer> {
    Security::default().who_is_at(address, timeout).await
}

/// The TCP transport of one node. Dropping it closes all connections without waiting.
#[derive(Debug)]
pub struct Tcp {
    shared: Arc<Shared>,
    local_addr: SocketAddr,
}

impl Tcp {
    /// Binds the listening socket. Connections are not accepted before [`Transport::start`]. Needs no
    /// runtime.
    pub fn bind(config: TcpConfig) -> Result<Self, TransportError> {
        Self::bind_with(config, Security::default())
    }

    /// Like [`bind`](Self::bind), with the given password and TLS settings.
    pub fn bind_with(config: TcpConfig, security: Security) -> Result<Self, TransportError> {
        config.check().map_err(TransportError::Configuration)?;
        let listen = || {
            let listener = TcpListener::bind(&config.listen)?;
            // With a short backlog, a burst of other callers would cost a peer a retransmission timeout.
            let _ = socket2::SockRef::from(&listener).listen(i32::MAX);
            listener.set_nonblocking(true)?;
            let local_addr = listener.local_addr()?;
            Ok((listener, local_addr))
        };
        let (listener, local_addr) = listen().map_err(|cause| TransportError::Listen {
            address: config.listen.clone(),
            cause: Arc::new(cause),
        })?;
        Ok(Self { shared: Arc::new(Shared::new(config, security, listener)), local_addr })
    }

    /// Where this node listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Accepts [clients](crate::client) on this transport's address; by default they are refused. Call this
    /// before the node starts, then offer groups with [`Server::serve`].
    ///
    /// # Errors
    ///
    /// A limit is out of range, this was called before, or the TLS settings are unsafe. Clients must use TLS
    /// if and only if peers are required to, and a client must not be able to authenticate as a node.
    pub fn accept_clients(&self, config: ServerConfig) -> Result<Server, TransportError> {
        let peers = self.shared.security.tls.as_ref();
        let server = Server::new(config, peers).map_err(TransportError::Configuration)?;
        match self.shared.clients.set(server.clone()) {
            Ok(()) => Ok(server),
            Err(_) => Err(TransportError::Misuse("`accept_clients` was called twice".into())),
        }
    }

    /// Starts a connection task for each peer that has none.
    fn connect(&self) {
        for (peer, inbox) in self.shared.peers_without_task() {
            let addresses = peer.addresses();
            self.shared.spawn(outbound::keep_connected(self.shared.clone(), peer, inbox, addresses));
        }
    }
}

#[async_trait]
impl Transport for Tcp {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        let shared = &self.shared;
        let listener = shared.open(inbox.clone())?;
        shared.spawn(shared.clone().probe_own_address(inbox.identity));
        shared.spawn(inbound::listen(shared.clone(), listener, inbox));
        self.connect();
        Ok(())
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        self.shared.send(to, message)
    }

    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        self.shared.send_all(frames)
    }

    fn set_peers(&self, peers: &[Peer]) {
        self.shared.set_peers(peers);
        self.connect();
    }

    fn doubles(&self) -> Vec<Duplicate> {
        self.shared.identities.duplicates()
    }

    fn counters(&self, peer: Option<NodeId>) -> TransportCounters {
        match peer {
            None => self.shared.totals.read(),
            Some(node) => self.shared.peer(node).map_or_default(|peer| peer.counters.read()),
        }
    }

    async fn close(&self) {
        self.shared.stop();
        self.shared.stopped().await;
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        self.shared.stop();
    }
}
