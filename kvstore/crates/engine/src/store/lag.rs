//! A group's clock that is behind the date, and will step to it unless the date returns.
//!
//! The time of that step has passed before the lag began. So it counts for the keys that have not been written since, and the
//! expiry times of the others move along. Streams need no move, because they use the date from the beginning of the lag.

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
    /// Before cluster version 9: the length of the step, if the clock takes it by advancing so far at once.
    pub(crate) fn inferred_step(self, advance: u64) -> Option<u64> {
        let least = self.millis.saturating_sub(CLOCK_TOLERANCE_MS).max(CLOCK_TOLERANCE_MS);
        (advance >= least).then(|| advance.clamp(self.millis, self.millis.saturating_add(CLOCK_TOLERANCE_MS)))
    }

    /// The length of a step that leaves the clock at `offset` from the date, if the clock advances by `advance` with it. It errs
    /// on the long side, so that no key expires early.
    pub(crate) fn step_to(self, offset: i64, advance: u64) -> u64 {
        let left = offset.min(0).unsigned_abs();
        if left < self.millis {
            advance.min((self.millis - left).saturating_add(CLOCK_TOLERANCE_MS))
        } else {
            0
        }
    }

    pub(crate) fn spares(self, record: &Record) -> bool {
        record.revision() >= self.since
    }
}
