//! The leader's quorum latency: the time from when a periodic heartbeat is due until a quorum has answered it.
//! It includes the leader's scheduling delay and its send queues, but no disk.

use core::time::Duration;

use crate::types::Time;

/// The moving average is meaningful after this many samples.
const MIN_SAMPLES: u8 = 3;

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Pace {
    /// The round that is being timed, and when it was due.
    open: Option<(u64, Time)>,
    last: Duration,
    average: Duration,
    /// The lowest sample of this leadership.
    best: Duration,
    samples: u8,
}

/// Adds a sample to an exponentially weighted moving average.
pub(super) fn smooth(average: Duration, sample: Duration) -> Duration {
    (average * 3 + sample) / 4
}

impl Pace {
    /// Times heartbeat `round`, unless an earlier one is still unanswered.
    pub(crate) fn begin(&mut self, round: u64, due: Time) {
        self.open.get_or_insert((round, due));
    }

    pub(crate) fn open_round(&self) -> Option<u64> {
        self.open.map(|(round, _)| round)
    }

    /// A quorum has answered the open round.
    pub(crate) fn end(&mut self, now: Time) {
        let Some((_, due)) = self.open.take() else { return };
        self.last = now.since(due);
        if self.samples == 0 {
            self.average = self.last;
            self.best = self.last;
        }
        self.average = smooth(self.average, self.last);
        self.best = self.best.min(self.last);
        self.samples = self.samples.saturating_add(1);
    }

    /// The last sample, or the age of the open round if that is more.
    pub(super) fn current(&self, now: Time) -> Duration {
        self.open.map_or(self.last, |(_, due)| self.last.max(now.since(due)))
    }

    pub(super) fn average(&self) -> Option<Duration> {
        (self.samples >= MIN_SAMPLES).then_some(self.average)
    }

    pub(super) const fn best(&self) -> Duration {
        self.best
    }
}
