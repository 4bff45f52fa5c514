//! Runs the [clock estimate](super::estimate) on the system's clocks.

use std::{
    ops::RangeInclusive,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

use paxos::NodeId;
use tokio::time::Instant;

use super::estimate::{Clock, Interval, Micros, Reading, Sample};
use crate::platform::Platform;

/// A wall clock that differs from the majority by this much raises an alarm.
const ALARM_SKEW_MILLIS: u64 = 500;

/// This node's source of cluster time.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    platform: Arc<dyn Platform>,
    origin: Instant,
    /// The system's clocks are read under this lock, so that readings reach the clock in order.
    clock: RwLock<Clock>,
}

impl ClusterClock {
    pub(crate) fn new(platform: Arc<dyn Platform>) -> Self {
        Self { platform, origin: Instant::now(), clock: RwLock::default() }
    }

    /// Cluster time in milliseconds since 1970, once a majority of the voters has been sampled.
    pub(crate) fn now(&self) -> Option<u64> {
        let clock = self.state();
        clock.now(self.reading(self.monotonic())).map(timestamp)
    }

    /// How many milliseconds this machine's wall clock is ahead of the majority; negative if it is behind.
    pub(crate) fn ahead(&self) -> i64 {
        self.state().skew() / 1_000
    }

    /// The alarm for a wrong wall clock on this machine.
    pub(crate) fn alarm(&self) -> Option<String> {
        let ahead = self.ahead();
        let seconds = Duration::from_millis(ahead.unsigned_abs()).as_secs_f64();
        let direction = if ahead > 0 { "ahead of" } else { "behind" };
        (ahead.unsigned_abs() >= ALARM_SKEW_MILLIS).then(|| {
            format!(
                "this machine's clock is {seconds:.1} s {direction} the majority's, on which TTLs run: synchronize it"
            )
        })
    }

    /// Compares this machine's clock with those of `voters`. `logged_millis` is the latest time in the log.
    pub(crate) fn synchronize(&self, node: &paxos::Node, own: NodeId, voters: &[NodeId], logged_millis: u64) {
        let mut clock = self.clock.write().unwrap_or_else(PoisonError::into_inner);
        let before = self.monotonic();
        let peers = node.peers().into_iter().filter(|peer| peer.node != own && voters.contains(&peer.node));
        let peers = peers.filter_map(|peer| peer.wall_clock_bounds.as_ref().map(interval)).collect();
        clock.synchronize(&Sample {
            reading: self.reading(before),
            voters: voters.len(),
            is_voter: voters.contains(&own),
            peers,
            logged: micros(Duration::from_millis(logged_millis)),
        });
    }

    /// Whether two clocks disagree, so that the next synchronization needs the latest time in the log.
    pub(crate) fn needs_log(&self) -> bool {
        self.state().needs_log()
    }

    fn state(&self) -> RwLockReadGuard<'_, Clock> {
        self.clock.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn monotonic(&self) -> Micros {
        micros(self.origin.elapsed())
    }

    fn reading(&self, before: Micros) -> Reading {
        let wall = micros(self.platform.unix_time());
        // Rounded up, so that it is not earlier than the wall clock reading.
        Reading { before, wall, after: self.monotonic() + 1 }
    }
}

fn micros(time: Duration) -> Micros {
    Micros::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

pub(super) fn interval(bounds: &RangeInclusive<Duration>) -> Interval {
    Interval { earliest: micros(*bounds.start()), latest: micros(*bounds.end()) }
}

/// The millisecond that a command carries. It is rounded down, so the log is never ahead of cluster time; the
/// state machine keeps a key until its last millisecond has passed.
pub(super) fn timestamp(time: Micros) -> u64 {
    u64::try_from(time / 1_000).unwrap_or_default()
}
