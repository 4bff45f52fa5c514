//! Admission control: decides which user requests a group accepts.
//!
//! A request is *open* from its admission until it completes. Fixed limits on the count and size of open
//! requests bound memory. Under overload, an adaptive limit that follows the group's throughput also bounds
//! latency. A rejected request fails immediately, with a suggested retry delay.
//!
//! The adaptive limit needs no configured rate. As in `CoDel` (Nichols and Jacobson, RFC 8289), the signal is
//! the *minimum* latency over an interval: after a burst or one slow disk write some requests are still fast,
//! but with a standing queue none is. The limit then follows from Little's law: the best recent throughput
//! times the acceptable latency.

use std::{
    ops::Deref,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use crate::{
    state_machine::packing::Packing,
    types::{Time, nanos},
};

/// A request count and a byte count, packed so that one atomic operation updates both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Weight {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Weight {
    const BYTES_BITS: u32 = 40;
    /// `BYTES_BITS`, capped at the width of a `usize`.
    const HELD_BITS: u32 = if usize::BITS < Self::BYTES_BITS { usize::BITS } else { Self::BYTES_BITS };

    /// The highest configurable limit. It is half the counters' range, which leaves room for requests that
    /// are counted first and then rejected.
    pub(super) const MAX: Self =
        Self { count: 1 << (63 - Self::BYTES_BITS), bytes: 1 << (Self::HELD_BITS - 1) };

    pub(super) fn of(requests: &[impl Deref<Target = [u8]>], packing: Packing) -> Self {
        let count = requests.iter().map(|request| (packing.count)(request)).sum();
        Self { count, bytes: requests.iter().map(|request| request.len()).sum() }
    }

    const fn packed(self) -> u64 {
        ((self.count as u64) << Self::BYTES_BITS) | self.bytes as u64
    }

    const fn unpacked(packed: u64) -> Self {
        Self {
            count: (packed >> Self::BYTES_BITS) as usize,
            bytes: (packed & ((1 << Self::BYTES_BITS) - 1)) as usize,
        }
    }
}

/// Why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The configured maximum number of requests is open.
    Full,
    /// The configured maximum number of bytes is open.
    Bytes,
    /// The adaptive limit is reached.
    Delay,
    /// The request could not complete before its deadline.
    Deadline,
    /// The group has stopped.
    Stopped,
}

/// Counts a group's open commands or reads. Any thread can admit requests; the group's worker completes them.
#[derive(Debug)]
pub(super) struct Admission {
    open: AtomicU64,
    /// Each command of a pack counts.
    packing: Packing,
    max: Weight,
    limit: AtomicUsize,
    each_nanos: AtomicU64,
    fastest_nanos: AtomicU64,
}

impl Admission {
    pub(super) const fn new(max: Weight, packing: Packing) -> Self {
        Self {
            open: AtomicU64::new(0),
            packing,
            max,
            limit: AtomicUsize::new(max.count),
            each_nanos: AtomicU64::new(0),
            fastest_nanos: AtomicU64::new(0),
        }
    }

    pub(super) fn weigh(&self, requests: &[impl Deref<Target = [u8]>]) -> Weight {
        Weight::of(requests, self.packing)
    }

    pub(super) fn open(&self) -> Weight {
        Weight::unpacked(self.open.load(Relaxed))
    }

    /// Admits the longest prefix of `requests` that fits. Returns its length, and why the rest was rejected.
    /// If nothing is open, the first request is admitted regardless of its size.
    pub(super) fn admit(
        &self,
        requests: &[impl Deref<Target = [u8]>],
        timeout: Option<Duration>,
    ) -> (usize, Option<Refusal>) {
        let wanted = self.weigh(requests);
        let before = Weight::unpacked(self.open.fetch_add(wanted.packed(), Relaxed));
        // A lower bound on the latency: the estimate from the throughput, capped at the best recent latency.
        let wait = || self.time_for(before.count).min(self.fastest());
        if timeout.is_some_and(|timeout| wait() > timeout) {
            self.ended(wanted);
            return (0, Some(Refusal::Deadline));
        }
        let limit = self.limit.load(Relaxed);
        if before.count + wanted.count <= limit && before.bytes + wanted.bytes <= self.max.bytes {
            return (requests.len(), None);
        }
        let (admitted, refusal) = self.first_that_fit(requests, before, limit);
        self.ended(self.weigh(&requests[admitted..]));
        (admitted, refusal)
    }

