//! The evidence for and against one possible successor.
//!
//! Each report is compared with the leader's own latency at that moment, and the outcomes are accumulated as
//! in a CUSUM test (Page, *Continuous Inspection Schemes*, 1954). Noise that affects all nodes alike makes a
//! rival clearly slower as often as clearly faster. Being slower weighs four times as much, so the chance that
//! noise adds up to a handover falls exponentially with the required evidence, whatever its distribution.

use core::time::Duration;

use super::{pace::smooth, signal::Trial};
use crate::core::config::Config;
use crate::types::Time;

/// A latency is *clearly lower* than another one that exceeds 1.5 times its value by this margin.
const MARGIN: Duration = Duration::from_millis(10);

/// For how many heartbeat intervals a rival must be clearly faster.
const FASTER_HEARTBEATS: u32 = 60;

/// Evidence counts this many times if the leader has never been as fast: distance is the cause, not noise.
const DISTANCE_WEIGHT: u32 = 4;

/// An advantage is discarded after this many election timeouts without a report.
const ADVANTAGE_TIMEOUTS: u32 = 10;

/// The number of consecutive reports that settle a [`Streak`].
const STREAK: i8 = 16;

/// How many of the leader's delays are remembered to excuse a rival's.
const MAX_EXCUSED_DELAYS: u8 = 8;

/// Stricter than [`is_clearly_lower`], so that a move for balance is not reversed for latency.
fn is_about_as_low(latency: Duration, other: Duration) -> bool {
    latency <= other.saturating_add(other / 4).saturating_add(MARGIN / 2)
}

pub(super) fn is_clearly_lower(latency: Duration, than: Duration) -> bool {
    latency.saturating_add(latency / 2).saturating_add(MARGIN) < than
}

/// Whether a rival meets a condition consistently.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Streak(i8);

impl Streak {
    fn note(&mut self, is_met: bool) {
        self.0 = match (is_met, self.0) {
            (true, before) => (before.max(0) + 1).min(STREAK),
            (false, before @ 1..) => (before - 4).max(0),
            (false, before) => (before - 1).max(-STREAK),
        };
    }

    pub(super) const fn is_proven(self) -> bool {
        self.0 == STREAK
    }

    pub(super) const fn is_refuted(self) -> bool {
        self.0 == -STREAK
    }
}

/// The leader's side of a comparison.
#[derive(Clone, Copy, Debug)]
pub(super) struct Benchmark {
    pub(super) current: Duration,
    /// The lowest latency of this leadership.
    pub(super) best: Duration,
    /// A rival gets no credit for being faster than this.
    pub(super) floor: Duration,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Rival {
    /// Whether it reaches a quorum.
    pub(super) reaches: Streak,
    /// Whether it reaches a quorum about as fast as the leader.
    pub(super) keeps_up: Streak,
    /// Each report in which the leader was slower excuses one in which the rival is. On busy machines both are
    /// frequent, and `keeps_up` would otherwise never be settled.
    excused_delays: u8,
    /// For how long it has been clearly faster than the leader, less the evidence to the contrary.
    advantage: Duration,
    /// Its average quorum latency.
    pub(super) latency: Option<Duration>,
    /// The trial that it has passed since the last heartbeat.
    pub(super) passed: Option<Trial>,
    surveyed_at: Option<Time>,
    /// The first survey since its last report.
    unanswered_since: Option<Time>,
    reported_at: Option<Time>,
}

impl Rival {
    /// Whether it leaves surveys unanswered.
    fn is_mute(&self, now: Time, config: &Config) -> bool {
        self.unanswered_since.is_some_and(|since| now.since(since) >= config.election_timeout * 2)
    }

    pub(super) const fn has_advantage(&self) -> bool {
        !self.advantage.is_zero()
    }

    /// Whether it has this percentage of the evidence that a handover for latency requires.
    pub(super) fn is_faster(&self, percent: u32, config: &Config) -> bool {
        self.advantage >= config.heartbeat_interval * FASTER_HEARTBEATS * percent / 100
    }

    /// Whether to send a survey now, which is then recorded: at every heartbeat if `is_urgent`, and otherwise
    /// once per election timeout.
    pub(super) fn take_survey(&mut self, now: Time, is_urgent: bool, config: &Config) -> bool {
        let is_due = is_urgent || self.surveyed_at.is_none_or(|at| now.since(at) >= config.election_timeout);
        if is_due {
            self.surveyed_at = Some(now);
            self.unanswered_since.get_or_insert(now);
        }
        is_due
    }

    /// Discards the evidence in its favor if it has stopped reporting. Its advantage lasts longer, because a
    /// bad link at the leader delays reports too.
    pub(super) fn expire(&mut self, now: Time, config: &Config) {
        if self.is_mute(now, config) {
            self.reaches = Streak(-STREAK);
            self.keeps_up = Streak(-STREAK);
        }
        let limit = config.election_timeout * ADVANTAGE_TIMEOUTS;
        if self.unanswered_since.is_some_and(|since| now.since(since) >= limit) {
            self.advantage = Duration::ZERO;
        }
    }

    /// Records a report, and returns whether the trial was passed.
    pub(super) fn on_report(
        &mut self,
        now: Time,
        (trial, took): (Trial, Option<Duration>),
        leader: Benchmark,
        config: &Config,
    ) -> bool {
        let since_last = self.reported_at.replace(now).map_or(config.heartbeat_interval, |at| now.since(at));
        self.unanswered_since = None;
        let has_passed = if trial == Trial::Rehearsal {
            // Phase 1 takes two syncs and a round trip, and must end before other voters start an election.
            took.is_some_and(|took| took * 2 <= config.election_timeout + self.latency.unwrap_or_default())
        } else {
            // A single report must not weigh much, unless a stall has made reports rare.
            let stall = leader.current.max(took.unwrap_or_default()).min(config.election_timeout * 2);
            self.compare(took, leader, since_last.min(stall.max(config.heartbeat_interval * 2)));
            self.advantage = self.advantage.min(config.heartbeat_interval * FASTER_HEARTBEATS * 2);
            took.is_some()
        };
        self.passed = has_passed.then_some(trial);
        has_passed
    }

    fn compare(&mut self, took: Option<Duration>, leader: Benchmark, weight: Duration) {
        self.reaches.note(took.is_some());
        match took {
            Some(took) if is_about_as_low(took, leader.current) => {
                let is_leader_delayed = !is_about_as_low(leader.current, took);
                self.excused_delays =
                    MAX_EXCUSED_DELAYS.min(self.excused_delays + u8::from(is_leader_delayed));
                self.keeps_up.note(true);
            }
            Some(_) if self.excused_delays > 0 => self.excused_delays -= 1,
            _ => self.keeps_up.note(false),
        }
        if let Some(took) = took {
            self.latency = Some(smooth(self.latency.unwrap_or(took), took));
        }
        self.advantage = match took.map(|took| (took, took.max(leader.floor))) {
            Some((_, credited)) if is_clearly_lower(credited, leader.best.min(leader.current)) => {
                self.advantage + weight * DISTANCE_WEIGHT
            }
            Some((_, credited)) if is_clearly_lower(credited, leader.current) => self.advantage + weight,
            Some((took, _)) if !is_clearly_lower(leader.current, took) => {
                self.advantage.saturating_sub(weight / 4)
            }
            _ => self.advantage.saturating_sub(weight * 4),
        };
    }
}
