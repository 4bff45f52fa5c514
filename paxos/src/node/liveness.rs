//! Monitors peer liveness once for all groups, and reports changes to the groups and to subscribers.

use std::{
    collections::{BTreeMap, BTreeSet},
    format,
    ops::RangeInclusive,
    string::{String, ToString},
    sync::{Arc, Mutex},
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    sync::broadcast,
    time::{MissedTickBehavior, interval},
};

use super::{
    clock::Clock,
    config::Config,
    event::Event,
    old_peers::OldPeers,
    relaying::SharedRelays,
    schedule::Schedule,
    shared::{Routes, Shared},
    timekeeper::Timekeeper,
};
use crate::{
    alarm::{AlarmKind, Alarms},
    cluster::{
        clock,
        identity::{Contacts, Sighting, Stranger},
        relay::{self, Arrival},
        version::{LibraryVersions, Statement},
    },
    host,
    peers::{self, Announcement, Beat, Change, Peers},
    support::{SmallMap, unwind::lock},
    transport::Transport,
    types::{Identity, Incarnation, Membership, NodeId, StorageId},
    wire::{Frame, Outgoing, Prefix, WireError},
};

/// How far a subscriber may lag before it misses events.
const MAX_WAITING_EVENTS: usize = 256;

/// A change in a peer's connection or liveness; see [`Node::peer_events`](super::Node::peer_events).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerEvent {
    /// The transport can send to the peer.
    Connected(NodeId),
    /// The transport can no longer send to the peer.
    Disconnected(NodeId),
    /// Heartbeats from the peer are arriving.
    Alive(NodeId),
    /// The peer has been silent for an election timeout, or has restarted. After a restart, `Alive` follows.
    Silent(NodeId),
}

/// A node's view of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerHealth {
    /// The peer's id.
    pub node: NodeId,
    /// The peer's address.
    pub address: String,
    /// Whether the transport can send to the peer. Connectivity may be asymmetric, so this says nothing about
    /// the other direction.
    pub connected: bool,
    /// Whether the peer's heartbeats are arriving. `None` while it is too early to know.
    pub alive: Option<bool>,
    /// The node that relays the groups' messages to the peer, because the direct link is broken. All other
    /// fields describe the direct link, so the peer may not count as [`alive`](Self::alive).
    pub relay: Option<NodeId>,
    /// Whether the peer's latest heartbeat came from a [witness](super::NodeBuilder::witness).
    pub is_witness: bool,
    /// The incarnation in the peer's latest heartbeat.
    pub incarnation: Option<Incarnation>,
    /// The time since the peer's latest heartbeat arrived.
    pub heard_before: Option<Duration>,
    /// The smoothed round-trip time of a small message, excluding the time that the peer waited before
    /// replying.
    pub round_trip: Option<Duration>,
    /// The metadata that the peer last passed to [`Node::announce`](super::Node::announce). `None` unless the
    /// peer is alive and has sent an announcement in its current incarnation.
    pub announced: Option<Bytes>,
    /// An estimate of the peer's current wall clock, as the time since the Unix epoch. `None` in the same
    /// cases as [`announced`](Self::announced).
    pub wall_clock: Option<Duration>,
    /// Bounds on the peer's current wall clock. Delayed heartbeats skew [`wall_clock`](Self::wall_clock) but
    /// only widen these bounds, so use the bounds wherever safety depends on time. `None` until a round trip
    /// has completed.
    pub wall_clock_bounds: Option<RangeInclusive<Duration>>,
}

pub(crate) struct Liveness {
    clock: Clock,
    pub(super) time: Timekeeper,
    routes: Arc<Routes>,
    /// Held while notifying groups of liveness and connection changes, so that every group sees them in
    /// order.
    peers: Mutex<Peers>,
    contacts: Mutex<Contacts>,
    pub(super) old_peers: OldPeers,
    pub(super) statement: Statement,
    /// What each peer has last stated. Unlike its announcement, this outlasts the peer's process.
    stated: Mutex<SmallMap<NodeId, Statement>>,
    relays: Arc<SharedRelays>,
    alarms: Arc<Alarms>,
    addresses: Mutex<BTreeMap<NodeId, String>>,
    connected: Mutex<BTreeSet<NodeId>>,
    witnesses: Mutex<BTreeSet<NodeId>>,
    /// The service's metadata, sent with every beat (node-level heartbeat).
    pub(super) metadata: Mutex<Bytes>,
    pub(super) events: broadcast::Sender<PeerEvent>,
    pub(super) maintenance: Schedule,
    /// Sends the next gossip early.
    pub(super) has_news: tokio::sync::Notify,
    /// The peers that have reported a stalled disk, each with the time until which that counts.
    pub(super) stalled: Mutex<SmallMap<NodeId, tokio::time::Instant>>,
    /// With placement, the membership of the home group, which lists all nodes.
    pub(crate) cluster: std::sync::OnceLock<tokio::sync::watch::Receiver<Membership>>,
    /// With placement, this node's replica of the home group.
    pub(super) home: std::sync::OnceLock<std::sync::Weak<Shared>>,
}

