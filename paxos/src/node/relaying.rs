//! Wraps a node's transport, so that every sender uses the [relays](crate::cluster::relay) without knowing of them.

use std::{
    boxed::Box,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use async_trait::async_trait;

use crate::{
    cluster::relay::{Arrival, Change, Relays},
    peers::Link,
    support::{SmallMap, unwind::lock},
    transport::{Duplicate, Inbox, Outgoing, Peer, SendError, Transport, TransportCounters, TransportError},
    types::{Identity, NodeId, Time},
    wire::{Frame, WireError},
};

/// A node's [`Relays`], shared by its transport, its router and its liveness monitor.
pub(super) struct SharedRelays {
    relays: Mutex<Relays>,
    /// Lets senders skip the lock while all links work.
    has_routes: AtomicBool,
}

impl SharedRelays {
    pub(super) fn tick(
        &self,
        links: SmallMap<NodeId, Link>,
        now: Time,
    ) -> (Vec<(NodeId, Outgoing)>, Vec<Change>) {
        let mut relays = lock(&self.relays);
        let outputs = relays.tick(links, now);
        self.has_routes.store(!relays.routes().is_empty(), Relaxed);
        outputs
    }

    pub(super) fn receive(&self, frame: Frame<'_>, now: Time) -> Result<Arrival, WireError> {
        lock(&self.relays).receive(frame, now)
    }

    pub(super) fn routes(&self) -> SmallMap<NodeId, NodeId> {
        lock(&self.relays).routes().clone()
    }

    /// The next hop of a frame, and the frame to send there.
    fn route(&self, to: NodeId, frame: &Outgoing) -> (NodeId, Outgoing) {
        lock(&self.relays).wrap(to, frame).unwrap_or_else(|| (to, frame.clone()))
    }
}

pub(super) struct Relaying {
    direct: Box<dyn Transport>,
    /// Relays need the node's identity, which is known only once its store is open.
    relays: OnceLock<Arc<SharedRelays>>,
}

impl Relaying {
    pub(super) const fn new(direct: Box<dyn Transport>) -> Self {
        Self { direct, relays: OnceLock::new() }
    }

    /// Call this before the transport is started.
    pub(super) fn enable(&self, own: Identity, max_silence: Duration) -> Arc<SharedRelays> {
        let relays = Mutex::new(Relays::new(own, max_silence));
        self.relays
            .get_or_init(|| Arc::new(SharedRelays { relays, has_routes: AtomicBool::new(false) }))
            .clone()
    }

    fn relays_in_use(&self) -> Option<&Arc<SharedRelays>> {
        self.relays.get().filter(|shared| shared.has_routes.load(Relaxed))
    }
}

#[async_trait]
impl Transport for Relaying {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        self.direct.start(inbox).await
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let Some(relays) = self.relays_in_use() else { return self.direct.send(to, message) };
        let (hop, frame) = relays.route(to, message);
        self.direct.send(hop, &frame)
    }

    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        let Some(relays) = self.relays_in_use() else { return self.direct.send_all(frames) };
        let routed: Vec<_> = frames.iter().map(|(to, frame)| relays.route(*to, frame)).collect();
        self.direct.send_all(&routed)
    }

    fn max_frame_bytes(&self) -> usize {
        self.direct.max_frame_bytes()
    }

    fn set_peers(&self, peers: &[Peer]) {
        // In this order, a frame for a new address is never forwarded to the old one.
        self.direct.set_peers(peers);
        if let Some(shared) = self.relays.get() {
            lock(&shared.relays).set_addresses(peers.iter().map(|peer| (peer.node, peer.address.as_str())));
        }
    }

    fn counters(&self, peer: Option<NodeId>) -> TransportCounters {
        self.direct.counters(peer)
    }

    fn doubles(&self) -> Vec<Duplicate> {
        self.direct.doubles()
    }

    async fn close(&self) {
        self.direct.close().await;
    }
}
