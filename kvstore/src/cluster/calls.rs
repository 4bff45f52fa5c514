//! Requests to other nodes about their node-local state, such as their clients. They bypass the log.
//!
//! A peer message starts with a kind byte. A request or a reply continues with an 8-byte call ID and its body
//! in RESP. Pub/Sub uses kinds 1, 2 and 6, and eviction uses kind 5.
//!
//! A node sends requests such as `CLIENT KILL` to its live peers through [`Calls`], and `handlers::peer` answers
//! them. Subscriber counts are pushed to all peers as they change, so `PUBLISH` needs no round trip. It waits only
//! while a peer's backlog of messages is full. Each node regularly reports to its peers how many messages it has
//! published, so that they can detect a loss and disconnect the affected subscribers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use paxos::{Incarnation, Node, NodeId, internal::tasks::join_all, node::PeerHealth};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::resp::{Args, Limits, Parser, write};

const REQUEST: u8 = 3;
const REPLY: u8 = 4;
const SEND_FAILED: &[u8] = b"-ERR another node could not send its reply, which may be too large\r\n";

/// How often a waiting call checks that its peer is still alive.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a request to all nodes waits for a peer's first announcement.
const MAX_ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(1);
/// Incoming requests beyond this limit are dropped, so their callers time out.
const MAX_QUEUED_REQUESTS: usize = 4096;
const MAX_CONCURRENT_REQUESTS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The peer's heartbeats have stopped, or it has restarted.
    Down,
    /// The peer is alive, but did not reply in time. It may have executed the request.
    Timeout,
}

/// A peer that is alive and answers calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Callee {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) is_connected: bool,
}

/// A request from another node.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) from: NodeId,
    id: u64,
    body: Vec<u8>,
    parser: Parser,
}

impl Incoming {
    pub(crate) fn args(&self) -> Args<'_> {
        self.parser.command(0, &self.body)
    }
}

#[derive(Debug)]
pub(crate) struct Calls {
    node: OnceLock<Weak<Node>>,
    timeout: Duration,
    /// Starts at a random value, so that a reply to an earlier incarnation matches no call.
    next_id: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Bytes>>>,
    requests: mpsc::Sender<Incoming>,
    queue: tokio::sync::Mutex<mpsc::Receiver<Incoming>>,
}

impl Calls {
    /// `timeout` must exceed the election timeout, so that a dead peer is reported as down.
    pub(super) fn new(timeout: Duration) -> Self {
        let (requests, queue) = mpsc::channel(MAX_QUEUED_REQUESTS);
        Self {
            node: OnceLock::new(),
            timeout,
            next_id: AtomicU64::new(fastrand::u64(..)),
            waiting: Mutex::default(),
            requests,
            queue: queue.into(),
        }
    }

    /// Starts receiving peer messages. Those that are not part of a call go to `on_other`.
    pub(crate) fn attach(
        self: &Arc<Self>,
        node: &Arc<Node>,
        on_other: impl Fn(NodeId, Bytes) + Send + Sync + 'static,
    ) {
        let _ = self.node.set(Arc::downgrade(node));
        let calls = Arc::clone(self);
        node.on_broadcast(move |from, message| match message.first() {
            Some(&(REQUEST | REPLY)) => _ = calls.receive(from, message),
            _ => on_other(from, message),
        });
    }

    /// Queues a request, or passes a reply to its waiting call. Returns `None` if the message is dropped.
    fn receive(&self, from: NodeId, mut message: Bytes) -> Option<()> {
        let kind = message.try_get_u8().ok()?;
        let id = message.try_get_u64_le().ok()?;
        if kind == REPLY {
            return self.waiting().remove(&id)?.send(message).ok();
        }
        let mut body = message.to_vec();
        let mut parser = Parser::new(Limits::NONE);
        parser.parse(&mut body).ok().filter(|()| !parser.is_empty())?;
        self.requests.try_send(Incoming { from, id, body, parser }).ok()
    }

    /// Answers other nodes' requests with the RESP reply that `answer` returns. Never returns.
    pub(crate) async fn serve<F: Future<Output = BytesMut>>(&self, answer: impl Fn(Incoming) -> F) {
        let mut queue = self.queue.lock().await;
        let requests = stream::poll_fn(|context| queue.poll_recv(context));
        let reply = |request: Incoming| {
            let from = request.from;
            let id = request.id;
            let reply = answer(request);
            async move {
                if !self.send(from, encode(REPLY, id, &reply.await)) {
                    self.send(from, encode(REPLY, id, SEND_FAILED));
                }
            }
        };
        requests.for_each_concurrent(MAX_CONCURRENT_REQUESTS, reply).await;
    }

