//! A group's clock that is behind the date, and will step to it unless the date returns.
//!
//! The time of that step has passed before the lag began. So it counts for the keys that have not been written since, and the
//! expiry times of the others move along.

use super::record::Record;

/// The lag is logged to this precision.
pub const CLOCK_TOLERANCE_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    pub(crate) millis: u64,
    /// The first revision whose keys keep their TTLs.
    pub(crate) since: u64,
}

impl Lag {
    /// The length of the step, if the clock takes it by advancing so far at once. The leader ticks often enough that it otherwise
    /// does not. After an outage it may, and the keys then keep their TTLs that much earlier.
    pub(crate) fn step(self, advance: u64) -> Option<u64> {
        let least = self.millis.saturating_sub(CLOCK_TOLERANCE_MS).max(CLOCK_TOLERANCE_MS);
        (advance >= least).then(|| advance.clamp(self.millis, self.millis.saturating_add(CLOCK_TOLERANCE_MS)))
    }

    pub(crate) fn spares(self, record: &Record) -> bool {
        record.revision() >= self.since
    }
}
