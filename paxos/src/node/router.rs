//! Receives frames from the transport, checks their origin, and dispatches them to their groups.

use std::{
    boxed::Box,
    mem,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    vec::Vec,
};

use async_trait::async_trait;
use bytes::Bytes;

use super::{
    event::Event,
    exchange::Exchange,
    gossip,
    inbox::Dropped,
    liveness::Liveness,
    shared::{Routes, Shared},
};
use crate::{
    cluster::relay::Arrival,
    host,
    metrics::NodeMetrics,
    transport::{Deliver, InboxClosed, Incoming, Transport},
    types::{Identity, NodeId},
    wire::{Frame, Frames, Outgoing, Prefix, WireError},
};

/// Handles broadcasts from the services on other nodes.
pub(super) type PeerMessageHandler = Box<dyn Fn(NodeId, Bytes) + Send + Sync>;

pub(super) struct Router {
    pub(super) identity: Identity,
    pub(super) routes: Arc<Routes>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) exchange: Exchange,
    pub(super) transport: Weak<dyn Transport>,
    /// Broadcasts are dropped until this is set.
    pub(super) peer_message_handler: OnceLock<PeerMessageHandler>,
    pub(super) closed: AtomicBool,
}

impl Router {
    /// Stops accepting frames and asks all groups to stop.
    pub(super) fn close(&self) {
        self.closed.store(true, Relaxed);
        self.routes.notify_all(|| Event::Stop("the node was shut down"));
    }

    /// Counts and logs a frame that could not be decoded.
    fn well_formed<T>(&self, decoded: Result<T, WireError>) -> Option<T> {
        if let Err(error) = &decoded {
            self.metrics.malformed_frames.increment();
            tracing::debug!(node = %self.identity.node, %error, "dropped a malformed frame");
        }
        decoded.ok()
    }

    /// The [identity check](crate::cluster::identity) of the node, for frames of every kind.
    fn admits(&self, frame: Frame<'_>) -> bool {
        let Prefix { cluster, from, storage, .. } = frame.prefix();
        let is_admitted = cluster == self.identity.cluster
            && from != self.identity.node
            // A beat may come from the upgraded process.
            && (!self.liveness.old_peers.contains((from, storage)) || frame.is_beat())
            && (!frame.needs_known_sender() || self.liveness.is_peer((from, storage)));
        if !is_admitted {
            self.metrics.stranger_frames.increment();
            tracing::debug!(node = %self.identity.node, %cluster, %from, "dropped a stranger's frame");
        }
        is_admitted
    }

    /// Returns the local group that a protocol message is for. All other frames are handled or dropped here.
    fn route(&self, frame: Frame<'_>) -> Option<(Arc<Shared>, Prefix)> {
        let prefix @ Prefix { from, .. } = frame.prefix();
        if frame.is_beat() {
            let echo = self.well_formed(self.liveness.heard(frame))??;
            let echo =
                Outgoing::encode_stating_beat(self.identity, self.liveness.statement.encode(), echo, None);
            let _ = self.transport.upgrade()?.send(from, &echo.ok()?);
        } else if frame.is_peer_message() {
            if let (Some(message), Some(handler)) =
                (self.well_formed(frame.peer_message()), self.peer_message_handler.get())
            {
                handler(from, message);
            }
        } else if frame.is_audit() {
            let (group, message) = self.well_formed(frame.audit())?;
            let group = self.routes.get(group)?;
            let reserved = group.inbox.take_now(frame.len())?;
            group.notify(Event::Received(
                host::Event::Audit { from, storage: prefix.storage, message },
                reserved,
            ));
        } else if frame.is_time() {
            self.well_formed(self.liveness.heard_time(frame));
        } else if frame.is_gossip() {
            gossip::receive(&self.liveness, &self.routes, from, self.well_formed(frame.gossip())?);
        } else if frame.is_skip() {
            self.exchange.deliver(((from, prefix.storage), self.well_formed(frame.skip())?));
        } else if let Some(group) = self.routes.get(prefix.group) {
            return Some((group, prefix));
        } else {
            self.metrics.unknown_group_frames.increment();
        }
        None
    }

    /// Forwards a relayed frame, or returns the frame in it if this node is its target.
    fn unwrap_relayed(&self, frame: Frame<'_>) -> Option<Frames> {
        match self.well_formed(self.liveness.relayed(frame))? {
            Arrival::Deliver(enclosed) => return Some(enclosed),
            // A refused frame is lost, and its origin retransmits.
            Arrival::Forward(to, frame) => _ = self.transport.upgrade()?.send(to, &frame),
            Arrival::Ignore => {}
        }
        None
    }

    /// Dispatches frames that arrived together as one batch.
    async fn frames(&self, frames: Frames) {
        let mut events = Vec::with_capacity(frames.iter().count());
        for mut frame in frames.iter().filter(|frame| self.admits(*frame)) {
            let enclosed;
            if frame.is_relayed() {
                enclosed = self.unwrap_relayed(frame);
                let inner = enclosed.iter().flat_map(Frames::iter).next();
                let Some(inner) = inner.filter(|inner| self.admits(*inner)) else { continue };
                frame = inner;
            }
            let Some((group, Prefix { from, storage, .. })) = self.route(frame) else { continue };
            let reserved = if let Some(reserved) = group.inbox.take_now(frame.len()) {
                Ok(reserved)
            } else {
                // Deliver what has been collected, so that other groups do not wait for this busy one.
                Shared::notify_all(mem::take(&mut events));
                // Boxed, because this future is allocated for every delivery.
                Box::pin(group.inbox.take(frame.len())).await
            };
            match reserved.map(|reserved| (reserved, self.well_formed(frame.message()))) {
                Ok((reserved, Some(message))) => events.push((
                    group,
                    Event::Received(host::Event::Message { from, storage, message }, reserved),
                )),
                Ok((reserved, None)) => group.inbox.release(reserved as usize),
                Err(Dropped::Busy) => group.metrics.dropped_messages.increment(),
                Err(Dropped::Ended) => self.metrics.unknown_group_frames.increment(),
            }
        }
        Shared::notify_all(events);
    }
}

#[async_trait]
impl Deliver for Router {
    async fn deliver(&self, incoming: Incoming) -> Result<(), InboxClosed> {
        if self.closed.load(Relaxed) {
            return Err(InboxClosed);
        }
        match incoming {
            Incoming::Frames(frames) => self.frames(frames).await,
            Incoming::Connected(peer) => {
                tracing::debug!(node = %self.identity.node, %peer, "connected");
                self.liveness.connected(peer);
            }
            Incoming::Disconnected(peer) => {
                tracing::debug!(node = %self.identity.node, %peer, "disconnected");
                self.liveness.disconnected(peer);
            }
        }
        Ok(())
    }
}
