//! The node's monotonic clock.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::Time;

/// Follows tokio's clock, which tests can pause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) origin: Instant,
}

impl Clock {
    pub(super) fn now(self) -> Time {
        self.time_of(Instant::now())
    }

    pub(super) fn time_of(self, instant: Instant) -> Time {
        Time::at(instant.saturating_duration_since(self.origin))
    }

    /// The instant `wait` from now. Unlike adding to an [`Instant`], this cannot overflow.
    pub(super) fn after(self, wait: Duration) -> Instant {
        self.instant_of(self.now().plus(wait))
    }

    pub(super) fn instant_of(self, time: Time) -> Instant {
        // On overflow, one day from now stands in for "never".
        self.origin
            .checked_add(time.since_origin())
            .unwrap_or_else(|| Instant::now() + Duration::from_hours(24))
    }
}
