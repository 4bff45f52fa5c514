//! The failure detector: each node sends each peer one small heartbeat per interval, however many groups they
//! share.
//!
//! Pure, like the [`core`](crate::core). A driver owns one [`Peers`] per node. It calls [`Peers::tick`] at
//! [`Peers::deadline`], sends the returned heartbeats, passes in those that arrive, and forwards every
//! [`Change`] to all of its replicas ([`Input::PeerAlive`], [`Input::PeerSilent`]). A replica that starts
//! later is initialized from [`Peers::known`].
//!
//! A heartbeat can carry an [`Announcement`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use alloc::{collections::BTreeMap, vec::Vec};
use core::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;

use crate::{
    core::Input,
    support::SmallMap,
    types::{Incarnation, NodeId, Time},
};

/// A heartbeat from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Beat {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The send time in microseconds on the sender's clock. Strictly increasing within an incarnation.
    pub sent_micros: u64,
    /// The last heartbeat that the sender received from the receiver.
    pub echo: Option<Echo>,
}

/// Identifies the last heartbeat received in the opposite direction, to measure the round-trip time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Echo {
    /// [`Beat::incarnation`] of the echoed heartbeat.
    pub incarnation: Incarnation,
    /// [`Beat::sent_micros`] of the echoed heartbeat.
    pub sent_micros: u64,
    /// Microseconds between receiving that heartbeat and sending this echo.
    pub held_micros: u64,
}

/// Metadata that a node attaches to its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Announcement {
    /// The sender's wall clock at the send time, in milliseconds since the Unix epoch.
    pub clock_millis: u64,
    /// Application-defined metadata, at most [`MAX_METADATA_BYTES`](Self::MAX_METADATA_BYTES) long.
    pub facts: Bytes,
}

impl Announcement {
    /// The size limit of the application-defined metadata.
    pub const MAX_METADATA_BYTES: usize = 1024;
}

/// A change in a peer's liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Heartbeats from the peer are arriving.
    Alive(NodeId),
    /// The peer has timed out or restarted. After a restart, `Alive` follows immediately.
    Silent(NodeId),
}

/// The failure detector's view of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerHealth {
    /// Whether the peer is alive. `None` until its first heartbeat or timeout.
    pub alive: Option<bool>,
    /// The peer's incarnation. `None` until its first heartbeat.
    pub incarnation: Option<Incarnation>,
    /// The time since its last heartbeat.
    pub heard_before: Option<Duration>,
    /// The round-trip time, excluding the time that the peer held the echo. A moving average over about eight
    /// samples.
    pub round_trip: Option<Duration>,
}

/// The directions in which the direct link to a peer works.
#[cfg(feature = "runtime")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    TwoWay,
    /// The peer's heartbeats arrive, but show that it does not receive this node's.
    Inbound,
    Silent,
}