impl Liveness {
    pub(super) fn new(
        config: &Config,
        clock: Clock,
        time: Timekeeper,
        incarnation: Incarnation,
        routes: Arc<Routes>,
        relays: Arc<SharedRelays>,
        alarms: Arc<Alarms>,
    ) -> Self {
        let interval = config.replica.heartbeat_interval;
        let silence = config.replica.election_timeout;
        Self {
            clock,
            peers: Mutex::new(Peers::new(incarnation, interval, silence, time.monotonic())),
            time,
            routes,
            contacts: Mutex::new(Contacts::new(&config.replica, incarnation)),
            old_peers: OldPeers::default(),
            statement: Statement::own(config.holds_rollback),
            stated: Mutex::default(),
            relays,
            alarms,
            addresses: Mutex::default(),
            connected: Mutex::default(),
            witnesses: Mutex::default(),
            metadata: Mutex::default(),
            events: broadcast::Sender::new(MAX_WAITING_EVENTS),
            maintenance: Schedule::default(),
            has_news: tokio::sync::Notify::new(),
            stalled: Mutex::default(),
            cluster: std::sync::OnceLock::new(),
            home: std::sync::OnceLock::new(),
        }
    }

    pub(super) fn watch(&self, addresses: BTreeMap<NodeId, String>) {
        lock(&self.peers).watch(addresses.keys().copied(), self.time.monotonic());
        lock(&self.witnesses).retain(|node| addresses.contains_key(node));
        lock(&self.stated).retain(|node, _| addresses.contains_key(node));
        *lock(&self.addresses) = addresses;
    }

    /// The versions of a group's `members`, as the node `own` knows them. With placement all nodes count, because any of
    /// them may receive a replica.
    pub(crate) fn library_versions(&self, own: NodeId, members: &Membership) -> LibraryVersions {
        let mut nodes: Vec<NodeId> = members.members.iter().map(|member| member.node).collect();
        if let Some(cluster) = self.cluster.get().filter(|_| !nodes.is_empty()) {
            nodes.extend(cluster.borrow().members.iter().map(|member| member.node));
        }
        let stated = lock(&self.stated);
        let of = |node| if node == own { Some(self.statement) } else { stated.get(&node).copied() };
        LibraryVersions { members: nodes.into_iter().map(|node| (node, of(node))).collect() }
    }

    /// Whether to accept frames from this disk that no group screens.
    pub(super) fn is_peer(&self, sender: (NodeId, StorageId)) -> bool {
        lock(&self.contacts).is_peer(sender, self.clock.now(), || self.is_listed(sender))
    }

    fn is_listed(&self, (node, storage): (NodeId, StorageId)) -> bool {
        self.routes.all().iter().any(|group| group.membership.borrow().lists(node, storage))
    }

    pub(super) fn sighted(&self, group: &Shared, sighting: Sighting) {
        let is_new = lock(&self.contacts).sighted(group.id, sighting, self.clock.now()).is_some();
        if is_new {
            self.update_alarms();
        }
    }

    fn update_alarms(&self) {
        let strangers = self.strangers().into_iter().map(|stranger| (stranger.node, stranger.to_string()));
        self.alarms.set_for_peers(AlarmKind::Stranger, strangers);
        self.alarms.set_for_peers(AlarmKind::PeerTooOld, self.old_peers.tick(self.clock.now()));
        let links = self.relays.routes().into_iter().map(|(peer, relay)| {
            let address = lock(&self.addresses).get(&peer).cloned().unwrap_or_default();
            let advice = format!("check the network between this node and {address}");
            (peer, format!("its link to node {peer} is broken, so node {relay} relays for them: {advice}"))
        });
        self.alarms.set_for_peers(AlarmKind::LinkBroken, links);
    }

    pub(super) fn strangers(&self) -> Vec<Stranger> {
        lock(&self.contacts).strangers(self.clock.now())
    }

