//! Which nodes can be heard: one small beat per pair of nodes and interval, whatever the number of groups they share.
//!
//! Pure, like the rest of the core. A driver owns one [`Peers`] per node, calls [`Peers::tick`] when
//! [`Peers::deadline`] says so, sends what that returns, hands in the beats that arrive, and tells all of its replicas
//! of every [`Change`] ([`Input::PeerAlive`], [`Input::PeerSilent`]). A replica that is made later is told what holds
//! then ([`Peers::known`]).
//!
//! Beats can carry an [`Announcement`]. Nodes of the first release know none, so each node shows in its beats that it
//! takes them, and is sent one only as long as its present life has shown that.

use alloc::{collections::BTreeMap, vec::Vec};
use core::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;

use super::Input;
use crate::types::{Incarnation, NodeId, Time};

/// What one node says to another, now and then, as long as it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Beat {
    /// The sender's life.
    pub incarnation: Incarnation,
    /// When it was sent, in microseconds of the sender's clock: larger for each beat of a life.
    pub sent_micros: u64,
    /// The last beat that the sender has of the receiver.
    pub echo: Option<Echo>,
}

/// What a beat says of the last one that came the other way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Echo {
    /// [`Beat::incarnation`] of that one.
    pub incarnation: Incarnation,
    /// [`Beat::sent_micros`] of that one.
    pub sent_micros: u64,
    /// How long ago it came, in microseconds.
    pub held_micros: u64,
}

/// What a node says of itself with its beats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Announcement {
    /// What its wall clock showed when the beat was sent, in milliseconds since 1970.
    pub clock_millis: u64,
    /// What the service on it says of itself, in at most [`MAX_FACTS_BYTES`](Self::MAX_FACTS_BYTES).
    pub facts: Bytes,
}

impl Announcement {
    /// The most that a service may say of itself, in bytes.
    pub const MAX_FACTS_BYTES: usize = 1024;
}

/// What a node has found out about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The peer is heard.
    Alive(NodeId),
    /// The peer has not been heard for as long as the silence may last, or was started anew: then `Alive` follows.
    Silent(NodeId),
}

/// What is known of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerHealth {
    /// Whether the peer is heard; `None` before there was time to.
    pub alive: Option<bool>,
    /// The peer's life, if it was ever heard.
    pub incarnation: Option<Incarnation>,
    /// How long ago it was last heard.
    pub heard_before: Option<Duration>,
    /// How long a beat and its echo were on their way, without the time that the peer held it; smoothed over about the
    /// last eight.
    pub round_trip: Option<Duration>,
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
    /// The last beat, and when it came.
    last: Option<(Beat, Time)>,
    /// When it was last heard, or when this node began to listen; later if this node was held up.
    quiet_since: Time,
    round_trip: Option<Duration>,
    /// Whether its present life has shown that it takes announcements.
    takes_announcements: bool,
    /// The last one of its present life, with its clock.
    announced: Option<(Bytes, WallClock)>,
}

/// What a peer's wall clock shows when this node's clock reads zero, in microseconds: between these two.
#[derive(Clone, Copy, Debug)]
struct WallClock {
    /// When this was known.
    at: Time,
    earliest: i128,
    /// Unknown as long as nothing has gone there and back.
    latest: Option<i128>,
}

/// A clock gains or loses at most one second in this many: 500 ppm, which is also the most that a system slews it by.
const DRIFT: u32 = 2_000;

impl WallClock {
    /// It showed this when a message left that has come in now. The message was not longer on its way than this.
    fn new(clock_millis: u64, now: Time, longest: Option<Duration>) -> Self {
        let earliest = i128::from(clock_millis) * 1_000 - i128::from(micros(now));
        // Its last millisecond may have been nearly over.
        let latest = longest.map(|longest| earliest + 1_000 + i128::from(whole_micros(longest)));
        Self { at: now, earliest, latest }
    }

    /// Intersects this estimate with a newer one, so that the quickest message counts; takes the newer one alone if the
    /// clock was set in between. The two nodes' clocks drift apart, so the older estimate widens with time.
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

