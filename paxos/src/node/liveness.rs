//! Watches the peers' nodes for all groups at once, and tells the groups and whoever else wants to know.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    string::String,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    sync::broadcast,
    time::{MissedTickBehavior, interval},
};

use super::{
    Clock, Config, Environment,
    event::Event,
    lock,
    shared::{Routes, Shared},
};
use crate::{
    peers::{self, Announcement, Change, Peers},
    types::{Incarnation, NodeId},
    wire::{Frame, Outgoing, WireError},
};

/// How many events a slow listener may be behind before it misses some.
const MAX_WAITING_EVENTS: usize = 256;

/// What happened to the link with a peer; see [`Node::peer_events`](super::Node::peer_events).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerEvent {
    /// The transport can send to the peer.
    Connected(NodeId),
    /// The transport cannot send to the peer any more.
    Disconnected(NodeId),
    /// The peer's node is heard.
    Alive(NodeId),
    /// The peer's node has not been heard for an election timeout, or was started anew: then `Alive` follows.
    Silent(NodeId),
}

/// What a node knows of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerHealth {
    /// The peer.
    pub node: NodeId,
    /// Where it can be reached.
    pub address: String,
    /// Whether the transport has said that it can send to it. The peer may reach this node although this one cannot
    /// reach it, and the other way round.
    pub connected: bool,
    /// Whether it is heard: `None` until there was time to.
    pub alive: Option<bool>,
    /// The life of the peer that was heard last.
    pub incarnation: Option<Incarnation>,
    /// How long ago it was last heard.
    pub heard_before: Option<Duration>,
    /// How long a small message and its answer take, without the time that the peer waited in between; smoothed.
    pub round_trip: Option<Duration>,
    /// What the peer says of itself: what [`Node::announce`](super::Node::announce) was last given there. `None` unless the
    /// peer is heard, and has said something in its present life; nodes of releases before this one never do.
    pub announced: Option<Bytes>,
    /// What the peer's wall clock shows now, since 1970, as far as this node can tell; `None` as for
    /// [`announced`](Self::announced).
    pub wall_clock: Option<Duration>,
    /// Bounds on the peer's wall clock now. Delayed heartbeats skew [`wall_clock`](Self::wall_clock) but only widen these,
    /// so use them wherever safety depends on time. `None` until a round trip has completed.
    pub wall_clock_bounds: Option<RangeInclusive<Duration>>,
}

pub(super) struct Liveness {
    clock: Clock,
    routes: Arc<Routes>,
    /// Groups are told of a change, or of a connection, while this is locked, so that each hears all in their order.
    peers: Mutex<Peers>,
    addresses: Mutex<BTreeMap<NodeId, String>>,
    connected: Mutex<BTreeSet<NodeId>>,
    /// What the service on this node says of itself with every beat.
    pub(super) metadata: Mutex<Bytes>,
    pub(super) events: broadcast::Sender<PeerEvent>,
}

impl Liveness {
    pub(super) fn new(config: &Config, clock: Clock, incarnation: Incarnation, routes: Arc<Routes>) -> Self {
        let (interval, silence) = (config.replica.heartbeat_interval, config.replica.election_timeout);
        Self {
            clock,
            routes,
            peers: Mutex::new(Peers::new(incarnation, interval, silence, clock.now())),
            addresses: Mutex::default(),
            connected: Mutex::default(),
            metadata: Mutex::default(),
            events: broadcast::Sender::new(MAX_WAITING_EVENTS),
        }
    }

    pub(super) fn watch(&self, addresses: BTreeMap<NodeId, String>) {
        lock(&self.peers).watch(addresses.keys().copied(), self.clock.now());
        *lock(&self.addresses) = addresses;
    }

    /// A beat came in.
    pub(super) fn heard(&self, frame: Frame<'_>) -> Result<(), WireError> {
        let (from, beat, announcement) = (frame.prefix().from, frame.beat()?, frame.announcement()?);
        let (mut peers, now) = (lock(&self.peers), self.clock.now());
        let changes = peers.heard(from, beat, now);
        if frame.takes_announcements() {
            peers.announced(from, beat, announcement, now);
        }
        self.notify(changes);
        Ok(())
    }