    /// Returns how many of `requests` fit in addition to `open`, and why the next one does not.
    fn first_that_fit(
        &self,
        requests: &[impl Deref<Target = [u8]>],
        mut open: Weight,
        limit: usize,
    ) -> (usize, Option<Refusal>) {
        for (index, request) in requests.iter().enumerate() {
            open.bytes += request.len();
            if open.count > 0 && open.count >= limit {
                return (index, Some(if limit < self.max.count { Refusal::Delay } else { Refusal::Full }));
            }
            if open.count > 0 && open.bytes > self.max.bytes {
                return (index, Some(Refusal::Bytes));
            }
            open.count += (self.packing.count)(request);
        }
        (requests.len(), None)
    }

    /// Like [`admit`](Self::admit), but admits all requests or none. If nothing is open, all are admitted.
    pub(super) fn admit_all(
        &self,
        requests: &[impl Deref<Target = [u8]>],
        timeout: Option<Duration>,
    ) -> Result<(), Refusal> {
        let was_empty = self.open().count == 0;
        let (admitted, Some(refusal)) = self.admit(requests, timeout) else { return Ok(()) };
        let (taken, refused) = requests.split_at(admitted);
        if was_empty {
            self.resumed(self.weigh(refused));
            return Ok(());
        }
        self.ended(self.weigh(taken));
        Err(refusal)
    }

    /// Counts previously admitted requests as open again, without checking the limits.
    pub(super) fn resumed(&self, weight: Weight) {
        self.open.fetch_add(weight.packed(), Relaxed);
    }

    /// Releases completed requests. Call this before replying, since a caller may send its next request
    /// immediately.
    pub(super) fn ended(&self, weight: Weight) {
        self.open.fetch_sub(weight.packed(), Relaxed);
    }

    /// Sets the adaptive limit, the time between completions (`each`) and the best recent latency.
    fn set_limit(&self, limit: usize, each: Duration, fastest: Duration) {
        self.limit.store(limit, Relaxed);
        self.each_nanos.store(nanos(each), Relaxed);
        self.fastest_nanos.store(nanos(fastest), Relaxed);
    }

    /// The best recent latency.
    pub(super) fn fastest(&self) -> Duration {
        Duration::from_nanos(self.fastest_nanos.load(Relaxed))
    }

    /// How long this many requests take at the recent throughput.
    fn time_for(&self, requests: usize) -> Duration {
        let each = self.each_nanos.load(Relaxed);
        Duration::from_nanos(each.saturating_mul(requests as u64))
    }

    /// The suggested retry delay: the time until about half of the open requests have completed.
    pub(super) fn retry_after(&self) -> Duration {
        if self.each_nanos.load(Relaxed) == 0 {
            return DEFAULT_RETRY_AFTER;
        }
        let half = self.time_for(self.open().count / 2);
        half.clamp(Duration::from_millis(5), Duration::from_secs(1))
    }
}

/// The open requests of a group.
pub(super) struct Admissions {
    pub(super) commands: Admission,
    pub(super) reads: Admission,
}

/// The retry delay until the throughput has been measured.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_millis(100);
/// The shortest measurement interval.
const INTERVAL: Duration = Duration::from_millis(100);
/// The floor of the adaptive limit. Some requests must get through to detect a change in throughput.
const MIN_LIMIT: usize = 64;
/// How long a minimum latency remains valid as the baseline.
const BASELINE_LASTS: Duration = Duration::from_secs(30);

