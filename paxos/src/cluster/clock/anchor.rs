//! How the time advances between two heartbeats, from this machine's clocks alone.

use super::{
    date::MAX_CORRECTION,
    evidence::{Interval, Micros, Reading, SLOWDOWN, SPEEDUP, TOLERANCE},
};

/// The cluster time and the date at a reading.
#[derive(Clone, Copy, Debug)]
pub(super) struct Anchor {
    pub(super) reading: Reading,
    pub(super) time: Micros,
    pub(super) date: Micros,
}

impl Anchor {
    pub(super) fn advanced_to(self, reading: Reading) -> Self {
        let least = (reading.before - self.reading.after).max(0);
        let most = (reading.after - self.reading.before).max(0);
        let date =
            Interval { earliest: self.date + least, latest: self.date + most }.nearest_to(reading.wall);
        let possible = Interval {
            earliest: self.time + least - least / SLOWDOWN,
            latest: self.time + most + most / SPEEDUP,
        };
        // A greater lag ends with a step, and a greater lead would take months.
        let is_steered = (1 - TOLERANCE..=MAX_CORRECTION).contains(&(self.time - self.date));
        let target = if is_steered { date } else { self.time + self.elapsed(reading) };
        Self { reading, time: possible.nearest_to(target), date }
    }

    /// By the monotonic clock.
    pub(super) const fn elapsed(self, reading: Reading) -> Micros {
        reading.before - self.reading.before
    }

    /// How much more the wall clock has advanced than the monotonic clock, at least. Zero within the tolerance.
    pub(super) fn wall_jump(self, reading: Reading) -> Micros {
        let possible = Interval {
            earliest: self.reading.wall + reading.before - self.reading.after,
            latest: self.reading.wall + reading.after - self.reading.before,
        };
        Some(reading.wall - possible.nearest_to(reading.wall)).filter(|it| it.abs() >= TOLERANCE).unwrap_or(0)
    }
}