    /// Bounds on what it shows at `now`, since 1970.
    fn bounds(self, now: Time) -> Option<RangeInclusive<Duration>> {
        // One more for readings that are rounded to whole microseconds.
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
    /// Its life is over, as far as anybody can tell: the next one may be of another release.
    fn fell_silent(&mut self) {
        self.alive = Some(false);
        self.takes_announcements = false;
        self.announced = None;
    }
}

/// A node's view of its peers.
#[derive(Clone, Debug)]
pub struct Peers {
    incarnation: Incarnation,
    interval: Duration,
    max_silence: Duration,
    ticked_at: Time,
    watched: BTreeMap<NodeId, Peer>,
}

impl Peers {
    /// Nobody is known yet. A beat goes to every peer each `interval`; a peer that is not heard for `max_silence` is
    /// silent.
    pub const fn new(incarnation: Incarnation, interval: Duration, max_silence: Duration, now: Time) -> Self {
        Self { incarnation, interval, max_silence, ticked_at: now, watched: BTreeMap::new() }
    }

    /// Watches these nodes from now on, and no others.
    pub fn watch(&mut self, nodes: impl IntoIterator<Item = NodeId>, now: Time) {
        let mut before = core::mem::take(&mut self.watched);
        for node in nodes {
            let peer = before.remove(&node).unwrap_or(Peer { quiet_since: now, ..Peer::default() });
            self.watched.insert(node, peer);
        }
    }

    /// A beat has come in. Old ones and those of nodes that are not watched say nothing.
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

    /// A beat that was [`heard`](Self::heard) just now shows that its sender takes announcements, and may carry one.
    pub fn announced(&mut self, from: NodeId, beat: Beat, announcement: Option<Announcement>, now: Time) {
        let Some(peer) = self.watched.get_mut(&from) else {
            return;
        };
        // A late beat, which was passed over, tells nothing.
        if peer.last.is_some_and(|(last, _)| last == beat) {
            peer.takes_announcements = true;
            if let Some(Announcement { clock_millis, facts }) = announcement {
                let clock = WallClock::new(clock_millis, now, round_trip(beat, self.incarnation, now));
                let before = peer.announced.take().map(|(_, before)| before);
                peer.announced = Some((facts, before.map_or(clock, |before| before.and_then(clock))));
            }
        }
    }

    /// The connection to a peer broke: when the next one is made, another release may be at the other end.
    pub fn disconnected(&mut self, peer: NodeId) {
        if let Some(peer) = self.watched.get_mut(&peer) {
            peer.takes_announcements = false;
        }
    }

    /// Whether a beat to this peer may carry an announcement.
    pub fn takes_announcements(&self, peer: NodeId) -> bool {
        self.watched.get(&peer).is_some_and(|peer| peer.takes_announcements)
    }

    /// What each peer that is heard has announced last in its present life, its clock moved on until now.
    pub fn announcements(&self, now: Time) -> BTreeMap<NodeId, Announcement> {
        let announced = |(node, peer): (&NodeId, &Peer)| {
            let (facts, clock) = peer.announced.as_ref()?;
            Some((*node, Announcement { clock_millis: clock.millis(now), facts: facts.clone() }))
        };
        self.watched.iter().filter_map(announced).collect()
    }

    /// Bounds on each peer's wall clock at `now`, since 1970, for the peers with which a round trip has completed. Unlike
    /// the estimate in [`announcements`](Self::announcements) they hold however long the heartbeats were delayed.
    pub fn wall_clocks(&self, now: Time) -> BTreeMap<NodeId, RangeInclusive<Duration>> {
        let bounds = |(node, peer): (&NodeId, &Peer)| Some((*node, peer.announced.as_ref()?.1.bounds(now)?));
        self.watched.iter().filter_map(bounds).collect()
    }

