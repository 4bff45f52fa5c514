//! The rate limit for snapshot transfers.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::{Mutex, MutexGuard},
    time::sleep_until,
};

use super::clock::Clock;
use crate::types::Time;

/// When the rate limit for snapshot transfers applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Throttled {
    Always,
    /// A chunk counts against the limit only if the node has served a request since the previous chunk.
    UnderLoad,
}

/// Rate-limits all snapshot transfers of a node. Chunks are read one at a time in request order, and each
/// delays the next in proportion to its size.
#[derive(Debug)]
pub(super) struct Throttle {
    /// 0 means unlimited.
    bytes_per_second: u64,
    when: Throttled,
    /// Whether the node has served a request since the last chunk.
    has_served: AtomicBool,
    free_at: Mutex<Time>,
}

impl Throttle {
    pub(super) fn new(bytes_per_second: u64, when: Throttled) -> Self {
        Self { bytes_per_second, when, has_served: false.into(), free_at: Mutex::default() }
    }

    /// Reads a chunk once the limit allows it, unless `cancelled` completes first. `read` returns the chunk's
    /// size.
    pub(super) async fn run(&self, clock: Clock, cancelled: impl Future, read: impl Future<Output = usize>) {
        let permit = tokio::select! {
            biased;
            _ = cancelled => return,
            permit = self.permit(clock) => permit,
        };
        let bytes = read.await;
        self.used(permit, clock, bytes);
    }

    /// Reports that the node has applied a command or answered a query.
    pub(super) fn note_request(&self) {
        // Skip redundant stores: each would invalidate a cache line that the threads of all groups share.
        if !self.has_served.load(Relaxed) {
            self.has_served.store(true, Relaxed);
        }
    }

    /// Waits for permission to read a chunk. Without a limit, returns `None` immediately.
    async fn permit(&self, clock: Clock) -> Option<MutexGuard<'_, Time>> {
        if self.bytes_per_second == 0 {
            return None;
        }
        let free_at = self.free_at.lock().await;
        // Sleep only if necessary: even with a deadline in the past, a sleep can last until the next timer
        // tick.
        if *free_at > clock.now() {
            sleep_until(clock.instant_of(*free_at)).await;
        }
        Some(free_at)
    }

    /// Returns a permit and charges it for `bytes`.
    fn used(&self, permit: Option<MutexGuard<'_, Time>>, clock: Clock, bytes: usize) {
        let is_charged = self.has_served.swap(false, Relaxed) || self.when == Throttled::Always;
        if let Some(mut free_at) = permit.filter(|_| is_charged) {
            // `Config::check` ensures that one chunk takes at most a second.
            *free_at = clock.now().plus(Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_limit_and_idle_time_earns_no_credit() {
        let began = Instant::now();
        let clock = Clock::Tokio(began);
        let throttle = Throttle::new(1_000, Throttled::Always);
        for (bytes, begins_at) in [(100, 0), (500, 100), (0, 600), (100, 600), (1, 700)] {
            let permit = throttle.permit(clock).await;
            assert_eq!(began.elapsed(), Duration::from_millis(begins_at));
            throttle.used(permit, clock, bytes);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let idle = began.elapsed();
        throttle.used(throttle.permit(clock).await, clock, 100);
        assert_eq!(began.elapsed(), idle);
        throttle.used(throttle.permit(clock).await, clock, 100);
        assert_eq!(began.elapsed(), idle + Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_under_load_charges_only_chunks_that_follow_a_request() {
        let began = Instant::now();
        let clock = Clock::Tokio(began);
        let throttle = Throttle::new(1_000, Throttled::UnderLoad);
        for (has_served, begins_at) in
            [(false, 0), (false, 0), (true, 0), (true, 100), (false, 200), (true, 200)]
        {
            let permit = throttle.permit(clock).await;
            assert_eq!(began.elapsed(), Duration::from_millis(begins_at));
            if has_served {
                throttle.note_request();
            }
            throttle.used(permit, clock, 100);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_rate_limit_transfers_never_wait() {
        let clock = Clock::Tokio(Instant::now());
        let throttle = Throttle::new(0, Throttled::Always);
        let one = throttle.permit(clock).await;
        let other = throttle.permit(clock).await;
        throttle.used(one, clock, usize::MAX);
        throttle.used(other, clock, usize::MAX);
        assert_eq!(clock.now(), Time::default());
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_read_releases_the_throttle() {
        let clock = Clock::Tokio(Instant::now());
        let throttle = Throttle::new(1, Throttled::Always);
        throttle.used(throttle.permit(clock).await, clock, 1_000);
        throttle.run(clock, tokio::task::yield_now(), async { panic!("the read was cancelled") }).await;
        assert!(throttle.free_at.try_lock().is_ok());
    }
}
