//! Decides how much may be in flight and how much may wait, from how fast the calls are answered.
//!
//! A call in flight that misses its deadline has an unknown outcome, but one that waits can be refused safely. So only a
//! tenth of the deadline's work is in flight, and three tenths may wait. Sizes are those of `Call::bytes`.

use std::time::Duration;

use tokio::time::Instant;

/// The commands may be slow. If they are not, the first answer opens the window.
const INITIAL_WINDOW: usize = 4 << 10;
/// What a distant node keeps under a light load.
const MEDIUM_WINDOW: usize = 64 << 10;
const MAX_WINDOW: usize = 32 << 20;
/// A slow disk or link has a high latency under any load, and a smaller window would only waste its capacity.
const SMALL_WINDOW: usize = 16 << 10;

/// The replies of the calls in flight should stay well below what a node holds for its callers.
const REPLY_WINDOW: usize = 32 << 20;
/// Each answered call lowers the expected size of a reply by this fraction.
const REPLY_DECAY: f64 = 1.0 / 64.0;

pub(super) struct Pace {
    deadline: Duration,
    /// A batch is sent while less than this is in flight.
    pub(super) window: usize,
    /// The expected size of a reply. It rises at once, because a node discards the replies that it cannot hold.
    reply_bytes: usize,
    /// How long the last batch took.
    latency: Duration,
    /// The node has refused a call of the current backlog.
    was_refused: bool,
    /// A call of the current backlog has missed its deadline in flight.
    was_late: bool,
    /// Present while calls wait for the window.
    backlog: Option<Backlog>,
}

struct Backlog {
    since: Instant,
    answered: usize,
    /// What could wait at the rate of each of the last two intervals. One slow interval may have had an election.
    capacities: [Option<usize>; 2],
}

/// What is done in `time`, if `bytes` took `took`.
fn scaled(bytes: usize, took: Duration, time: Duration) -> usize {
    (bytes as f64 * time.div_duration_f64(took)) as usize
}

impl Pace {
    pub(super) const fn new(deadline: Duration) -> Self {
        Self {
            deadline,
            window: INITIAL_WINDOW,
            reply_bytes: 0,
            latency: Duration::ZERO,
            was_refused: false,
            was_late: false,
            backlog: None,
        }
    }

    /// Whether a batch may follow `load`, whose oldest batch has this `age`. A node that is late gains nothing from more.
    pub(super) fn has_space(&self, load: usize, age: Duration) -> bool {
        let is_on_time = age <= self.deadline / 100 + 2 * self.latency;
        load < self.window && age <= self.deadline / 10 && (is_on_time || load < SMALL_WINDOW)
    }

    /// A batch of `bytes` was answered or has timed out after `took`. When it was sent, `load` was in flight, including itself.
    pub(super) fn on_latency(&mut self, bytes: usize, load: usize, took: Duration) {
        let target = self.deadline / 10;
        let sustainable =
            scaled(load, took, target).max(scaled(load, took, target * 5 / 2).min(SMALL_WINDOW));
        let most = if self.was_refused { self.window + bytes / 8 } else { MAX_WINDOW };
        // A quick answer to a small load is no evidence against a large window.
        let least = match took {
            _ if took > target => 1,
            _ if took > target / 10 => self.window.min(MEDIUM_WINDOW),
            _ => self.window,
        };
        self.window = sustainable.min(most).max(least).min(MAX_WINDOW);
        self.latency = took;
    }

    /// How many calls may be in flight.
    pub(super) fn max_calls(&self) -> u64 {
        REPLY_WINDOW.div_ceil(self.reply_bytes.max(1)) as u64
    }

    /// A batch has got `count` replies, with `bytes` in total.
    pub(super) fn on_replies(&mut self, count: usize, bytes: usize) {
        let decayed =
            self.reply_bytes as f64 * (1.0 - REPLY_DECAY).powi(count.try_into().unwrap_or(i32::MAX));
        self.reply_bytes = (decayed as usize).max(bytes / count.max(1));
    }

    pub(super) fn on_answer(&mut self, now: Instant, bytes: usize) {
        let target = self.deadline / 10;
        let Some(backlog) = &mut self.backlog else {
            self.backlog = Some(Backlog { since: now, answered: 0, capacities: [None; 2] });
            return;
        };
        backlog.answered += bytes;
        if now - backlog.since >= target {
            let capacity = scaled(backlog.answered, now - backlog.since, 3 * target);
            *backlog =
                Backlog { since: now, answered: 0, capacities: [backlog.capacities[1], Some(capacity)] };
        }
    }

    /// The node has refused a call while `load` was in flight.
    pub(super) fn on_refusal(&mut self, load: usize) {
        self.window = self.window.min((load * 3 / 4).max(SMALL_WINDOW));
        self.was_refused = true;
    }

    pub(super) const fn on_missed_deadline(&mut self) {
        self.was_late = true;
    }

    /// Every call has been sent, and the window has space for more.
    pub(super) const fn on_caught_up(&mut self) {
        self.was_refused = false;
        self.was_late = false;
        self.backlog = None;
    }

    /// How much may wait, if the overload has lasted.
    pub(super) fn queue_limit(&self) -> Option<usize> {
        let [earlier, later] = self.backlog.as_ref()?.capacities;
        (!crate::planted::is(crate::planted::Bug::OverloadIsQueued)).then_some(earlier?.max(later?))
    }

    /// Otherwise the queue may be empty only because its calls were refused.
    pub(super) fn is_quick(&self) -> bool {
        self.latency <= self.deadline / 10
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.was_refused || self.was_late || self.queue_limit().is_some()
    }

    /// How long a call may wait before it is sent. Under overload, it needs the rest of its time for the answer.
    pub(super) fn max_wait(&self) -> Duration {
        if !self.is_overloaded() {
            return self.deadline;
        }
        self.deadline.saturating_sub((2 * self.latency).clamp(self.deadline / 5, self.deadline * 3 / 5))
    }
}
