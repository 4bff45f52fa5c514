//! Decides how many bytes of a stream may be in flight.
//!
//! The window keeps the link busy and its queue short, because heartbeats and commits wait in the same queue.
//! It is driven by delay, as in FAST TCP (Wei, Jin, Low and Hegde, 2006): whatever a message takes beyond the
//! lowest round-trip time, it has spent in a queue, be that in the transport, a socket, the network or the
//! receiver.

use core::time::Duration;

use crate::{core::Config, types::nanos};

/// Smaller messages would cost more in overhead than they save in delay.
const MIN_MESSAGE_BYTES: usize = 8 << 10;

/// A window is sent in about this many messages, so that most of it is in flight at any time.
const MESSAGES_PER_WINDOW: usize = 8;

/// The bounds of a window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    max_message: usize,
    /// Half of what `Accept` may have in flight, which leaves space in the transport's bulk queue.
    pub(crate) max_window: usize,
    heartbeat_interval: Duration,
}

impl Limits {
    pub(crate) const fn of_log(config: &Config) -> Self {
        Self::new(config, config.max_message_bytes)
    }

    pub(crate) const fn of_snapshots(config: &Config) -> Self {
        Self::new(config, config.snapshot_chunk_bytes)
    }

    const fn new(config: &Config, max_message: usize) -> Self {
        let max_window = config.max_peer_inflight_bytes.div_ceil(2);
        Self { max_message, max_window, heartbeat_interval: config.heartbeat_interval }
    }

    fn min_message(self) -> usize {
        MIN_MESSAGE_BYTES.min(self.max_message)
    }

    fn min_window(self) -> usize {
        2 * self.min_message()
    }

    /// The bytes that may be sent at once without knowing the link.
    pub(crate) fn initial_window(self) -> usize {
        4 * self.min_message()
    }

    /// How long a sender waits for an acknowledgement at least. This is shorter than the receiver's timeout,
    /// so that the first retry recovers a small message.
    pub(super) const fn min_timeout(self) -> Duration {
        self.heartbeat_interval
    }

    /// The queueing delay to aim for. A long path needs more, to absorb its jitter.
    fn target_delay(self, round_trip: Duration) -> Duration {
        (round_trip / 2).clamp(self.heartbeat_interval / 4, self.heartbeat_interval / 2)
    }
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Window {
    bytes: usize,
    min_round_trip: Duration,
}

impl Window {
    pub(super) fn new(limits: Limits) -> Self {
        Self { bytes: limits.initial_window(), min_round_trip: Duration::MAX }
    }

    pub(super) const fn bytes(self) -> usize {
        self.bytes
    }

    /// The size of a message if several may be in flight.
    pub(super) fn message_bytes(self, limits: Limits) -> usize {
        (self.bytes / MESSAGES_PER_WINDOW).clamp(limits.min_message(), limits.max_message)
    }

    /// The size of a message that is in flight alone.
    pub(super) fn lone_message_bytes(self, limits: Limits) -> usize {
        self.bytes.min(limits.max_message)
    }

    /// Adapts to a message of `bytes` that took `round_trip`. When it was sent, it brought the bytes in flight to
    /// `in_flight`.
    pub(super) fn on_acknowledged(
        &mut self,
        limits: Limits,
        bytes: usize,
        in_flight: usize,
        round_trip: Duration,
    ) {
        // With the smallest window this stream causes no queue, so the path itself must have become slower.
        if round_trip < self.min_round_trip || self.bytes <= limits.min_window() {
            self.min_round_trip = round_trip;
        }
        let target = limits.target_delay(self.min_round_trip);
        let doubled = in_flight.saturating_mul(2);
        let wanted = if round_trip <= self.min_round_trip + target / 4 {
            doubled
        } else {
            let scaled = in_flight as u128 * (self.min_round_trip + target).as_nanos();
            // An entry that is larger than a message should be takes longer even without a queue.
            let oversize = bytes.saturating_sub(self.message_bytes(limits));
            usize::try_from(scaled / u128::from(nanos(round_trip)))
                .map_or(doubled, |scaled| scaled.saturating_add(oversize).min(doubled))
        };
        let is_sender_limited = doubled <= self.bytes && bytes >= self.message_bytes(limits) / 3;
        // A sender with a fixed delay per message keeps little in flight, however large the window is. Smaller
        // messages would not lower that delay, and only larger ones raise the throughput.
        let least = match round_trip.saturating_sub(self.min_round_trip) {
            delay if is_sender_limited && delay <= target / 4 => {
                self.bytes.saturating_add(bytes.min(self.message_bytes(limits)))
            }
            delay if is_sender_limited && delay <= target => self.bytes,
            // One late acknowledgement must not empty the pipe.
            _ => self.bytes - self.bytes.div_ceil(MESSAGES_PER_WINDOW),
        };
        self.bytes = wanted.max(least).min(limits.max_window).max(limits.min_window());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a full window over a link for a while, and returns the queueing delay and the share of the
    /// bandwidth in use.
    fn settle(window: &mut Window, bytes_per_milli: usize, round_trip: usize) -> (usize, usize) {
        let took = |window: &Window| round_trip.max(window.bytes / bytes_per_milli);
        for _ in 0..200 {
            let round_trip = Duration::from_millis(took(window) as u64);
            window.on_acknowledged(Limits::of_log(&Config::default()), 0, window.bytes, round_trip);
        }
        (took(window) - round_trip, 100 * window.bytes / (took(window) * bytes_per_milli))
    }

    #[test]
    fn the_window_fills_the_link_with_a_short_queue_also_after_the_link_has_changed() {
        let mut window = Window::new(Limits::of_log(&Config::default()));
        for (bytes_per_milli, round_trip) in [(12_500, 70), (625, 70), (100_000, 70), (12_500, 300)] {
            let (delay, percent) = settle(&mut window, bytes_per_milli, round_trip);
            assert!(delay <= 50 && percent >= 99, "{delay} ms, {percent}% of {bytes_per_milli} kB/s");
        }
    }

    #[test]
    fn the_window_is_bounded_on_an_unlimited_link() {
        let mut window = Window::new(Limits::of_log(&Config::default()));
        settle(&mut window, 1 << 30, 70);
        assert_eq!(window.bytes, 8 << 20);
    }
}
