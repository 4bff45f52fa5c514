//! The handle to a node's cluster time.

use std::{
    fmt,
    string::{String, ToString},
    sync::Arc,
    time::Duration,
    vec::Vec,
};

use tokio::sync::watch;

use super::{liveness::Liveness, running::Node};
use crate::{
    cluster::clock::{Clock, Gap, Micros, Reading, TOLERANCE, duration, micros},
    support::opaque::Opaque,
};

/// The time on which the nodes agree, whatever their wall clocks do; see `paxos/book/operations/clocks.md`.
///
/// A service gets it from [`service::now`](crate::service::now). With a command format of your own, put
/// [`timestamp_ms`](Self::timestamp_ms) into each command, and keep the greatest one in the state. Times are in Unix milliseconds.
#[derive(Clone)]
pub struct ClusterClock(Opaque<Arc<Liveness>>);

/// Cluster time and its steps at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    /// While the time is interrupted, it stands at the last one that was verified.
    pub(crate) now_ms: u64,
    /// Whether it may be given to a command.
    pub(crate) is_timestamp: bool,
    /// When the last interruption or step began and ended. One that lasts has not ended before `now_ms`.
    pub(crate) gap_ms: (u64, u64),
    /// Where the last step has ended.
    pub(crate) stepped_to_ms: u64,
    /// Whether the time has jumped in the last gap.
    pub(crate) is_correction: bool,
}

impl Node {
    /// The cluster's time, as this node knows it.
    pub fn clock(&self) -> ClusterClock {
        ClusterClock(Opaque::new(self.liveness()))
    }
}

impl ClusterClock {
    /// This node's estimate of cluster time. `None` until the node has learned it from a peer, or has heard from a majority.
    pub fn now_ms(&self) -> Option<u64> {
        self.read(Clock::now).map(millis)
    }

    /// Cluster time, for a command. It is also `None` without a majority, and for about three heartbeat intervals after a pause,
    /// a suspension or a step, until the peers have verified it.
    pub fn timestamp_ms(&self) -> Option<u64> {
        self.read(Clock::timestamp).map(millis)
    }

    /// Steps cluster time to the clocks of most nodes if it is behind them, however far. All nodes follow, and **this cannot be
    /// undone.** Returns the length of the step, or `None` if this node lacks the clocks of a majority.
    pub fn step_to_date(&self) -> Option<Duration> {
        self.0.synchronize_time();
        self.0.time.step_to_date()
    }

    /// What [`step_to_date`](Self::step_to_date) would return now.
    pub fn pending_step(&self) -> Option<Duration> {
        self.0.synchronize_time();
        self.0.time.rule().pending_step().map(duration)
    }

    /// The cluster time at which this node's time has started, or has last jumped forward. A pause is no jump. If two calls return the
    /// same, the timestamps between them differ by the time that has passed.
    pub fn jumped_to_ms(&self) -> u64 {
        millis(self.0.time.rule().gap().jumped_to)
    }

    /// The most credible calendar time. It is cluster time, unless that has been ahead of the wall clocks for a minute, so it
    /// can decrease.
    pub fn calendar_ms(&self) -> Option<u64> {
        self.read(Clock::calendar).map(millis)
    }

    /// How far cluster time is ahead of most voters' wall clocks; negative if it is behind. `None` without a majority.
    pub fn lead_ms(&self) -> Option<i64> {
        self.0.time.rule().lead().map(|lead| lead / 1_000)
    }

    /// How long to wait before trusting [`lead_ms`](Self::lead_ms). Zero unless this machine's clock has just jumped.
    pub fn settles_in(&self) -> Duration {
        duration(self.0.time.read(Clock::settles_in))
    }

    /// Like [`lead_ms`](Self::lead_ms), for this machine's wall clock.
    pub fn skew_ms(&self) -> Option<i64> {
        self.0.time.rule().skew().map(|skew| skew / 1_000)
    }

    /// Reports the greatest time in a state. If that is ahead, as after a restart with clocks that are behind, all nodes
    /// continue from it.
    pub fn advance_to(&self, time_ms: u64) {
        self.moment_after(time_ms);
    }

    /// Which clocks are wrong, and what to do.
    pub fn alarms(&self) -> Vec<String> {
        self.0.time.rule().alarms().iter().map(ToString::to_string).collect()
    }

    /// Includes [`advance_to`](Self::advance_to).
    pub(crate) fn moment_after(&self, logged_ms: u64) -> Option<Moment> {
        let read = || {
            self.0.time.read(|rule, reading| {
                let Gap { began, ended, stepped_to, is_correction, .. } = rule.gap();
                let timestamp = rule.timestamp(reading);
                let now = timestamp.or_else(|| rule.last_verified(reading))?;
                Some(Moment {
                    now_ms: millis(now),
                    is_timestamp: timestamp.is_some(),
                    gap_ms: (millis(began), millis(ended)),
                    stepped_to_ms: millis(stepped_to),
                    is_correction,
                })
            })
        };
        let first = read();
        let is_behind_log = first.is_none_or(|it| logged_ms > it.now_ms + millis(TOLERANCE));
        if !is_behind_log && (first?.is_timestamp || self.0.time.read(Clock::is_fresh)) {
            return first;
        }
        self.0.time.note_logged(micros(Duration::from_millis(logged_ms)));
        self.0.synchronize_time();
        read()
    }

    /// For a service, whose stored times cannot be moved at a step.
    pub(crate) fn follow_date_at_once(&self) {
        self.0.time.follow_date_at_once();
    }

    pub(crate) fn steps(&self) -> watch::Receiver<()> {
        self.0.time.steps.subscribe()
    }

    /// The first command need not wait for the next heartbeat.
    fn read(&self, ask: impl Fn(&Clock, Reading) -> Option<Micros>) -> Option<Micros> {
        self.0.time.read(&ask).or_else(|| {
            // Thousands of clients may be waiting.
            if !self.0.time.read(Clock::is_fresh) {
                self.0.synchronize_time();
            }
            self.0.time.read(ask)
        })
    }
}

impl fmt::Debug for ClusterClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterClock").finish_non_exhaustive()
    }
}

/// Rounded down, so that a log is never ahead of cluster time.
fn millis(time: Micros) -> u64 {
    (time / 1_000).try_into().unwrap_or_default()
}