    /// Handles an incoming beat. Returns a beat to send back, if one is due.
    pub(super) fn heard(&self, frame: Frame<'_>) -> Result<Option<Beat>, WireError> {
        let Prefix { from, storage, group: statement, .. } = frame.prefix();
        let beat = frame.beat()?;
        let announcement = frame.announcement()?;
        let mut peers = lock(&self.peers);
        let now = self.clock.now();
        if self.old_peers.heard((from, storage), beat, announcement.is_some(), now) {
            return Ok(None);
        }
        let heard =
            lock(&self.contacts).heard((from, storage), beat, now, || self.is_listed((from, storage)));
        if heard.is_newly_reached {
            self.routes.notify_all(|| Event::Host(host::Event::Reached(from, storage)));
        }
        if !heard.is_peer {
            return Ok(heard.echo);
        }
        if storage.is_witness() {
            lock(&self.witnesses).insert(from);
        } else {
            lock(&self.witnesses).remove(&from);
        }
        let now = self.time.monotonic();
        let changes = peers.heard(from, beat, now);
        if peers.is_latest(from, beat) {
            lock(&self.stated).insert(from, Statement::decode(statement));
        }
        peers.announced(from, beat, announcement, now);
        self.notify(changes);
        Ok(heard.echo)
    }

    pub(super) fn heard_time(&self, frame: Frame<'_>) -> Result<(), WireError> {
        let Prefix { from, storage, .. } = frame.prefix();
        let (report, beat) = frame.time()?;
        let report = clock::Received::new(report, beat, &lock(&self.peers), self.time.monotonic());
        if let Some(report) = report.filter(|_| self.is_peer((from, storage))) {
            self.time.receive(from, report);
        }
        Ok(())
    }

    pub(super) fn synchronize_time(&self) {
        self.time.synchronize(&lock(&self.peers), &self.routes);
    }

    /// Handles a frame that is on its way through a relay.
    pub(super) fn relayed(&self, frame: Frame<'_>) -> Result<Arrival, WireError> {
        self.relays.receive(frame, self.clock.now())
    }

    /// Updates the relays and notifies the groups. Returns the probes to send.
    fn update_relays(&self, node: NodeId, peers: &Peers) -> Vec<(NodeId, Outgoing)> {
        let (probes, changes) = self.relays.tick(peers.links(), self.clock.now());
        for change in changes {
            match change {
                relay::Change::Relayed { peer, relay } => {
                    tracing::info!(%node, %peer, %relay, "the link to a peer is broken; using a relay");
                    self.routes.notify_all(|| Event::Host(host::Event::Connected(peer)));
                }
                relay::Change::Direct(peer) => {
                    tracing::info!(%node, %peer, "no longer using a relay to a peer");
                    if !lock(&self.connected).contains(&peer) {
                        self.routes.notify_all(|| Event::Host(host::Event::Disconnected(peer)));
                    }
                }
            }
        }
        probes
    }

    pub(super) fn connected(&self, peer: NodeId) {
        let _in_order = lock(&self.peers);
        lock(&self.connected).insert(peer);
        self.routes.notify_all(|| Event::Host(host::Event::Connected(peer)));
        let _ = self.events.send(PeerEvent::Connected(peer));
    }

    pub(super) fn disconnected(&self, peer: NodeId) {
        let mut in_order = lock(&self.peers);
        in_order.disconnected(peer);
        lock(&self.connected).remove(&peer);
        if !self.relays.routes().contains_key(&peer) {
            self.routes.notify_all(|| Event::Host(host::Event::Disconnected(peer)));
        }
        let _ = self.events.send(PeerEvent::Disconnected(peer));
    }

    /// Adds a new group to the routes, and sends it the current connection and liveness state.
    pub(super) fn introduce(&self, group: &Arc<Shared>) {
        let peers = lock(&self.peers);
        self.routes.add(group.clone());
        for peer in lock(&self.connected).iter() {
            group.notify(Event::Host(host::Event::Connected(*peer)));
        }
        for (peer, storage) in lock(&self.contacts).reached() {
            group.notify(Event::Host(host::Event::Reached(peer, storage)));
        }
        for change in peers.known() {
            group.notify(Event::Host(host::Event::Peer(change)));
        }
        for peer in self.relays.routes().into_keys() {
            group.notify(Event::Host(host::Event::Connected(peer)));
        }
    }

    fn notify(&self, changes: Vec<Change>) {
        for change in changes {
            tracing::debug!(?change, "peer");
            self.routes.notify_all(|| Event::Host(host::Event::Peer(change)));
            // It is fine to have no subscribers.
            let _ = self.events.send(match change {
                Change::Alive(peer) => PeerEvent::Alive(peer),
                Change::Silent(peer) => PeerEvent::Silent(peer),
            });
        }
    }

    pub(super) fn peers(&self) -> Vec<NodeId> {
        lock(&self.addresses).keys().copied().collect()
    }