impl From<Change> for Input {
    fn from(change: Change) -> Self {
        match change {
            Change::Alive(peer) => Self::PeerAlive(peer),
            Change::Silent(peer) => Self::PeerSilent(peer),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Peer {
    alive: Option<bool>,
    /// The last heartbeat and its arrival time.
    last: Option<(Beat, Time)>,
    /// The start of the timeout: the last heartbeat, or when monitoring began. Moved forward when this node
    /// stalls.
    quiet_since: Time,
    round_trip: Option<Duration>,
    /// Whether a heartbeat has arrived since the peer last fell silent or its connection broke.
    is_current: bool,
    /// The latest metadata and clock estimate of the peer's current incarnation.
    announced: Option<(Bytes, WallClock)>,
}

/// Bounds on the offset of a peer's wall clock from this node's monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug)]
struct WallClock {
    /// When the bounds were computed.
    at: Time,
    earliest: i128,
    /// `None` until a round trip has completed.
    latest: Option<i128>,
}

/// Clocks drift by at most 1 / `DRIFT`. That is 500 ppm. A clock that is slewed faster looks like one that was stepped.
const DRIFT: u32 = 2_000;

impl WallClock {
    /// The bounds from a heartbeat that was sent at `clock_millis`, arrived `now`, and was in transit for at
    /// most `longest`.
    fn new(clock_millis: u64, now: Time, longest: Option<Duration>) -> Self {
        let earliest = i128::from(clock_millis) * 1_000 - i128::from(micros(now));
        // `clock_millis` was rounded down by up to a millisecond.
        let latest = longest.map(|longest| earliest + 1_000 + i128::from(whole_micros(longest)));
        Self { at: now, earliest, latest }
    }

    /// Intersects these bounds with newer ones, so that the fastest message determines the result. The older
    /// bounds are first widened by the possible drift. If the two are disjoint, the peer's clock was stepped
    /// and only the newer ones count.
    fn and_then(self, newer: Self) -> Self {
        let drift = i128::from(whole_micros(newer.at.since(self.at) / DRIFT));
        let earliest = newer.earliest.max(self.earliest - drift);
        let latest = newer.latest.into_iter().chain(self.latest.map(|latest| latest + drift)).min();
        if latest.is_some_and(|latest| latest < earliest) {
            newer
        } else {
            Self { earliest, latest, ..newer }
        }
    }

    /// Bounds on the peer's wall clock at `now`, since the Unix epoch.
    fn bounds(self, now: Time) -> Option<RangeInclusive<Duration>> {
        // The extra microsecond covers rounding.
        let drift = i128::from(whole_micros(now.since(self.at) / DRIFT)) + 1;
        let at = |offset: i128| {
            let micros = (offset + i128::from(micros(now))).max(0);
            Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
        };
        Some(at(self.earliest - drift)..=at(self.latest? + drift))
    }

    fn millis(self, now: Time) -> u64 {
        let middle = self.latest.map_or(self.earliest, |latest| i128::midpoint(self.earliest, latest));
        u64::try_from((middle + i128::from(micros(now))) / 1_000).unwrap_or_default()
    }
}

impl Peer {
    /// The peer may come back running another release, so its announcements are forgotten.
    fn fell_silent(&mut self) {
        self.alive = Some(false);
        self.is_current = false;
        self.announced = None;
    }
}

/// A node's failure detector.
#[derive(Clone, Debug)]
pub struct Peers {
    incarnation: Incarnation,
    interval: Duration,
    max_silence: Duration,
    ticked_at: Time,
    watched: SmallMap<NodeId, Peer>,
}

impl Peers {
    /// Creates a detector without peers. It sends each peer a heartbeat every `interval`, and reports a peer
    /// as silent after `max_silence` without one.
    pub const fn new(incarnation: Incarnation, interval: Duration, max_silence: Duration, now: Time) -> Self {
        Self { incarnation, interval, max_silence, ticked_at: now, watched: SmallMap::new() }
    }

    /// Replaces the set of monitored nodes.
    pub fn watch(&mut self, nodes: impl IntoIterator<Item = NodeId>, now: Time) {
        let mut before = core::mem::take(&mut self.watched);
        for node in nodes {
            let peer = before.remove(&node).unwrap_or(Peer { quiet_since: now, ..Peer::default() });
            self.watched.insert(node, peer);
        }
    }

    /// Handles an incoming heartbeat. Ignores duplicates, reordered ones, and those from unmonitored nodes.
    pub fn heard(&mut self, from: NodeId, beat: Beat, now: Time) -> Vec<Change> {
        let mut changes = Vec::new();
        let Some(peer) = self.watched.get_mut(&from) else {
            return changes;
        };
        if let Some((last, _)) = &peer.last {
            if (beat.incarnation, beat.sent_micros) <= (last.incarnation, last.sent_micros) {
                return changes;
            }
            if beat.incarnation != last.incarnation && peer.alive == Some(true) {
                peer.fell_silent();
                changes.push(Change::Silent(from));
            }
        }
        peer.last = Some((beat, now));
        peer.quiet_since = now;
        if let Some(sample) = round_trip(beat, self.incarnation, now) {
            peer.round_trip = Some(peer.round_trip.map_or(sample, |before| (before * 7 + sample) / 8));
        }
        if peer.alive != Some(true) {
            peer.alive = Some(true);
            changes.push(Change::Alive(from));
        }
        changes
    }

    /// Stores the announcement that came with `beat`, if any. Call this right after [`heard`](Self::heard).
    pub fn announced(&mut self, from: NodeId, beat: Beat, announcement: Option<Announcement>, now: Time) {
        if self.is_latest(from, beat)
            && let Some(peer) = self.watched.get_mut(&from)
        {
            peer.is_current = true;
            if let Some(Announcement { clock_millis, facts: metadata }) = announcement {
                let clock = WallClock::new(clock_millis, now, round_trip(beat, self.incarnation, now));
                let before = peer.announced.take().map(|(_, before)| before);
                peer.announced = Some((metadata, before.map_or(clock, |before| before.and_then(clock))));
            }
        }
    }

    /// Whether `beat` is the latest one of a monitored peer, unlike one that was reordered.
    pub(crate) fn is_latest(&self, from: NodeId, beat: Beat) -> bool {
        self.watched.get(&from).and_then(|peer| peer.last).is_some_and(|(last, _)| last == beat)
    }

    /// Notes that the connection to a peer broke. It may reconnect running another release.
    pub fn disconnected(&mut self, peer: NodeId) {
        if let Some(peer) = self.watched.get_mut(&peer) {
            peer.is_current = false;
        }
    }

    /// Whether a heartbeat has arrived since `peer` last fell silent or was [disconnected](Self::disconnected).
    pub fn is_current(&self, peer: NodeId) -> bool {
        self.watched.get(&peer).is_some_and(|peer| peer.is_current)
    }

    /// The latest announcement from the current incarnation of each live peer, with its clock extrapolated to
    /// `now`.
    pub fn announcements(&self, now: Time) -> BTreeMap<NodeId, Announcement> {
        let announced = |(node, peer): (&NodeId, &Peer)| {
            let (metadata, clock) = peer.announced.as_ref()?;
            Some((*node, Announcement { clock_millis: clock.millis(now), facts: metadata.clone() }))
        };
        self.watched.iter().filter_map(announced).collect()
    }

    /// The round-trip time that `beat` completes, which bounds its own age.
    #[cfg(feature = "runtime")]
    pub(crate) fn round_trip(&self, beat: Beat, now: Time) -> Option<Duration> {
        round_trip(beat, self.incarnation, now)
    }

    /// Whether the last heartbeat of `peer` echoes one that was sent at `since` or later.
    #[cfg(feature = "runtime")]
    pub(crate) fn has_answered(&self, peer: NodeId, since: Time) -> bool {
        let echo = self.watched.get(&peer).and_then(|peer| peer.last?.0.echo);
        echo.is_some_and(|echo| echo.incarnation == self.incarnation && echo.sent_micros >= micros(since))
    }

    /// Bounds on each peer's wall clock at `now`, since the Unix epoch, for the peers with which a round trip
    /// has completed. Unlike the estimate in [`announcements`](Self::announcements), the bounds hold no
    /// matter how long the heartbeats were delayed.
    pub fn wall_clocks(&self, now: Time) -> BTreeMap<NodeId, RangeInclusive<Duration>> {
        let bounds = |(node, peer): (&NodeId, &Peer)| Some((*node, peer.announced.as_ref()?.1.bounds(now)?));
        self.watched.iter().filter_map(bounds).collect()
    }

    /// Returns the heartbeats to send and the peers that have timed out. Does nothing before
    /// [`deadline`](Self::deadline).
    pub fn tick(&mut self, now: Time) -> (Vec<(NodeId, Beat)>, Vec<Change>) {
        if now < self.deadline() {
            return (Vec::new(), Vec::new());
        }
        // Do not count a stall of this node against its peers: their heartbeats may still be queued.
        let stalled = now.since(self.ticked_at).saturating_sub(self.interval * 2);
        self.ticked_at = now;
        let mut changes = Vec::new();
        for (node, peer) in &mut self.watched {
            peer.quiet_since = peer.quiet_since.plus(stalled);
            if peer.alive != Some(false) && now.since(peer.quiet_since) >= self.max_silence {
                peer.fell_silent();
                changes.push(Change::Silent(*node));
            }
        }
        (self.beats(now), changes)
    }

    /// A heartbeat for each peer.
    pub(crate) fn beats(&self, now: Time) -> Vec<(NodeId, Beat)> {
        let beat = |(node, peer): (&NodeId, &Peer)| {
            let echo = peer.last.map(|(beat, came)| Echo {
                incarnation: beat.incarnation,
                sent_micros: beat.sent_micros,
                held_micros: whole_micros(now.since(came)),
            });
            (*node, Beat { incarnation: self.incarnation, sent_micros: micros(now), echo })
        };
        self.watched.iter().map(beat).collect()
    }

    /// When [`tick`](Self::tick) is due.
    pub fn deadline(&self) -> Time {
        self.ticked_at.plus(self.interval)
    }

    /// The current liveness of all peers for which it is known, to initialize a new replica.
    pub fn known(&self) -> impl Iterator<Item = Change> {
        self.watched.iter().filter_map(|(node, peer)| {
            let change = if peer.alive? { Change::Alive } else { Change::Silent };
            Some(change(*node))
        })
    }

    /// The link to each peer whose liveness is known.
    #[cfg(feature = "runtime")]
    pub(crate) fn links(&self) -> SmallMap<NodeId, Link> {
        // Unlike the age of an echo, its hold time does not depend on the link's delay.
        let is_recent = |echo: Echo| {
            echo.incarnation == self.incarnation && echo.held_micros < whole_micros(self.max_silence)
        };
        let link = |peer: &Peer| {
            Some(match (peer.alive?, peer.last.and_then(|(beat, _)| beat.echo)) {
                (true, Some(echo)) if is_recent(echo) => Link::TwoWay,
                (true, _) => Link::Inbound,
                (false, _) => Link::Silent,
            })
        };
        self.watched.iter().filter_map(|(node, peer)| Some((*node, link(peer)?))).collect()
    }

    /// The health of each monitored peer.
    pub fn health(&self, now: Time) -> BTreeMap<NodeId, PeerHealth> {
        let health = |peer: &Peer| PeerHealth {
            alive: peer.alive,
            incarnation: peer.last.map(|(beat, _)| beat.incarnation),
            heard_before: peer.last.map(|(_, came)| now.since(came)),
            round_trip: peer.round_trip,
        };
        self.watched.iter().map(|(node, peer)| (*node, health(peer))).collect()
    }
}

/// The round-trip time measured by the echo in `back`, if it echoes a heartbeat of this incarnation.
fn round_trip(back: Beat, incarnation: Incarnation, now: Time) -> Option<Duration> {
    let echo = back.echo.filter(|echo| echo.incarnation == incarnation)?;
    let away = micros(now).checked_sub(echo.sent_micros)?;
    // While NTP slews one of the clocks, by up to a twelfth, the hold time can exceed a short round trip.
    let is_possible = echo.held_micros - echo.held_micros / 8 <= away;
    is_possible.then(|| Duration::from_micros(away.saturating_sub(echo.held_micros)))
}

pub(crate) fn micros(time: Time) -> u64 {
    whole_micros(time.since_origin())
}

fn whole_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    const fn at(millis: u64) -> Time {
        Time::at(Duration::from_millis(millis))
    }

    const fn beat(incarnation: u64, sent_millis: u64) -> Beat {
        Beat { incarnation: Incarnation(incarnation), sent_micros: sent_millis * 1_000, echo: None }
    }

    fn watching() -> Peers {
        let interval = Duration::from_millis(100);
        let mut peers = Peers::new(Incarnation(7), interval, interval * 5, at(0));
        peers.watch([PEER], at(0));
        peers
    }

    /// An immediate reply from the peer's first incarnation to a heartbeat that was sent at `left`.
    fn answer(left: u64, sent_millis: u64) -> Beat {
        let echo = Echo { incarnation: Incarnation(7), sent_micros: left * 1_000, held_micros: 0 };
        Beat { echo: Some(echo), ..beat(1, sent_millis) }
    }

    fn hear_announce(peers: &mut Peers, beat: Beat, clock_millis: u64, metadata: &'static str, now: Time) {
        peers.heard(PEER, beat, now);
        peers.announced(PEER, beat, Some(Announcement { clock_millis, facts: metadata.into() }), now);
    }

    fn changes_until(peers: &mut Peers, from: u64, to: u64) -> Vec<Change> {
        let ticks = (from..=to).step_by(100);
        ticks.flat_map(|millis| peers.tick(at(millis)).1).collect()
    }

    #[test]
    fn a_peer_is_alive_from_its_first_heartbeat_until_it_times_out() {
        let mut peers = watching();
        assert_eq!(peers.heard(PEER, beat(1, 50), at(100)), [Change::Alive(PEER)]);
        assert_eq!(peers.heard(PEER, beat(1, 150), at(200)), []);
        assert_eq!(changes_until(&mut peers, 300, 600), []);
        assert_eq!(changes_until(&mut peers, 700, 1_500), [Change::Silent(PEER)]);
        assert_eq!(peers.heard(PEER, beat(1, 250), at(1_600)), [Change::Alive(PEER)]);
    }

    #[test]
    fn a_peer_that_never_sent_a_heartbeat_times_out() {
        assert_eq!(changes_until(&mut watching(), 100, 1_000), [Change::Silent(PEER)]);
    }

    #[test]
    fn reordered_and_duplicate_heartbeats_are_ignored() {
        let mut peers = watching();
        peers.heard(PEER, beat(2, 50), at(100));
        let silent = changes_until(&mut peers, 200, 1_000);
        assert_eq!(silent, [Change::Silent(PEER)]);
        assert_eq!(peers.heard(PEER, beat(2, 50), at(1_000)), []);
        assert_eq!(peers.heard(PEER, beat(1, 900), at(1_000)), [], "from an earlier incarnation");
        assert_eq!(peers.health(at(1_000))[&PEER].alive, Some(false));
    }

    #[test]
    fn a_restarted_peer_is_reported_silent_and_then_alive() {
        let mut peers = watching();
        peers.heard(PEER, beat(1, 50), at(100));
        let expected = [Change::Silent(PEER), Change::Alive(PEER)];
        assert_eq!(peers.heard(PEER, beat(2, 10), at(200)), expected);
    }

    #[test]
    fn a_local_stall_does_not_time_out_peers() {
        let mut peers = watching();
        peers.heard(PEER, beat(1, 50), at(100));
        peers.tick(at(100));
        assert_eq!(peers.tick(at(9_000)).1, []);
        assert_eq!(changes_until(&mut peers, 9_100, 9_600), [Change::Silent(PEER)]);
    }

    #[test]
    fn an_announcement_is_valid_for_one_incarnation() {
        let metadata = |peers: &Peers| {
            let mut announced = peers.announcements(at(1_000));
            announced.remove(&PEER).map(|announcement| announcement.facts)
        };
        let mut peers = watching();
        let first = beat(1, 50);
        peers.heard(PEER, first, at(100));
        peers.announced(PEER, first, None, at(100));
        assert!(peers.is_current(PEER) && metadata(&peers).is_none());
        hear_announce(&mut peers, beat(1, 150), 5_000, "a", at(200));
        hear_announce(&mut peers, first, 5_000, "late", at(210));
        assert_eq!(metadata(&peers).unwrap(), "a");
        assert_eq!(peers.announcements(at(700))[&PEER].clock_millis, 5_500, "its clock is extrapolated");
        peers.disconnected(PEER);
        assert!(!peers.is_current(PEER));
        assert_eq!(metadata(&peers).unwrap(), "a", "a disconnect is not a restart");

        peers.heard(PEER, beat(2, 10), at(300));
        assert!(metadata(&peers).is_none() && !peers.is_current(PEER), "it restarted");
        hear_announce(&mut peers, beat(2, 20), 5_000, "b", at(400));
        assert_eq!(metadata(&peers).unwrap(), "b");
        changes_until(&mut peers, 500, 1_500);
        assert!(metadata(&peers).is_none() && !peers.is_current(PEER), "it timed out");
    }

    #[test]
    fn a_delayed_heartbeat_does_not_skew_the_clock_estimate() {
        let mut peers = watching();
        // One round trip: sent at `left`, with the delays `there` and `back`, to a peer whose clock is
        // `ahead`.
        let mut hear = |left: u64, there: u64, back: u64, ahead: u64| {
            let answered = left + there;
            let now = left + there + back;
            hear_announce(&mut peers, answer(left, answered), ahead + answered, "", at(now));
            peers.announcements(at(10_000))[&PEER].clock_millis - 10_000
        };
        let ahead = 1_000_000_000;
        assert_eq!(hear(100, 300, 300, ahead), ahead);
        assert_eq!(hear(800, 1, 1, ahead), ahead);
        assert_eq!(hear(900, 1, 300, ahead), ahead, "the last sample alone is 150 ms behind");
        assert_eq!(hear(1_300, 300, 1, ahead), ahead, "the last sample alone is 150 ms ahead");
        assert_eq!(hear(1_700, 1, 1, ahead + 5_000), ahead + 5_000, "the clock was stepped forward");
        assert_eq!(hear(1_800, 1, 1, 7), 7, "the clock was stepped back");
    }

    #[test]
    fn a_drifting_clock_is_tracked_over_a_slow_link() {
        let mut peers = watching();
        // Three hours of heartbeats with 100 ms of delay each way, from a clock that gains 50 us per second.
        let shows = |now: u64| 1_000_000_000 + now + now / 20_000;
        for answered in (200..10_800_000).step_by(100) {
            let now = at(answered + 100);
            hear_announce(&mut peers, answer(answered - 100, answered), shows(answered), "", now);
            let estimate = peers.announcements(now)[&PEER].clock_millis;
            assert!(estimate.abs_diff(shows(answered + 100)) <= 2, "{estimate} at {answered}");
        }
    }

    #[test]
    fn the_round_trip_time_excludes_the_peers_hold_time() {
        let mut one = watching();
        let mut other = watching();
        other.watch([NodeId(1)], at(0));
        let (sent, _) = one.tick(at(100));
        other.heard(NodeId(1), sent[0].1, at(103));
        let (answer, _) = other.tick(at(160));
        one.heard(PEER, answer[0].1, at(164));
        assert_eq!(one.health(at(164))[&PEER].round_trip, Some(Duration::from_millis(7)));
    }
}