    /// What to send now, and who has fallen silent. Does nothing before [`deadline`](Self::deadline).
    pub fn tick(&mut self, now: Time) -> (Vec<(NodeId, Beat)>, Vec<Change>) {
        if now < self.deadline() {
            return (Vec::new(), Vec::new());
        }
        // While this node was held up it heard nobody, and what they said may still wait.
        let held_up = now.since(self.ticked_at).saturating_sub(self.interval * 2);
        self.ticked_at = now;
        let mut beats = Vec::new();
        let mut changes = Vec::new();
        for (node, peer) in &mut self.watched {
            peer.quiet_since = peer.quiet_since.plus(held_up);
            if peer.alive != Some(false) && now.since(peer.quiet_since) >= self.max_silence {
                peer.fell_silent();
                changes.push(Change::Silent(*node));
            }
            let echo = peer.last.map(|(beat, came)| Echo {
                incarnation: beat.incarnation,
                sent_micros: beat.sent_micros,
                held_micros: whole_micros(now.since(came)),
            });
            let beat = Beat { incarnation: self.incarnation, sent_micros: micros(now), echo };
            beats.push((*node, beat));
        }
        (beats, changes)
    }

    /// When [`tick`](Self::tick) is due.
    pub fn deadline(&self) -> Time {
        self.ticked_at.plus(self.interval)
    }

    /// What holds now of the peers of whom anything is known, for a replica that has missed the changes.
    pub fn known(&self) -> impl Iterator<Item = Change> {
        self.watched.iter().filter_map(|(node, peer)| {
            let change = if peer.alive? { Change::Alive } else { Change::Silent };
            Some(change(*node))
        })
    }

