//! What a node can know about its own clocks and those of its peers.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    peers::{Beat, Peers},
    support::{SmallMap, SmallSet},
    types::{NodeId, Time},
    wire::time::Report,
};

/// Since 1970, or since the origin of the monotonic clock. Every input passes through [`micros`], so no sum overflows.
pub(crate) type Micros = i64;

pub(super) const SECOND: Micros = 1_000_000;
/// Clocks that differ by less agree.
pub(crate) const TOLERANCE: Micros = SECOND / 2;
/// Steering makes a duration longer by at most 1%.
pub(super) const SLOWDOWN: Micros = 101;
/// It makes one shorter by at most 0.1%, which is twice the drift of any usable oscillator.
pub(super) const SPEEDUP: Micros = 1_000;
/// The end of the year 9999.
const MAX: Duration = Duration::from_millis(253_402_300_799_999);

pub(crate) fn micros(time: Duration) -> Micros {
    time.min(MAX).as_micros() as Micros
}

pub(crate) fn duration(time: Micros) -> Duration {
    Duration::from_micros(time.try_into().unwrap_or_default())
}

/// Both bounds are included.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) earliest: Micros,
    pub(super) latest: Micros,
}

impl Interval {
    pub(super) const fn at(time: Micros) -> Self {
        Self { earliest: time, latest: time }
    }

    pub(super) fn nearest_to(self, time: Micros) -> Micros {
        time.min(self.latest).max(self.earliest)
    }

    /// `preferred` if it is possible, and otherwise the time that is nearest to `fallback`.
    pub(super) fn choose(self, preferred: Micros, fallback: Micros) -> Micros {
        if self.nearest_to(preferred) == preferred { preferred } else { self.nearest_to(fallback) }
    }

    /// Bounds on the lower and the upper median, which coincide for an odd number of clocks.
    pub(super) fn medians(clocks: impl Iterator<Item = Self>) -> Option<[Self; 2]> {
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) =
            clocks.map(|clock| (clock.earliest, clock.latest)).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        let at = |rank| Some(Self { earliest: *earliest.get(rank)?, latest: *latest.get(rank)? });
        Some([at(earliest.len().checked_sub(1)? / 2)?, at(earliest.len() / 2)?])
    }
}

/// A wall clock reading, with the monotonic clock before and after it. The process may be paused between any two of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) before: Micros,
    pub(crate) wall: Micros,
    pub(crate) after: Micros,
}

impl Reading {
    pub(crate) const fn was_interrupted(self) -> bool {
        self.after - self.before > SECOND / 1_000
    }
}

/// A peer's [`Report`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    time: Option<Micros>,
    pub(super) is_verified: bool,
    pub(super) stepped_to: Micros,
    pub(super) is_confirmed: bool,
    /// When this node has sent the heartbeat that the report answers.
    pub(super) asked_at: Micros,
    at: Micros,
    round_trip: Micros,
}

impl Received {
    /// `None` unless `beat`, which came with the report, completes a round trip.
    pub(crate) fn new(report: Report, beat: Beat, peers: &Peers, now: Time) -> Option<Self> {
        let Report { time, is_verified, stepped_to, is_confirmed } = report;
        let bounded = |time| micros(Duration::from_micros(time));
        Some(Self {
            time: time.map(bounded),
            is_verified,
            stepped_to: bounded(stepped_to),
            is_confirmed,
            asked_at: bounded(beat.echo?.sent_micros),
            at: micros(now.since_origin()),
            round_trip: micros(peers.round_trip(beat, now)?),
        })
    }

    pub(super) fn time_at(&self, reading: Reading) -> Option<Interval> {
        let sent = self.time?;
        let least = (reading.before - self.at - 1).max(0);
        let most = reading.after - self.at + self.round_trip + 2;
        Some(Interval {
            earliest: sent + least - least / SLOWDOWN - least / SPEEDUP,
            latest: sent + most + 2 * most / SPEEDUP,
        })
    }
}

/// What the node `own` knows at a heartbeat, other than the time.
pub(crate) struct Surroundings<'a> {
    pub(crate) own: NodeId,
    pub(crate) peers: &'a Peers,
    /// The voters of each of its groups.
    pub(crate) groups: &'a SmallSet<Vec<NodeId>>,
    /// How long the system has been asleep since the last heartbeat, if it knows. The monotonic clock omits that.
    pub(crate) suspended: Micros,
}

/// The wall clocks at one reading.
pub(super) struct Sample {
    pub(super) reading: Reading,
    /// The peers that are not known to be down, with their wall clocks once a round trip has completed.
    pub(super) peers: SmallMap<NodeId, Option<Interval>>,
    /// Of the running voters, if they are a majority of some group.
    pub(super) medians: Option<[Interval; 2]>,
    /// Whether they are a majority of all groups' voters together.
    pub(super) has_majority: bool,
    /// Whether every group has lost a majority.
    pub(super) is_isolated: bool,
}

impl Sample {
    /// A peer's clock counts only if that peer has answered a heartbeat from `since` or later.
    pub(super) fn new(reading: Reading, surroundings: &Surroundings<'_>, since: Micros) -> Self {
        let Surroundings { own, peers, groups, .. } = *surroundings;
        let now = Time::at(duration(reading.before));
        let bounds = peers.wall_clocks(now);
        let clock_of = |node: &NodeId| {
            if *node == own {
                return Some(Interval::at(reading.wall));
            }
            let bounds = bounds.get(node).filter(|_| peers.has_answered(*node, Time::at(duration(since))))?;
            Some(Interval {
                earliest: micros(*bounds.start()),
                latest: micros(*bounds.end()) + reading.after - reading.before,
            })
        };
        let is_majority =
            |voters: &Vec<NodeId>| 2 * voters.iter().filter_map(clock_of).count() > voters.len();
        let voters = Vec::from_iter(groups.iter().flatten().copied().collect::<SmallSet<_>>());
        let health = peers.health(now);
        let is_down = |node: &NodeId| health.get(node).is_some_and(|peer| peer.alive == Some(false));
        let running = health.keys().chain(&voters).filter(|node| **node != own && !is_down(node));
        Self {
            reading,
            peers: running.map(|node| (*node, clock_of(node))).collect(),
            medians: Interval::medians(voters.iter().filter_map(clock_of))
                .filter(|_| groups.iter().any(is_majority)),
            has_majority: is_majority(&voters),
            is_isolated: groups
                .iter()
                .all(|it| 2 * it.iter().filter(|node| is_down(node)).count() >= it.len()),
        }
    }
}
