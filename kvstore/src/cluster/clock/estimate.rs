//! Cluster time: this node's estimate of what most voters' clocks show.
//!
//! Commands carry the cluster time of the node that received them, and TTLs run on it. With correct system
//! clocks a key never expires early, because every timestamp is then the true time at which it was taken: not
//! before the client sent the command, and never in the future.
//!
//! Delays and pauses cannot change that, because nothing here is a point estimate. A peer's clock is known as
//! an interval that contains it, and a wall clock reading is bracketed by two monotonic readings. A delay
//! only widens these intervals, and the local wall clock is used as it is whenever it lies inside them.
//!
//! [`Clock`] is a pure state machine; `system` feeds it readings.

/// A time in microseconds: since 1970 on a wall clock, since an arbitrary origin on the monotonic clock.
pub(super) type Micros = i64;

/// A peer whose clock is known less precisely than this is not counted: it could not expose a wrong clock.
const MAX_PEER_UNCERTAINTY: Micros = 2_000_000;
/// A sample that took longer than this was interrupted, and is discarded as too imprecise.
const MAX_SAMPLE_DURATION: Micros = 10_000;

/// The times from `earliest` to `latest`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) earliest: Micros,
    pub(super) latest: Micros,
}

impl Interval {
    pub(super) const fn at(time: Micros) -> Self {
        Self { earliest: time, latest: time }
    }

    const fn widened(self, by: Micros) -> Self {
        Self { earliest: self.earliest.saturating_sub(by), latest: self.latest.saturating_add(by) }
    }

    fn nearest_to(self, time: Micros) -> Micros {
        time.min(self.latest).max(self.earliest)
    }
}

/// A wall clock reading, with the monotonic clock before and after it. The process may be paused between any
/// two of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) before: Micros,
    pub(super) wall: Micros,
    pub(super) after: Micros,
}

/// The evidence for one [`Clock::synchronize`].
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) reading: Reading,
    /// The number of voters, reachable or not.
    pub(super) voters: usize,
    /// Whether this node is one of them.
    pub(super) is_voter: bool,
    /// The clocks of the other reachable voters, at some instant between `reading.before` and
    /// `reading.after`.
    pub(super) peers: Vec<Interval>,
    /// The latest time in the log, read before `reading`; 0 if unknown.
    pub(super) logged: Micros,
}

/// Cluster time as a function of this machine's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    /// `None` until a majority of the voters has been sampled.
    calibration: Option<Calibration>,
    /// How far the local wall clock is ahead of the majority; negative if it is behind.
    skew: Micros,
    /// Whether the last sample had two medians that disagree.
    is_tied: bool,
}

#[derive(Clone, Copy, Debug)]
struct Calibration {
    /// The bounds of cluster time minus monotonic time. A wall clock that jumps cannot take cluster time
    /// outside them.
    offset: Interval,
    /// A time that was already in use at the monotonic time `since`. Cluster time never steps back: while it
    /// is ahead of the majority, it advances from this value at 90% of normal speed.
    floor: Micros,
    since: Micros,
}

impl Clock {
    /// The cluster time at `reading`, once it is known.
    pub(super) fn now(&self, reading: Reading) -> Option<Micros> {
        let Calibration { offset, floor, since } = self.calibration?;
        let possible = Interval {
            earliest: reading.before.saturating_add(offset.earliest),
            latest: reading.after.saturating_add(offset.latest),
        };
        let slowed = floor.saturating_add((reading.before - since).max(0) / 10 * 9);
        Some(possible.nearest_to(reading.wall).max(slowed))
    }

    pub(super) const fn skew(&self) -> Micros {
        self.skew
    }

    /// Whether the next sample needs [`Sample::logged`], to choose between two clocks that disagree.
    pub(super) const fn needs_log(&self) -> bool {
        self.is_tied || self.calibration.is_none()
    }

    /// Follows the median of the voters' clocks. Without a majority, cluster time continues on the monotonic
    /// clock.
    pub(super) fn synchronize(&mut self, sample: &Sample) {
        let Some([lower, upper]) = sample.medians() else {
            return;
        };
        let Reading { before, wall, after } = sample.reading;
        let present = self.now(sample.reading).unwrap_or_default().max(sample.logged);
        let within = |median: Interval| {
            if median.nearest_to(wall) == wall { wall } else { median.nearest_to(present) }
        };
        // With an even number of clocks, either median may be wrong. Pick the one closer to `present`.
        let [lower_time, upper_time] = [lower, upper].map(within);
        let is_upper = upper_time.abs_diff(present) < lower_time.abs_diff(present);
        let time = if is_upper { upper_time } else { lower_time };

        let offset = Interval { earliest: time.saturating_sub(after), latest: time.saturating_sub(before) };
        self.calibration = Some(Calibration { offset, floor: present, since: after });
        let majority = Interval { earliest: lower.earliest, latest: upper.latest };
        self.is_tied = lower.latest < upper.earliest;
        self.skew = wall.saturating_sub(majority.nearest_to(wall));
    }
}

impl Sample {
    /// Bounds on the lower and the upper median of the voters' clocks, which coincide if their number is odd.
    /// `None` without a majority of usable clocks.
    fn medians(&self) -> Option<[Interval; 2]> {
        // Monotonic readings are rounded down to whole microseconds.
        let duration = self.reading.after - self.reading.before + 1;
        let is_precise = |peer: &&Interval| peer.latest.saturating_sub(peer.earliest) <= MAX_PEER_UNCERTAINTY;
        let peers = self.peers.iter().filter(is_precise).map(|peer| peer.widened(duration));
        let clocks = peers.chain(self.is_voter.then_some(Interval::at(self.reading.wall)));
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) =
            clocks.map(|clock| (clock.earliest, clock.latest)).unzip();
        let count = earliest.len();
        if count <= self.voters / 2 || duration > MAX_SAMPLE_DURATION {
            return None;
        }
        earliest.sort_unstable();
        latest.sort_unstable();
        // `count > 0`, so both ranks exist.
        Some(
            [(count - 1) / 2, count / 2]
                .map(|rank| Interval { earliest: earliest[rank], latest: latest[rank] }),
        )
    }
}