    pub(crate) fn is_disk_stalled(&self, peer: NodeId) -> bool {
        lock(&self.stalled).get(&peer).is_some_and(|until| tokio::time::Instant::now() < *until)
    }

    pub(crate) fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.maintenance.remaining().contains_key(&node)
    }

    /// The peers that run a service, as far as is known.
    pub(super) fn peers_with_data(&self) -> Vec<NodeId> {
        let mut peers = self.peers();
        let witnesses = lock(&self.witnesses);
        peers.retain(|peer| !witnesses.contains(peer));
        peers
    }

    /// The peers that are both alive and connected.
    pub(super) fn reachable(&self) -> BTreeSet<NodeId> {
        let reachable = self.health().into_iter().filter(|peer| peer.connected && peer.alive == Some(true));
        reachable.map(|peer| peer.node).collect()
    }

    /// This node's current wall clock and metadata.
    fn announcement(&self) -> Announcement {
        let clock_millis = self.wall_clock().as_millis().try_into().unwrap_or(u64::MAX);
        Announcement { clock_millis, facts: self.metadata() }
    }

    /// The beats to send while this node's runtime is stalled. No peer is declared silent here, since
    /// incoming beats are not being read.
    pub(super) fn extra_beats(&self, identity: Identity) -> Vec<(NodeId, Outgoing)> {
        let peers = lock(&self.peers);
        // Otherwise the stall would look like a jump of the monotonic clock.
        self.time.synchronize(&peers, &self.routes);
        self.encode(identity, &peers, peers.beats(self.time.monotonic()))
    }

    fn encode(
        &self,
        identity: Identity,
        peers: &Peers,
        beats: Vec<(NodeId, Beat)>,
    ) -> Vec<(NodeId, Outgoing)> {
        // Read the wall clock after timestamping the beats, so that receivers can bound the age of the
        // reading.
        let announcement = self.announcement();
        let encode = |(peer, beat)| {
            let announcement = Some(announcement.clone());
            let frame = Outgoing::encode_stating_beat(identity, self.statement.encode(), beat, announcement);
            Some((peer, frame.ok()?))
        };
        let report = self.time.read(clock::Clock::report);
        let times = beats.iter().filter(|(peer, _)| peers.is_current(*peer));
        let times = times
            .filter_map(|(peer, beat)| Some((*peer, Outgoing::encode_time(identity, report, *beat).ok()?)));
        beats.iter().copied().filter_map(encode).chain(times).collect()
    }

    /// What this node announces.
    pub(crate) fn metadata(&self) -> Bytes {
        lock(&self.metadata).clone()
    }

    pub(crate) fn wall_clock(&self) -> Duration {
        self.time.wall_clock()
    }

    /// Like [`health`](Self::health), without what a peer has announced before its connection broke. It may have been upgraded.
    pub(crate) fn health_since_connected(&self) -> Vec<PeerHealth> {
        let mut health = self.health();
        let peers = lock(&self.peers);
        health.iter_mut().filter(|it| !peers.is_current(it.node)).for_each(|it| it.announced = None);
        health
    }

    pub(crate) fn health(&self) -> Vec<PeerHealth> {
        let now = self.time.monotonic();
        let (health, mut announcements, mut wall_clocks) = {
            let peers = lock(&self.peers);
            (peers.health(now), peers.announcements(now), peers.wall_clocks(now))
        };
        let relays = self.relays.routes();
        let addresses = lock(&self.addresses);
        let connected = lock(&self.connected);
        let of_peer = |(node, health): (NodeId, peers::PeerHealth)| {
            let announcement = announcements.remove(&node);
            PeerHealth {
                node,
                address: addresses.get(&node).cloned().unwrap_or_default(),
                connected: connected.contains(&node),
                alive: health.alive,
                relay: relays.get(&node).copied(),
                is_witness: lock(&self.witnesses).contains(&node),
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

/// Sends this node's beats, detects silent peers and finds relays to them. Runs until aborted.
pub(super) async fn monitor(
    liveness: Arc<Liveness>,
    transport: Arc<dyn Transport>,
    identity: Identity,
    period: Duration,
) {
    let mut tick = interval(period);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let frames = {
            let mut peers = lock(&liveness.peers);
            // First, so that the answers to these beats can end an interruption.
            liveness.time.synchronize(&peers, &liveness.routes);
            let (beats, changes) = peers.tick(liveness.time.monotonic());
            liveness.notify(changes);
            let mut frames = liveness.encode(identity, &peers, beats);
            frames.extend(liveness.update_relays(identity.node, &peers));
            frames
        };
        for (peer, frame) in frames {
            // An unreachable peer misses the beat and notices the silence itself.
            let _ = transport.send(peer, &frame);
        }
        liveness.update_alarms();
    }
}