    pub(crate) fn callees(&self) -> Vec<Callee> {
        let peers = self.node().into_iter().flat_map(|node| node.peers());
        // Only a live peer has an announcement, and it is empty until the peer answers requests.
        peers
            .filter(|peer| !peer.is_witness && peer.announced.as_ref().is_some_and(|it| !it.is_empty()))
            .map(|peer| Callee {
                node: peer.node,
                incarnation: peer.incarnation,
                is_connected: peer.connected,
            })
            .collect()
    }

    pub(crate) fn callee(&self, node: NodeId) -> Option<Callee> {
        self.callees().into_iter().find(|callee| callee.node == node)
    }

    /// Sends a request at most once, and returns the reply.
    pub(crate) async fn call(&self, peer: NodeId, request: &[&[u8]]) -> Result<Bytes, CallError> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let (sender, mut reply) = oneshot::channel();
        self.waiting().insert(id, sender);
        let _waiting = Waiting(self, id);
        let mut body = BytesMut::new();
        write::command(&mut body, request);
        let message = encode(REQUEST, id, &body);
        let deadline = Instant::now() + self.timeout;
        let mut is_sent = false;
        let incarnation = self.callee(peer).ok_or(CallError::Down)?.incarnation;
        while Instant::now() < deadline {
            is_sent = is_sent || self.send(peer, message.clone());
            if let Ok(reply) = timeout(POLL_INTERVAL, &mut reply).await {
                return reply.map_err(|_| CallError::Timeout);
            }
            // A peer can restart before its heartbeats time out, and then it has lost the request.
            self.callee(peer).filter(|callee| callee.incarnation == incarnation).ok_or(CallError::Down)?;
        }
        Err(CallError::Timeout)
    }

    /// Sends a request to all callees and returns their replies, skipping any callee that goes down. If a
    /// live callee does not reply in time, the error is its ID.
    pub(crate) async fn call_all(&self, request: &[&[u8]]) -> Result<Vec<(Callee, Bytes)>, NodeId> {
        // Just after a start, a peer would be skipped: its first heartbeats carry no announcement.
        let is_unknown = |peer: &PeerHealth| {
            peer.alive.is_none_or(|is_alive| is_alive && !peer.is_witness && peer.announced.is_none())
        };
        let deadline = Instant::now() + MAX_ANNOUNCEMENT_DELAY;
        while Instant::now() < deadline && self.node().is_some_and(|it| it.peers().iter().any(is_unknown)) {
            sleep(POLL_INTERVAL).await;
        }
        let call = |callee: Callee| async move {
            match self.call(callee.node, request).await {
                Ok(reply) => Some(Ok((callee, reply))),
                Err(CallError::Down) => None,
                Err(CallError::Timeout) => Some(Err(callee.node)),
            }
        };
        join_all(self.callees().into_iter().map(call)).await.into_iter().flatten().collect()
    }

    fn send(&self, peer: NodeId, message: Bytes) -> bool {
        self.node().is_some_and(|node| node.send_to(peer, message))
    }

    fn node(&self) -> Option<Arc<Node>> {
        self.node.get().and_then(Weak::upgrade)
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Bytes>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a call from `Calls::waiting` when the call ends or is cancelled.
struct Waiting<'a>(&'a Calls, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting().remove(&self.1);
    }
}

fn encode(kind: u8, id: u64, body: &[u8]) -> Bytes {
    let mut message = BytesMut::with_capacity(9 + body.len());
    message.put_u8(kind);
    message.put_u64_le(id);
    message.put_slice(body);
    message.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_requests_and_unexpected_replies_are_dropped() {
        let calls = Calls::new(Duration::ZERO);
        let request = encode(REQUEST, 7, b"*1\r\n$4\r\nping\r\n");
        assert!((0..request.len()).all(|len| calls.receive(NodeId(2), request.slice(..len)).is_none()));
        assert!(calls.receive(NodeId(2), encode(REPLY, 7, write::OK)).is_none());
        assert!(calls.receive(NodeId(2), request).is_some());
        assert_eq!(calls.queue.try_lock().unwrap().try_recv().unwrap().args().get(0), b"ping");
    }
}
