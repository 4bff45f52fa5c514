//! Measures how long the system has been asleep, which [`Instant`] omits.

use std::time::{Duration, Instant};

pub(super) struct Suspension {
    started: Option<(Instant, Duration)>,
    total: Duration,
}

impl Suspension {
    pub(super) fn new() -> Self {
        // The orders of the readings, here and below, make a preemption between them count as no sleep.
        let awake = Instant::now();
        Self { started: uptime_with_sleep().map(|uptime| (awake, uptime)), total: Duration::ZERO }
    }

    /// The sleep since the last call. Always zero on a system that does not count it.
    pub(super) fn take(&mut self) -> Duration {
        let Some(((awake, at_start), uptime)) = self.started.zip(uptime_with_sleep()) else {
            return Duration::ZERO;
        };
        let slept = uptime.saturating_sub(at_start + awake.elapsed() + self.total);
        self.total += slept;
        slept
    }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
fn uptime_with_sleep() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};
    #[cfg(target_os = "linux")]
    let id = ClockId::Boottime;
    #[cfg(target_os = "macos")]
    let id = ClockId::Monotonic;
    clock_gettime(id).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
const fn uptime_with_sleep() -> Option<Duration> {
    None
}
