//! A retransmission timeout for messages that may be large.
//!
//! A fixed timeout collapses on a link that needs longer than that for one message: every message is then
//! sent several times, and the copies delay the next one further.
//!
//! No timer sends these messages again while they are in flight:
//!
//! | message | instead |
//! |---|---|
//! | `Accept` | Heartbeats queue behind it, and only their replies reveal a loss. The leader sends *keepalives*, heartbeats of round zero, on the bulk connection, which prevent an election. |
//! | `Forward` | The follower retries with an empty `Forward`, which queues behind it, and retransmits only if the reply shows a loss. Replies to keepalives use the bulk connection too. |
//! | `Promise` | The acceptor answers a repeated `Prepare` with "wait", and the candidate keeps its ballot. |

use core::time::Duration;

use crate::planted::{self, Bug};

/// Each byte of an outstanding message extends the timeout by this much, which allows for 2 Mbit/s before
/// anything has been measured.
const ALLOWANCE_PER_BYTE: Duration = Duration::from_micros(4);

/// A longer wait per byte is attributed to an outage, which says nothing about the link's bandwidth.
const MAX_WAIT_PER_BYTE: Duration = Duration::from_micros(16);

const MAX_DOUBLINGS: u8 = 3;

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Timeout {
    /// The longest recent wait for progress. It is a decaying maximum, because progress comes in bursts.
    wait: Duration,
    doublings: u8,
}

impl Timeout {
    /// Records that `bytes` have arrived after `waited` without progress.
    pub(super) fn on_progress(&mut self, bytes: usize, waited: Duration) {
        let waited = waited.min(times(MAX_WAIT_PER_BYTE, bytes));
        *self = Self { wait: waited.max(self.wait * 15 / 16), doublings: 0 };
    }

    /// Doubles the timeout until the next progress.
    pub(super) fn back_off(&mut self) {
        self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
    }

    /// Whether the timeout has expired since the last progress.
    pub(super) const fn has_expired(self) -> bool {
        self.doublings > 0
    }

    /// Whether the timeout has expired so often without progress that it no longer grows.
    pub(super) const fn is_exhausted(self) -> bool {
        self.doublings == MAX_DOUBLINGS
    }

    /// How long to wait for progress: at least `least`. `bytes` is the size of the outstanding message, or zero
    /// if that is unknown.
    pub(super) fn duration(self, least: Duration, bytes: usize) -> Duration {
        if planted::is(Bug::FixedTransferTimeout) {
            return least;
        }
        (least + self.wait * 4 + times(ALLOWANCE_PER_BYTE, bytes)) * (1 << self.doublings)
    }
}

fn times(per_byte: Duration, bytes: usize) -> Duration {
    per_byte * u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Duration = Duration::from_millis(200);

    #[test]
    fn the_timeout_follows_slow_progress_at_once_and_fast_progress_gradually() {
        let mut timeout = Timeout::default();
        assert_eq!(timeout.duration(LEAST, 0), LEAST);
        timeout.on_progress(1 << 20, Duration::from_secs(2));
        assert_eq!(timeout.duration(LEAST, 0), LEAST + Duration::from_secs(8));
        timeout.on_progress(1 << 20, Duration::ZERO);
        assert_eq!(timeout.duration(LEAST, 0), LEAST + Duration::from_millis(7_500));
    }

    #[test]
    fn an_outage_before_a_small_message_hardly_extends_the_timeout() {
        let mut timeout = Timeout::default();
        timeout.on_progress(100, Duration::from_hours(1));
        assert!(timeout.duration(LEAST, 100) < LEAST + Duration::from_millis(10));
    }

    #[test]
    fn backoff_is_bounded_and_ends_with_progress() {
        let mut timeout = Timeout::default();
        for _ in 0..1_000 {
            timeout.back_off();
        }
        assert_eq!(timeout.duration(LEAST, 0), LEAST * 8);
        timeout.on_progress(1, Duration::ZERO);
        assert_eq!(timeout.duration(LEAST, 0), LEAST);
    }
}