    pub(super) fn connected(&self, peer: NodeId) {
        let _in_order = lock(&self.peers);
        lock(&self.connected).insert(peer);
        self.routes.notify_all(|| Event::Connected(peer));
        let _ = self.events.send(PeerEvent::Connected(peer));
    }

    pub(super) fn disconnected(&self, peer: NodeId) {
        let mut in_order = lock(&self.peers);
        in_order.disconnected(peer);
        lock(&self.connected).remove(&peer);
        self.routes.notify_all(|| Event::Disconnected(peer));
        let _ = self.events.send(PeerEvent::Disconnected(peer));
    }

    /// Makes a new group known to the transport, and tells it what the others have been told so far.
    pub(super) fn introduce(&self, group: &Arc<Shared>) {
        let peers = lock(&self.peers);
        self.routes.add(group.clone());
        for peer in lock(&self.connected).iter() {
            group.notify(Event::Connected(*peer));
        }
        for change in peers.known() {
            group.notify(Event::Peer(change));
        }
    }

    fn notify(&self, changes: Vec<Change>) {
        for change in changes {
            tracing::debug!(?change, "peer");
            self.routes.notify_all(|| Event::Peer(change));
            // Nobody listens: fine.
            let _ = self.events.send(match change {
                Change::Alive(peer) => PeerEvent::Alive(peer),
                Change::Silent(peer) => PeerEvent::Silent(peer),
            });
        }
    }

    pub(super) fn peers(&self) -> Vec<NodeId> {
        lock(&self.addresses).keys().copied().collect()
    }

    /// The peers that are heard, and that the transport can send to.
    pub(super) fn reachable(&self) -> BTreeSet<NodeId> {
        let reachable = self.health().into_iter().filter(|peer| peer.connected && peer.alive == Some(true));
        reachable.map(|peer| peer.node).collect()
    }

    /// What this node says of itself now.
    fn announcement(&self) -> Announcement {
        // A clock before 1970 is wrong, whatever it shows.
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let clock_millis = clock.as_millis().try_into().unwrap_or(u64::MAX);
        Announcement { clock_millis, facts: lock(&self.metadata).clone() }
    }

    pub(super) fn health(&self) -> Vec<PeerHealth> {
        let now = self.clock.now();
        let (health, mut announcements, mut wall_clocks) = {
            let peers = lock(&self.peers);
            (peers.health(now), peers.announcements(now), peers.wall_clocks(now))
        };
        let (addresses, connected) = (lock(&self.addresses), lock(&self.connected));
        let of_peer = |(node, health): (NodeId, peers::PeerHealth)| {
            let announcement = announcements.remove(&node);
            PeerHealth {
                node,
                address: addresses.get(&node).cloned().unwrap_or_default(),
                connected: connected.contains(&node),
                alive: health.alive,
                incarnation: health.incarnation,
                heard_before: health.heard_before,
                round_trip: health.round_trip,
                wall_clock: announcement
                    .as_ref()
                    .map(|announced| Duration::from_millis(announced.clock_millis)),
                wall_clock_bounds: wall_clocks.remove(&node),
                announced: announcement.map(|announced| announced.facts),
            }
        };
        health.into_iter().map(of_peer).collect()
    }
}

/// Sends this node's beats and notices who falls silent, until it is aborted.
pub(super) async fn keep_watch(environment: Arc<Environment>) {
    let liveness = &environment.liveness;
    let mut tick = interval(environment.config.replica.heartbeat_interval);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let beats: Vec<_> = {
            let mut peers = lock(&liveness.peers);
            let (beats, changes) = peers.tick(environment.clock.now());
            liveness.notify(changes);
            beats.into_iter().map(|(peer, beat)| (peer, beat, peers.takes_announcements(peer))).collect()
        };
        // The clock is read after the beats are dated: who hears them knows how long they have been on their way at the most.
        let announcement = liveness.announcement();
        for (peer, beat, takes_announcements) in beats {
            let frame = if takes_announcements {
                Outgoing::encode_announcing_beat(environment.identity, &beat, announcement.clone())
            } else {
                Outgoing::encode_beat(environment.identity, &beat)
            };
            if let Ok(frame) = frame {
                // A peer that cannot be reached hears nothing, and will say so.
                let _ = environment.transport.send(peer, &frame);
            }
        }
    }
}
