//! The `Transport` trait: how nodes reach each other.
//!
//! A transport moves opaque frames between nodes, best effort and without blocking. The protocol tolerates
//! loss, duplication and reordering, and uses refused sends for flow control.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use async_trait::async_trait;

use crate::types::{Identity, NodeId};
pub use crate::wire::{Frames, Lane, Outgoing};

/// Where a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node's id.
    pub node: NodeId,
    /// An address in the transport's own format (`host:port` for TCP).
    pub address: String,
}

/// A second process that runs with a member's identity, usually from a copy of its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Duplicate {
    /// The duplicated node.
    pub node: NodeId,
    /// The node's address in the membership, where the original responds.
    pub original: String,
    /// The duplicate's address, as far as it is known.
    pub copy: String,
    /// Whether this process is the duplicate.
    pub is_here: bool,
}

impl Duplicate {
    /// A duplicate of the node at `original`.
    pub fn new(node: NodeId, original: impl Into<String>, copy: impl Into<String>) -> Self {
        Self { node, original: original.into(), copy: copy.into(), is_here: false }
    }

    /// Marks this process as the duplicate.
    #[must_use]
    pub fn here(self) -> Self {
        Self { is_here: true, ..self }
    }
}

/// Why a frame was refused. The node reports it to the protocol, which resends when appropriate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The queue to this peer has reached its byte limit.
    #[error("the queue to this peer is full")]
    Full,
    /// There is no connection to this peer now.
    #[error("this peer is not connected")]
    NotConnected,
    /// The frame exceeds the transport's size limit, so retrying cannot succeed.
    #[error("the frame is larger than this transport carries")]
    TooLarge,
    /// The destination is not one of the peers.
    #[error("no such peer")]
    UnknownPeer,
    /// The transport is closed or not started.
    #[error("the transport is closed")]
    Closed,
}

/// Why a transport could not start.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {cause}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        cause: Arc<std::io::Error>,
    },
    /// An address or option is invalid.
    #[error("{0}")]
    Configuration(String),
    /// `start` was called twice, or after `close`.
    #[error("invalid use of the transport: {0}")]
    Misuse(String),
}

/// An event that a transport delivers to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// Frames from one peer of the same cluster, on one lane, in the order sent. Delivering all available
    /// frames in one event is cheaper than delivering them one by one.
    Frames(Frames),
    /// A connection to this peer is established, so frames can be sent to it. Frames *from* the peer may
    /// arrive earlier.
    Connected(NodeId),
    /// The connection to this peer broke, or the peer was removed. Queued frames are lost and new ones are
    /// refused. Always follows a `Connected` for the same peer. Delivered immediately when the peer's process
    /// exits, so the protocol treats it as a hint of a crash.
    Disconnected(NodeId),
}

/// The node closed its inbox: the transport should stop delivering and will soon be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is shutting down")]
pub struct InboxClosed;

/// Receives a transport's events. Implemented by the node and by test harnesses.
#[async_trait]
pub trait Deliver: Send + Sync + 'static {
    /// Delivers one event, and waits while the node is busy. The transport must not read from that connection
    /// meanwhile, so that backpressure reaches the sender. On return, every frame of the event has been
    /// accepted or dropped.
    async fn deliver(&self, incoming: Incoming) -> Result<(), InboxClosed>;
}

/// The node's end of a transport. Cheap to clone.
#[derive(Clone)]
pub struct Inbox {
    /// This node's identity, which handshakes send to the other side.
    pub identity: Identity,
    target: Arc<dyn Deliver>,
}

impl Inbox {
    /// An inbox for the node `identity` that forwards every event to `target`.
    pub fn new(identity: Identity, target: Arc<dyn Deliver>) -> Self {
        Self { identity, target }
    }

    /// Delivers one event to the node; see [`Deliver::deliver`].
    pub async fn deliver(&self, incoming: Incoming) -> Result<(), InboxClosed> {
        self.target.deliver(incoming).await
    }
}

