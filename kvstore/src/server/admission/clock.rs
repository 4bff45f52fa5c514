//! The time that the nodes of a cluster agree on, as this node knows it.

use std::{
    ops::RangeInclusive,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// A clock that is off by less is no alarm.
const MAX_UNNOTICED_MILLIS: u64 = 500;

/// Shows the agreed time, and moves on by itself.
#[derive(Debug)]
pub(in crate::server) struct Clock {
    started: Instant,
    /// What it would have shown when it was started, in milliseconds since 1970; 0 while nobody knows.
    origin: AtomicU64,
    /// How long after its start it was set last, in milliseconds.
    set_at: Mutex<u64>,
    /// How far this machine's wall clock is ahead of what the nodes agree on, in milliseconds.
    ahead: AtomicI64,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            origin: AtomicU64::default(),
            set_at: Mutex::default(),
            ahead: AtomicI64::default(),
        }
    }
}

impl Clock {
    fn elapsed_millis(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// The time in milliseconds since 1970, as soon as the nodes agree on one.
    pub(in crate::server) fn now(&self) -> Option<u64> {
        let origin = self.origin.load(Relaxed);
        (origin > 0).then(|| origin.saturating_add(self.elapsed_millis()))
    }

    /// Notes what this machine's wall clock shows while the nodes agree on this time.
    pub(super) fn compare(&self, own: u64, agreed: u64) {
        self.ahead.store(i64::try_from(i128::from(own) - i128::from(agreed)).unwrap_or(i64::MAX), Relaxed);
    }

    /// How far this machine's wall clock is ahead of what the nodes agree on, in milliseconds; negative if it is behind.
    pub(in crate::server) fn ahead(&self) -> i64 {
        self.ahead.load(Relaxed)
    }

    /// What an operator should know of this machine's wall clock.
    pub(in crate::server) fn alarm(&self) -> Option<String> {
        let ahead = self.ahead();
        let seconds = Duration::from_millis(ahead.unsigned_abs()).as_secs_f64();
        let which = if ahead > 0 { "ahead of" } else { "behind" };
        (ahead.unsigned_abs() >= MAX_UNNOTICED_MILLIS).then(|| {
            format!("this machine's clock is {seconds:.1} s {which} that of most nodes, which counts for keys that expire: set it")
        })
    }

    /// Says between which times the nodes agree that it is, and what a group's clock shows already. A time that has been shown
    /// is not taken back: while the clock is ahead it goes on at nine tenths of its speed.
    ///
    /// If only two nodes are heard and their clocks disagree, the log is the third witness: the one that is nearer to it is
    /// right. A clock that went on from the log alone would be late by as long as nobody wrote, until the third node is heard;
    /// then it would leap, over the deadlines that were set meanwhile.
    pub(super) fn set(&self, agreed: &RangeInclusive<u64>, shown: u64) {
        let [low, high] = [*agreed.start(), *agreed.end()];
        let likely = if high.abs_diff(shown) < low.abs_diff(shown) { high } else { low };
        let elapsed = self.elapsed_millis();
        let mut set_at = self.set_at.lock().unwrap_or_else(PoisonError::into_inner);
        let since = elapsed.saturating_sub(*set_at);
        let slowed = self.now().map(|now| if now > high { now.saturating_sub(since / 10) } else { now });
        *set_at = elapsed;
        let time = likely.max(slowed.unwrap_or_default()).max(shown);
        self.origin.store(time.saturating_sub(elapsed).max(1), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_goes_on_where_the_nodes_leave_it_open_what_time_it_is() {
        let clock = Clock::default();
        clock.set(&(1_000_000..=1_000_000), 0);
        // One of two clocks is wrong, and nobody knows which.
        clock.set(&(1..=1_000_000_000), 0);
        assert!(clock.now() >= Some(1_000_000));
        clock.set(&(2_000_000..=3_000_000), 0);
        assert!(clock.now() >= Some(2_000_000), "it is later for certain");
        clock.set(&(1..=1), 0);
        assert!(clock.now() >= Some(2_000_000), "no time is taken back");
    }

    #[test]
    fn of_two_clocks_that_disagree_the_log_knows_the_right_one() {
        let set = |agreed: RangeInclusive<u64>, shown: u64| {
            let clock = Clock::default();
            clock.set(&agreed, shown);
            clock.now().expect("it was set") / 100_000 * 100_000
        };
        let hour = 3_600_000;
        // Nobody had written for ten seconds.
        assert_eq!(set(10 * hour..=13 * hour, 10 * hour - 10_000), 10 * hour, "one is ahead");
        assert_eq!(set(7 * hour..=10 * hour, 10 * hour - 10_000), 10 * hour, "one is behind");
        assert_eq!(set(10 * hour..=13 * hour, 10 * hour + 5), 10 * hour, "they differ by a little, too");
        assert_eq!(set(10 * hour..=13 * hour, 0), 10 * hour, "nothing was ever written");
    }
}
