//! Keepalives, and detection of silent connections.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Interval, MissedTickBehavior, interval};

const KEEPALIVES_PER_TIMEOUT: u32 = 4;

/// Ticks whenever a keepalive is due.
pub(super) fn keepalive_interval(silence_timeout: Duration) -> Interval {
    let mut tick = interval(silence_timeout / KEEPALIVES_PER_TIMEOUT);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

/// Activity that a connection's reader reports to its idle timer.
#[derive(Debug, Default)]
pub(super) struct Activity {
    is_active: AtomicBool,
    /// The reader is blocked by backpressure, so silence does not count.
    paused: AtomicBool,
}

impl Activity {
    pub(super) fn record(&self) {
        self.is_active.store(true, Relaxed);
    }

    pub(super) fn pause(&self, paused: bool) {
        self.paused.store(paused, Relaxed);
    }

    /// Returns once the other side has been silent for `silence_timeout`.
    pub(super) async fn until_silent(&self, silence_timeout: Duration) {
        let mut tick = keepalive_interval(silence_timeout);
        let mut silent_ticks = 0;
        while silent_ticks <= KEEPALIVES_PER_TIMEOUT {
            tick.tick().await;
            let is_active = self.is_active.swap(false, Relaxed) || self.paused.load(Relaxed);
            silent_ticks = if is_active { 0 } else { silent_ticks + 1 };
        }
    }
}
