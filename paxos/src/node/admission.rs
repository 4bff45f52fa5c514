//! Overload protection: which requests of users are let in.
//!
//! Everything that is let in and has not ended is *open*. What is open is bounded in number and bytes, which bounds
//! memory; and while the group is slower than its users want it to be, by a limit that follows its pace, which bounds the
//! wait. Whoever is refused hears so at once, with a time after which another try makes sense.
//!
//! The limit needs no rate set by hand. As in `CoDel` (Nichols and Jacobson, RFC 8289) the signal is the *least* delay
//! over an interval: many requests at once, or one slow write of the disk, leave some of them fast; a standing queue
//! leaves none. How many may be open then follows from Little's law: as many as are completed, at the best recent pace,
//! in the time that a request may take.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;

use crate::types::{Time, nanos};

/// Requests and their bytes, packed so that one atomic operation counts both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Weight {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Weight {
    const BYTES_BITS: u32 = 40;
    /// How many of those bits a `usize` has room for.
    const HELD_BITS: u32 = if usize::BITS < Self::BYTES_BITS { usize::BITS } else { Self::BYTES_BITS };

    /// The most that may ever be open: half of what can be counted, for what is about to be refused is counted first.
    pub(super) const MAX: Self =
        Self { count: 1 << (63 - Self::BYTES_BITS), bytes: 1 << (Self::HELD_BITS - 1) };

    pub(super) fn of(requests: &[Bytes]) -> Self {
        Self { count: requests.len(), bytes: requests.iter().map(Bytes::len).sum() }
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

/// Why a request is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// As many requests are open as ever may be.
    Full,
    /// As many bytes are open as ever may be.
    Bytes,
    /// As many requests are open as can be completed in good time.
    Delay,
    /// It could not be completed before its deadline.
    Deadline,
    /// The group has stopped.
    Stopped,
}

/// The open requests of one kind, of one group. Requests are let in by any thread, and end in the group's turns.
#[derive(Debug)]
pub(super) struct Admission {
    open: AtomicU64,
    max: Weight,
    limit: AtomicUsize,
    each_nanos: AtomicU64,
    fastest_nanos: AtomicU64,
}

impl Admission {
    pub(super) const fn new(max: Weight) -> Self {
        Self {
            open: AtomicU64::new(0),
            max,
            limit: AtomicUsize::new(max.count),
            each_nanos: AtomicU64::new(0),
            fastest_nanos: AtomicU64::new(0),
        }
    }

    pub(super) fn open(&self) -> Weight {
        Weight::unpacked(self.open.load(Relaxed))
    }

    /// Lets in the first so many of `requests`, as there is room for, and says why not the others. When nothing is open
    /// the first is let in whatever it weighs.
    pub(super) fn admit(&self, requests: &[Bytes], timeout: Option<Duration>) -> (usize, Option<Refusal>) {
        let wanted = Weight::of(requests);
        let before = Weight::unpacked(self.open.fetch_add(wanted.packed(), Relaxed));
        // The least that it will take: what the present pace says, but no longer than the fastest recent request took.
        let wait = || self.time_for(before.count).min(Duration::from_nanos(self.fastest_nanos.load(Relaxed)));
        if timeout.is_some_and(|timeout| wait() > timeout) {
            self.ended(wanted);
            return (0, Some(Refusal::Deadline));
        }
        let limit = self.limit.load(Relaxed);
        if before.count + wanted.count <= limit && before.bytes + wanted.bytes <= self.max.bytes {
            return (wanted.count, None);
        }
        let (admitted, refusal) = self.first_that_fit(requests, before, limit);
        self.ended(Weight::of(&requests[admitted..]));
        (admitted, refusal)
    }

    /// How many of the requests fit beside those that are open, and why the next one does not.
    fn first_that_fit(&self, requests: &[Bytes], mut open: Weight, limit: usize) -> (usize, Option<Refusal>) {
        for (index, request) in requests.iter().enumerate() {
            open.bytes += request.len();
            if open.count > 0 && open.count >= limit {
                return (index, Some(if limit < self.max.count { Refusal::Delay } else { Refusal::Full }));
            }
            if open.count > 0 && open.bytes > self.max.bytes {
                return (index, Some(Refusal::Bytes));
            }
            open.count += 1;
        }
        (requests.len(), None)
    }

