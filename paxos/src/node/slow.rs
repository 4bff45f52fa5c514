//! Rate-limited logging of slow operations. Each group logs at most one line per second for each kind, so
//! that logging does not slow it down further.

use std::time::Duration;

use crate::types::Time;

/// The minimum interval between two lines of the same kind.
const PAUSE: Duration = Duration::from_secs(1);

/// The log of one kind of operation.
#[derive(Debug)]
pub(super) struct SlowLog {
    threshold: Duration,
    logged_at: Option<Time>,
    suppressed: u64,
}

impl SlowLog {
    pub(super) const fn new(threshold: Duration) -> Self {
        Self { threshold, logged_at: None, suppressed: 0 }
    }

    /// Records an operation's duration. If it should be logged, returns how many were suppressed since the
    /// last line.
    pub(super) fn note(&mut self, took: Duration, now: Time) -> Option<u64> {
        if took < self.threshold {
            return None;
        }
        if self.logged_at.is_some_and(|logged_at| now.since(logged_at) < PAUSE) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_operations_are_logged_once_per_second_with_a_count_of_suppressed_ones() {
        let mut log = SlowLog::new(Duration::from_millis(10));
        let fast = Duration::from_millis(9);
        let slow = Duration::from_millis(10);
        let begin = Time::default();
        assert_eq!(log.note(fast, begin), None);
        assert_eq!(log.note(slow, begin), Some(0));
        assert_eq!(log.note(slow, begin), None);
        assert_eq!(log.note(slow, begin.plus(PAUSE / 2)), None);
        assert_eq!(log.note(fast, begin.plus(PAUSE)), None);
        assert_eq!(log.note(slow, begin.plus(PAUSE)), Some(2));
        assert_eq!(log.note(slow, begin.plus(PAUSE * 3)), Some(0));
    }
}
