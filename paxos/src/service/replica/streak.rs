//! Decides whether a timer that stays due is working off a backlog, or is stuck.
//!
//! The timer alone cannot show that: both return the same time and command after each run. A run is *futile* if
//!
//! - its reply is an `Err`, and the timer is the same as before,
//! - the state had the same digest before and after it, which is only sampled, or
//! - the timer has had the same time and command for [`MAX_REPEATS`] runs.
//!
//! A slow command is itself an outage, which postpones a timer that counts from `downtime` or `available_since`. After a refusal,
//! that is still the same timer.
//!
//! Only futile runs are followed by a pause, or raise an alarm.

use std::{format, mem, string::String, time::Duration};

use tokio::time::Instant;

use crate::service::machine::format::Timer;

/// Shorter failures are expected, as while a migration creates the timer's table.
pub(super) const ALARM_DELAY: Duration = Duration::from_secs(10);
/// A new leader watches a failure for this long, even if it has lasted under its predecessors.
const MIN_ALARM_DELAY: Duration = Duration::from_secs(1);
/// Ends a loop that changes the state, which nothing else distinguishes from a backlog.
const MAX_REPEATS: u32 = 10_000;
/// A few errors in a row must not slow a backlog.
const FUTILE_RUNS_WITHOUT_PAUSE: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// A fix takes effect within this time. A much longer pause would count as an outage.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Other commands of the timer end a failure only after this long, because the failing one may return.
const RECOVERY: Duration = Duration::from_secs(3);
/// Digests are compared after this many repeats, and then at either interval.
const FIRST_COMPARISON: u32 = 16;
const COMPARISON_RUNS: u32 = 1_000;
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// One execution of the timer's command.
pub(super) struct Run {
    pub(super) timer: Timer,
    /// Whether the timer's time was the moment at which it was read.
    pub(super) follows_clock: bool,
    pub(super) began: Instant,
    pub(super) refusal: Option<String>,
    /// The result of a comparison of digests, if one has ended since the last run.
    pub(super) has_effect: Option<bool>,
}

impl Run {
    fn repeats(&self, earlier: &Timer) -> bool {
        self.timer.command == earlier.command && (self.follows_clock || self.timer.at_ms == earlier.at_ms)
    }
}

#[derive(Default)]
pub(super) struct Verdict {
    pub(super) pause: Duration,
    pub(super) alarm: Option<String>,
}

/// The runs since the timer was last seen to be neither due nor [postponed](Self::is_postponed).
pub(super) struct Streak {
    /// How long it may have lasted under earlier leaders.
    inherited: Duration,
    last: Option<Timer>,
    was_refused: bool,
    /// Whether an outage was recorded after the timer had last been read.
    is_after_outage: bool,
    /// The timer to which outages have moved the last one, after its command was refused.
    postponed: Option<Timer>,
    repeats: u32,
    /// The repeats with exactly the same time. A long backlog may be due `now`.
    exact_repeats: u32,
    compared_at: Instant,
    uncompared_runs: u32,
    /// Whether the latest comparison has found no effect.
    is_inert: bool,
    failure: Option<Failure>,
}

struct Failure {
    timer: Timer,
    why: String,
    since: Instant,
    latest: Instant,
    runs: u32,
}

impl Streak {
    pub(super) const fn new(now: Instant, inherited: Duration) -> Self {
        Self {
            inherited,
            last: None,
            was_refused: false,
            is_after_outage: false,
            postponed: None,
            repeats: 0,
            exact_repeats: 0,
            compared_at: now,
            uncompared_runs: 0,
            is_inert: false,
            failure: None,
        }
    }

    pub(super) const fn note_outage(&mut self) {
        self.is_after_outage = true;
    }

    /// Takes each reading of the timer. Returns whether it is the refused one, which only outages have moved.
    pub(super) fn is_postponed(&mut self, timer: &Timer) -> bool {
        if mem::take(&mut self.is_after_outage)
            && self.was_refused
            && self.last.as_ref().is_some_and(|last| last.command == timer.command)
        {
            self.postponed = Some(timer.clone());
        }
        self.postponed.as_ref() == Some(timer)
    }

    /// Whether the digests before and after the next run should be compared.
    pub(super) fn wants_comparison(&self, now: Instant) -> bool {
        // Repeated refusals need no further evidence.
        let is_known_to_fail = self.failure.is_some() && self.repeats > 1;
        self.is_inert
            || (!is_known_to_fail
                && (self.repeats == FIRST_COMPARISON
                    || self.uncompared_runs >= COMPARISON_RUNS
                    || now >= self.compared_at + COMPARISON_INTERVAL))
    }

    pub(super) fn judge(&mut self, run: Run, now: Instant) -> Verdict {
        let is_same = self.last.as_ref() == Some(&run.timer);
        self.exact_repeats = if is_same { self.exact_repeats.saturating_add(1) } else { 1 };
        let earlier = [self.last.replace(run.timer.clone()), self.postponed.take()];
        let is_repeat = earlier.iter().flatten().any(|earlier| run.repeats(earlier));
        self.was_refused = run.refusal.is_some();
        self.repeats = if is_repeat { self.repeats.saturating_add(1) } else { 1 };
        self.uncompared_runs = self.uncompared_runs.saturating_add(1);
        if let Some(has_effect) = run.has_effect {
            self.is_inert = !has_effect;
            self.compared_at = now;
            self.uncompared_runs = 0;
        }
        let Some(why) = self.futility(&run) else {
            self.failure.take_if(|it| it.timer.command == run.timer.command || now >= it.latest + RECOVERY);
            return Verdict { pause: Duration::ZERO, alarm: self.alarm() };
        };
        let (since, runs) =
            self.failure.as_ref().map_or((run.began, 1), |it| (it.since, it.runs.saturating_add(1)));
        self.failure = Some(Failure { timer: run.timer, why, since, latest: now, runs });
        Verdict { pause: pause_after(runs), alarm: self.alarm() }
    }

    fn futility(&self, run: &Run) -> Option<String> {
        let is_unchanged = self.repeats > 1 || self.failure.as_ref().is_some_and(|it| run.repeats(&it.timer));
        let what = match &run.refusal {
            Some(refusal) if is_unchanged || self.is_inert => format!("is refused ({refusal})"),
            _ if self.is_inert => "changes nothing".into(),
            _ if self.exact_repeats >= MAX_REPEATS => {
                format!("has run {MAX_REPEATS} times without moving or clearing it")
            }
            _ => return None,
        };
        Some(format!(
            "its command {what}, and hides any later deadlines; fix the service, or remove what is due"
        ))
    }

    fn alarm(&self) -> Option<String> {
        let failure = self.failure.as_ref().filter(|failure| failure.runs > 1)?;
        let delay = ALARM_DELAY.saturating_sub(self.inherited).max(MIN_ALARM_DELAY);
        (failure.latest >= failure.since + delay).then(|| failure.why.clone())
    }
}

fn pause_after(futile_runs: u32) -> Duration {
    let Some(doublings) = futile_runs.checked_sub(FUTILE_RUNS_WITHOUT_PAUSE + 1) else {
        return Duration::ZERO;
    };
    MIN_PAUSE.saturating_mul(2_u32.saturating_pow(doublings)).min(MAX_PAUSE)
}