    /// As [`admit`](Self::admit), all of them or none. When nothing is open all are let in.
    pub(super) fn admit_all(&self, requests: &[Bytes], timeout: Option<Duration>) -> Result<(), Refusal> {
        let was_empty = self.open().count == 0;
        let (admitted, Some(refusal)) = self.admit(requests, timeout) else { return Ok(()) };
        let (taken, refused) = requests.split_at(admitted);
        if was_empty {
            self.resumed(Weight::of(refused));
            return Ok(());
        }
        self.ended(Weight::of(taken));
        Err(refusal)
    }

    /// Requests of this weight, which had ended, are open again: they were admitted once.
    pub(super) fn resumed(&self, weight: Weight) {
        self.open.fetch_add(weight.packed(), Relaxed);
    }

    /// Requests of this weight are open no longer. To be called before their users hear so, who may come again at once.
    pub(super) fn ended(&self, weight: Weight) {
        self.open.fetch_sub(weight.packed(), Relaxed);
    }

    /// From now on `limit` requests may be open. One is completed every `each`; the fastest recent one took `fastest`.
    fn follow(&self, limit: usize, each: Duration, fastest: Duration) {
        self.limit.store(limit, Relaxed);
        self.each_nanos.store(nanos(each), Relaxed);
        self.fastest_nanos.store(nanos(fastest), Relaxed);
    }

    /// How long this many requests take at the recent pace.
    fn time_for(&self, requests: usize) -> Duration {
        let each = self.each_nanos.load(Relaxed);
        Duration::from_nanos(each.saturating_mul(requests as u64))
    }

    /// When another try makes sense: when about half of what is open now will have ended.
    pub(super) fn retry_after(&self) -> Duration {
        if self.each_nanos.load(Relaxed) == 0 {
            return UNKNOWN_PACE;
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

/// When to try again if no request has been completed yet.
const UNKNOWN_PACE: Duration = Duration::from_millis(100);
/// The shortest interval over which delays are looked at.
const INTERVAL: Duration = Duration::from_millis(100);
/// This many requests are let in whatever the pace: they are needed to notice that it has changed.
const MIN_LIMIT: usize = 64;
/// How long the least delay ever seen counts as what a request takes without a queue.
const BASELINE_LASTS: Duration = Duration::from_secs(30);

/// Finds out how many requests may be open, from when they end.
#[derive(Debug)]
pub(super) struct Limiter {
    target: Duration,
    max: usize,
    limit: usize,
    began: Time,
    completed: usize,
    fastest: Duration,
    /// When it will be known what came of the last change.
    settled_at: Time,
    /// Even the fastest of the interval before took too long: the pace since then is all that the group can do.
    was_slow: bool,
    /// The best recent rate, in completions per second.
    pace: f64,
    baseline: Baseline,
}

/// What a request takes without a queue: the least delay of the last half to one minute.
#[derive(Debug)]
struct Baseline {
    least: Duration,
    /// Since `began`: takes over when `least` is too old.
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
    /// Aims at delays of `target`; never lets in more than `max`.
    pub(super) fn new(target: Duration, max: usize, now: Time) -> Self {
        Self {
            target,
            max,
            limit: max,
            began: now,
            completed: 0,
            fastest: Duration::MAX,
            settled_at: now,
            was_slow: false,
            pace: 0.0,
            baseline: Baseline { least: Duration::MAX, next: Duration::MAX, began: now },
        }
    }

    /// `count` requests were completed, the fastest of them in `took`. At the end of an interval `of` is told the new pace,
    /// and its limit is returned.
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
        self.pace = rate.max(self.pace * 0.9);
        self.adjust(now, fastest, of.open().count);
        of.follow(self.limit, Duration::from_secs_f64(1.0 / self.pace.max(1e-3)), fastest);
        Some(self.limit)
    }

    fn adjust(&mut self, now: Time, fastest: Duration, open: usize) {
        // Under overload there is no telling a slower network from a queue.
        self.baseline.note(now, fastest, self.limit == self.max);
        let acceptable = self.target.max(self.baseline.least.saturating_mul(2));
        let is_slow = fastest > acceptable && open >= MIN_LIMIT;
        if is_slow && self.was_slow {
            let in_good_time = (self.pace * acceptable.as_secs_f64()) as usize;
            let limit = in_good_time.min(self.limit).max(MIN_LIMIT).min(self.max);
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
