//! The node's monotonic clock.

use std::{thread, time::Duration};

use tokio::time::Instant;

use crate::types::Time;

/// Each variant has the origin.
#[derive(Clone, Copy, Debug)]
pub(super) enum Clock {
    /// Linux's `CLOCK_MONOTONIC_RAW`.
    Raw(Duration),
    /// Tests can pause it. On macOS, it is a raw clock too.
    Tokio(Instant),
}

impl Clock {
    pub(super) fn start() -> Self {
        Self::Tokio(Instant::now())
    }

    /// For leases and TTLs, which rely on its rate. On Linux, chrony slews [`Instant`] by up to 8.3%.
    pub(super) fn start_unslewed() -> Self {
        raw().filter(|_| !is_clock_paused()).map_or_else(Self::start, Self::Raw)
    }

    pub(super) fn now(self) -> Time {
        Time::at(match self {
            Self::Raw(origin) => raw().unwrap_or(origin).saturating_sub(origin),
            Self::Tokio(origin) => origin.elapsed(),
        })
    }

    /// The instant `wait` from now. Unlike adding to an [`Instant`], this cannot overflow.
    pub(super) fn after(self, wait: Duration) -> Instant {
        self.instant_of(self.now().plus(wait))
    }

    /// While NTP slews, a timer for this instant can fire before `time`.
    pub(super) fn instant_of(self, time: Time) -> Instant {
        let instant = match self {
            Self::Raw(_) => Instant::now().checked_add(time.since(self.now())),
            Self::Tokio(origin) => origin.checked_add(time.since_origin()),
        };
        // On overflow, one day from now stands in for "never".
        instant.unwrap_or_else(|| Instant::now() + Duration::from_hours(24))
    }
}

/// Tokio has no function for this.
pub fn is_clock_paused() -> bool {
    let before = Instant::now();
    thread::sleep(Duration::from_micros(10));
    Instant::now() == before
}

#[cfg(target_os = "linux")]
fn raw() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::MonotonicRaw).try_into().ok()
}

#[cfg(not(target_os = "linux"))]
const fn raw() -> Option<Duration> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn leases_use_the_raw_clock() {
        let clock = Clock::start_unslewed();
        let Clock::Raw(origin) = clock else { panic!("{clock:?}") };
        let before = raw().unwrap();
        let now = origin + clock.now().since_origin();
        assert!((before..=raw().unwrap()).contains(&now));
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_test_controls_the_time() {
        let clock = Clock::start_unslewed();
        tokio::time::sleep_until(clock.after(Duration::from_hours(1))).await;
        assert_eq!(clock.now().since_origin(), Duration::from_hours(1));
    }
}