impl core::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Inbox").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// A transport's counters since it started, per peer or in total; see [`Transport::counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransportCounters {
    /// Bytes of frames written to the operating system.
    pub sent_bytes: u64,
    /// Bytes of complete frames received.
    pub received_bytes: u64,
    /// Frames that [`Transport::send`] refused.
    pub refused_sends: u64,
    /// Rejected connections and frames: unauthorized, corrupt or oversized.
    pub refused_strangers: u64,
    /// Connections established.
    pub connects: u64,
}

/// Moves frames between the nodes of a cluster.
///
/// # Calls
///
/// The node calls [`start`](Self::start) once and [`close`](Self::close) last. In between, it calls
/// [`set_peers`](Self::set_peers), [`send`](Self::send) and [`send_all`](Self::send_all) concurrently, from
/// any thread inside a tokio runtime, which need not be the runtime that ran `start`.
///
/// # Guarantees
///
/// While a connection lasts, the accepted frames of a lane arrive complete, once and in order. Control frames
/// overtake queued bulk frames. Each peer's queue is bounded in bytes, and a peer that stops reading does not
/// affect the others. When a connection breaks, frames in flight are lost. The protocol needs these
/// guarantees only for performance: it is safe under any loss, duplication or reordering.
///
/// `paxos::testing::transport` (feature `testing`) checks these guarantees.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Starts listening and delivering. On return, this node is reachable.
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError>;

    /// Queues a frame for a peer without blocking. Fails if the queue is full, or the peer is unknown or not
    /// connected. `Ok` does not guarantee delivery.
    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError>;

    /// Sends several frames in order, like [`send`](Self::send). Returns the indexes of the refused frames in
    /// ascending order, with their errors.
    ///
    /// The node calls this once per event-loop iteration, and on its storage thread once for all messages
    /// that waited for a write. To avoid waking its own tasks, a transport should write the frames here, as
    /// far as it can without blocking.
    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        let refused =
            |(at, (to, frame)): (usize, &(NodeId, Outgoing))| Some((at, self.send(*to, frame).err()?));
        frames.iter().enumerate().filter_map(refused).collect()
    }

    /// The largest frame that [`send`](Self::send) accepts, in bytes. A node refuses to start if its
    /// configuration allows larger frames, because an undeliverable frame would block its group permanently.
    fn max_frame_bytes(&self) -> usize {
        crate::wire::MAX_FRAME_BYTES
    }

    /// Replaces the set of peers: connects to new ones, drops removed ones and follows address changes. An
    /// entry for this node itself is ignored.
    fn set_peers(&self, peers: &[Peer]);

    /// The counters for one peer, or the totals for `None`.
    fn counters(&self, peer: Option<NodeId>) -> TransportCounters {
        let _ = peer;
        TransportCounters::default()
    }

    /// The duplicate processes that this transport has detected in the last minute. Their frames must not be
    /// delivered, because a duplicate reuses the original's ballots. A node halts if it is reported as a
    /// duplicate itself ([`Duplicate::is_here`]).
    fn doubles(&self) -> Vec<Duplicate> {
        Vec::new()
    }

    /// Stops all tasks that `start` spawned and waits for them. Queued frames may be lost. Nothing is
    /// delivered afterwards.
    async fn close(&self) {}
}

#[async_trait]
impl<T: Transport + ?Sized> Transport for Box<T> {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        (**self).start(inbox).await
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        (**self).send(to, message)
    }

    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        (**self).send_all(frames)
    }

    fn max_frame_bytes(&self) -> usize {
        (**self).max_frame_bytes()
    }

    fn set_peers(&self, peers: &[Peer]) {
        (**self).set_peers(peers);
    }

    fn counters(&self, peer: Option<NodeId>) -> TransportCounters {
        (**self).counters(peer)
    }

    fn doubles(&self) -> Vec<Duplicate> {
        (**self).doubles()
    }

    async fn close(&self) {
        (**self).close().await;
    }
}
