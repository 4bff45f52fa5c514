//! Distinguishes a busy log, which reuses its free space soon, from an idle one, which should release it.

use std::time::{Duration, Instant};

/// A log is busy for [`BUSY_FOR`] after each time it has written this much.
const BUSY_BYTES: u64 = 1 << 20;
const BUSY_FOR: Duration = Duration::from_secs(20);

/// The recent writes of a log. A log that has just been opened is idle.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// Written since `busy_until` was last set.
    bytes: u64,
    busy_until: Option<Instant>,
}

impl Activity {
    pub(super) fn record(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes >= BUSY_BYTES {
            *self = Self { bytes: 0, busy_until: Some(Instant::now() + BUSY_FOR) };
        }
    }

    pub(super) fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occasional_small_writes_do_not_keep_a_log_busy() {
        let mut activity = Activity::default();
        let start = Instant::now();
        activity.record(BUSY_BYTES);
        assert!(activity.is_busy(start));
        let later = Instant::now() + BUSY_FOR;
        activity.record(4_096);
        assert!(!activity.is_busy(later));
    }
}
