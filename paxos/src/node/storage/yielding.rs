//! Decides when the storage thread yields the CPU.

use std::{thread, time::Duration};

use tokio::time::Instant;

use crate::node::yields::Yields;

/// A yield that takes longer than this has given the CPU to unrelated work, not to a thread that submits
/// writes.
const QUICK_YIELD: Duration = Duration::from_millis(1);
/// The maximum number of consecutive writes without a yield.
const MAX_PAUSE: u32 = 1_023;

/// Yields to the thread that the storage thread preempted when it woke up. That thread is usually submitting
/// writes, which can then share the next sync. If other programs keep the CPU busy, yielding is slow, so the
/// policy backs off exponentially.
#[derive(Debug, Default)]
pub(super) struct YieldPolicy {
    /// Writes until the next yield.
    pause: u32,
    /// The value of `pause` after the last yield: 0 after a quick one, and roughly doubled after each slow
    /// one.
    last_pause: u32,
    pub(super) yields: Yields,
}

impl YieldPolicy {
    pub(super) fn yield_now(&mut self) {
        if !self.yields.is_promising() {
            return;
        }
        if self.pause > 0 {
            self.pause -= 1;
            return;
        }
        let began = Instant::now();
        thread::yield_now();
        self.note(began.elapsed());
    }

    fn note(&mut self, took: Duration) {
        self.last_pause = if took <= QUICK_YIELD { 0 } else { (2 * self.last_pause + 1).min(MAX_PAUSE) };
        self.pause = self.last_pause;
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;

    #[test]
    fn slow_yields_back_off_exponentially() {
        let mut policy = YieldPolicy::default();
        let mut pauses = Vec::new();
        for _ in 0..12 {
            policy.note(Duration::from_millis(3));
            pauses.push(policy.pause);
        }
        assert_eq!(pauses, [1, 3, 7, 15, 31, 63, 127, 255, 511, 1_023, 1_023, 1_023]);
        policy.yield_now();
        assert_eq!(policy.pause, 1_022);
        policy.note(Duration::from_micros(10));
        assert_eq!(policy.pause, 0);
        policy.note(Duration::from_millis(3));
        assert_eq!(policy.pause, 1, "one slow yield causes only a short pause");
    }
}