/// Derives the adaptive limit from request completions.
#[derive(Debug)]
pub(super) struct Limiter {
    target: Duration,
    max: usize,
    limit: usize,
    began: Time,
    completed: usize,
    fastest: Duration,
    /// The latency of the fastest request in the previous interval.
    previous_fastest: Duration,
    /// When the effect of the last change to `limit` becomes measurable.
    settled_at: Time,
    /// Whether even the fastest request of the previous interval was too slow. If so, the throughput since
    /// then is the group's capacity.
    was_slow: bool,
    /// The best recent rate, in completions per second.
    throughput: f64,
    baseline: Baseline,
}

/// The latency without queueing: the minimum over the last 30 to 60 seconds.
#[derive(Debug)]
struct Baseline {
    least: Duration,
    /// The minimum since `began`. It replaces `least` when that expires.
    next: Duration,
    began: Time,
}

impl Baseline {
    fn note(&mut self, now: Time, delay: Duration, may_forget: bool) {
        self.least = self.least.min(delay);
        self.next = self.next.min(delay);
        if may_forget && now.since(self.began) >= BASELINE_LASTS {
            *self = Self { least: self.next, next: delay, began: now };
        }
    }
}

impl Limiter {
    /// Aims for a latency of `target`. The limit never exceeds `max`.
    pub(super) fn new(target: Duration, max: usize, now: Time) -> Self {
        Self {
            target,
            max,
            limit: max,
            began: now,
            completed: 0,
            fastest: Duration::MAX,
            previous_fastest: Duration::ZERO,
            settled_at: now,
            was_slow: false,
            throughput: 0.0,
            baseline: Baseline { least: Duration::MAX, next: Duration::MAX, began: now },
        }
    }

    /// Records `count` completions, the fastest of which had latency `took`. At the end of an interval, sets
    /// the new limit on `of` and returns that limit.
    pub(super) fn completed(
        &mut self,
        of: &Admission,
        now: Time,
        count: usize,
        took: Duration,
    ) -> Option<usize> {
        self.completed += count;
        self.fastest = self.fastest.min(took);
        let elapsed = now.since(self.began);
        if elapsed < INTERVAL {
            return None;
        }
        let rate = self.completed as f64 / elapsed.as_secs_f64();
        let fastest = std::mem::replace(&mut self.fastest, Duration::MAX);
        self.began = now;
        self.completed = 0;
        self.throughput = rate.max(self.throughput * 0.9);
        self.adjust(now, fastest, of.open().count);
        // One slow interval, as after log replay or a long command, predicts nothing about the next request.
        let expected = fastest.min(std::mem::replace(&mut self.previous_fastest, fastest));
        of.set_limit(self.limit, Duration::from_secs_f64(1.0 / self.throughput.max(1e-3)), expected);
        Some(self.limit)
    }

    fn adjust(&mut self, now: Time, fastest: Duration, open: usize) {
        // Do not let the baseline expire under overload, when a slower network looks the same as a queue.
        self.baseline.note(now, fastest, self.limit == self.max);
        let acceptable = self.target.max(self.baseline.least.saturating_mul(2));
        let is_slow = fastest > acceptable && open >= MIN_LIMIT;
        if is_slow && self.was_slow {
            let sustainable = (self.throughput * acceptable.as_secs_f64()) as usize;
            let limit = sustainable.min(self.limit).max(MIN_LIMIT).min(self.max);
            if limit < self.limit {
                self.limit = limit;
                self.settled_at = now.plus(fastest);
            }
        } else if !is_slow && now >= self.settled_at {
            self.limit = (self.limit + self.limit / 8 + 1).min(self.max);
            self.settled_at = now.plus(fastest.min(self.target));
        }
        self.was_slow = is_slow;
    }
}

#[cfg(test)]
mod tests;