    /// What is known of each peer.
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

/// How long a beat of this life and the one that came back were on their way together.
fn round_trip(back: Beat, incarnation: Incarnation, now: Time) -> Option<Duration> {
    let echo = back.echo.filter(|echo| echo.incarnation == incarnation)?;
    let away = micros(now).checked_sub(echo.sent_micros)?;
    away.checked_sub(echo.held_micros).map(Duration::from_micros)
}

fn micros(time: Time) -> u64 {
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

    /// A beat of the peer's first life that was sent at once in answer to one that left here at `left`.
    fn answer(left: u64, sent_millis: u64) -> Beat {
        let echo = Echo { incarnation: Incarnation(7), sent_micros: left * 1_000, held_micros: 0 };
        Beat { echo: Some(echo), ..beat(1, sent_millis) }
    }

    fn hear_announce(peers: &mut Peers, beat: Beat, clock_millis: u64, facts: &'static str, now: Time) {
        peers.heard(PEER, beat, now);
        peers.announced(PEER, beat, Some(Announcement { clock_millis, facts: facts.into() }), now);
    }

    fn changes_until(peers: &mut Peers, from: u64, to: u64) -> Vec<Change> {
        let ticks = (from..=to).step_by(100);
        ticks.flat_map(|millis| peers.tick(at(millis)).1).collect()
    }

    #[test]
    fn a_peer_is_alive_from_its_first_beat_until_it_has_been_silent_for_long_enough() {
        let mut peers = watching();
        assert_eq!(peers.heard(PEER, beat(1, 50), at(100)), [Change::Alive(PEER)]);
        assert_eq!(peers.heard(PEER, beat(1, 150), at(200)), []);
        assert_eq!(changes_until(&mut peers, 300, 600), []);
        assert_eq!(changes_until(&mut peers, 700, 1_500), [Change::Silent(PEER)]);
        assert_eq!(peers.heard(PEER, beat(1, 250), at(1_600)), [Change::Alive(PEER)]);
    }

    #[test]
    fn a_peer_that_was_never_heard_falls_silent_too() {
        assert_eq!(changes_until(&mut watching(), 100, 1_000), [Change::Silent(PEER)]);
    }

    #[test]
    fn late_and_repeated_beats_are_no_sign_of_life() {
        let mut peers = watching();
        peers.heard(PEER, beat(2, 50), at(100));
        let silent = changes_until(&mut peers, 200, 1_000);
        assert_eq!(silent, [Change::Silent(PEER)]);
        assert_eq!(peers.heard(PEER, beat(2, 50), at(1_000)), []);
        assert_eq!(peers.heard(PEER, beat(1, 900), at(1_000)), [], "of an earlier life");
        assert_eq!(peers.health(at(1_000))[&PEER].alive, Some(false));
    }

    #[test]
    fn a_peer_that_was_started_anew_is_silent_for_a_moment() {
        let mut peers = watching();
        peers.heard(PEER, beat(1, 50), at(100));
        let expected = [Change::Silent(PEER), Change::Alive(PEER)];
        assert_eq!(peers.heard(PEER, beat(2, 10), at(200)), expected);
    }

    #[test]
    fn a_node_that_was_held_up_blames_nobody() {
        let mut peers = watching();
        peers.heard(PEER, beat(1, 50), at(100));
        peers.tick(at(100));
        assert_eq!(peers.tick(at(9_000)).1, []);
        assert_eq!(changes_until(&mut peers, 9_100, 9_600), [Change::Silent(PEER)]);
    }

    #[test]
    fn what_a_peer_announces_holds_for_its_present_life() {
        let facts = |peers: &Peers| {
            let mut announced = peers.announcements(at(1_000));
            announced.remove(&PEER).map(|announcement| announcement.facts)
        };
        let mut peers = watching();
        let first = beat(1, 50);
        peers.heard(PEER, first, at(100));
        assert!(!peers.takes_announcements(PEER), "it has not shown that it does");
        peers.announced(PEER, first, None, at(100));
        assert!(peers.takes_announcements(PEER) && facts(&peers).is_none());
        hear_announce(&mut peers, beat(1, 150), 5_000, "a", at(200));
        hear_announce(&mut peers, first, 5_000, "late", at(210));
        assert_eq!(facts(&peers).unwrap(), "a");
        assert_eq!(peers.announcements(at(700))[&PEER].clock_millis, 5_500, "its clock goes on");
        peers.disconnected(PEER);
        assert!(!peers.takes_announcements(PEER));
        assert_eq!(facts(&peers).unwrap(), "a", "a connection can break without a reason");

        peers.heard(PEER, beat(2, 10), at(300));
        assert!(facts(&peers).is_none() && !peers.takes_announcements(PEER), "it was started anew");
        hear_announce(&mut peers, beat(2, 20), 5_000, "b", at(400));
        assert_eq!(facts(&peers).unwrap(), "b");
        changes_until(&mut peers, 500, 1_500);
        assert!(facts(&peers).is_none() && !peers.takes_announcements(PEER), "it fell silent");
    }

    #[test]
    fn a_slow_message_does_not_set_a_peers_clock() {
        let mut peers = watching();
        // A beat leaves here, takes so long, is answered at once, and the answer takes so long; the peer's clock is ahead.
        let mut hear = |left: u64, there: u64, back: u64, ahead: u64| {
            let (answered, now) = (left + there, left + there + back);
            hear_announce(&mut peers, answer(left, answered), ahead + answered, "", at(now));
            peers.announcements(at(10_000))[&PEER].clock_millis - 10_000
        };
        let ahead = 1_000_000_000;
        assert_eq!(hear(100, 300, 300, ahead), ahead);
        assert_eq!(hear(800, 1, 1, ahead), ahead);
        assert_eq!(hear(900, 1, 300, ahead), ahead, "by the last message alone it is 150 ms behind");
        assert_eq!(hear(1_300, 300, 1, ahead), ahead, "or ahead");
        assert_eq!(hear(1_700, 1, 1, ahead + 5_000), ahead + 5_000, "it was set");
        assert_eq!(hear(1_800, 1, 1, 7), 7, "and set back");
    }

    #[test]
    fn a_clock_that_runs_faster_is_followed_over_a_slow_link() {
        let mut peers = watching();
        // 100 ms there and 100 ms back, ten times a second, for three hours; it gains 50 us in a second.
        let shows = |now: u64| 1_000_000_000 + now + now / 20_000;
        for answered in (200..10_800_000).step_by(100) {
            let now = at(answered + 100);
            hear_announce(&mut peers, answer(answered - 100, answered), shows(answered), "", now);
            let taken_for = peers.announcements(now)[&PEER].clock_millis;
            assert!(taken_for.abs_diff(shows(answered + 100)) <= 2, "{taken_for} at {answered}");
        }
    }

    #[test]
    fn the_round_trip_leaves_out_what_the_peer_waited() {
        let (mut one, mut other) = (watching(), watching());
        other.watch([NodeId(1)], at(0));
        let (sent, _) = one.tick(at(100));
        other.heard(NodeId(1), sent[0].1, at(103));
        let (answer, _) = other.tick(at(160));
        one.heard(PEER, answer[0].1, at(164));
        assert_eq!(one.health(at(164))[&PEER].round_trip, Some(Duration::from_millis(7)));
    }
}
