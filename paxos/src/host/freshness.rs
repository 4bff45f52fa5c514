//! Bounds the staleness of the local state, for [`Read::Bounded`](super::Read::Bounded).
//!
//! A read index that is requested at time `t` covers every write acknowledged before `t`. Once it is applied,
//! the state is *fresh as of* `t`. Only this node's monotonic clock is involved. While bounded reads arrive,
//! the host requests read indexes in the background, one at a time, so that the reads need not.

use std::time::Duration;

use crate::{
    core::{Input, Token},
    planted::{self, Bug},
    types::{Slot, Time},
};

/// Refreshing stops this long after the last bounded read, so that the group can quiesce.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// A tighter bound causes no refreshing, which would cost more than it saves.
const MIN_BOUND: Duration = Duration::from_millis(10);

/// The state stays within a bound as long as a read index takes at most half of it.
const REFRESHES_PER_BOUND: u32 = 3;

#[derive(Default)]
pub(super) struct Freshness {
    /// The machine has applied every write that was acknowledged before this time.
    as_of: Option<Time>,
    demand: Option<Demand>,
    /// When the last read index was requested.
    requested_at: Option<Time>,
    refresh: Refresh,
}

/// The tightest bound of recent reads.
#[derive(Clone, Copy)]
struct Demand {
    bound: Duration,
    until: Time,
}

/// The progress of the last read index.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Refresh {
    #[default]
    Done,
    Requested(Token),
    Applying(Slot),
}

impl Freshness {
    /// Notes a read, and returns whether the local state satisfies its bound.
    pub(super) fn admits(&mut self, now: Time, bound: Duration) -> bool {
        if bound >= MIN_BOUND && self.demand.is_none_or(|demand| bound <= demand.bound) {
            self.demand = Some(Demand { bound, until: now.plus(IDLE_TIMEOUT) });
        }
        self.as_of.is_some_and(|as_of| now.since(as_of) < bound)
    }

    /// Returns the input for the replica that is due, if any.
    pub(super) fn poll(&mut self, now: Time, next_token: impl FnOnce() -> Token) -> Option<Input> {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return None;
        }
        if self.demand.take_if(|demand| demand.until <= now).is_some() {
            let Refresh::Requested(token) = self.refresh else { return None };
            self.refresh = Refresh::Done;
            return Some(Input::Cancel { token });
        }
        let token = next_token();
        self.requested_at = Some(now);
        self.refresh = Refresh::Requested(token);
        Some(Input::Read { token })
    }

    /// When [`poll`](Self::poll) has work.
    pub(super) fn deadline(&self) -> Option<Time> {
        let Demand { bound, until } = self.demand?;
        if self.refresh != Refresh::Done {
            return Some(until);
        }
        Some(self.requested_at.map_or(Time::default(), |at| at.plus(bound / REFRESHES_PER_BOUND)).min(until))
    }

    /// Handles the replica's answer to any read: its read index, or `None` if it was rejected.
    pub(super) fn on_answer(&mut self, token: Token, index: Option<Slot>) {
        if self.refresh == Refresh::Requested(token) {
            self.refresh = index.map_or(Refresh::Done, Refresh::Applying);
        }
    }

    pub(super) fn on_applied(&mut self, applied: Slot) {
        if let Refresh::Applying(index) = self.refresh
            && (index <= applied || planted::is(Bug::FreshBeforeApplied))
        {
            self.as_of = self.requested_at;
            self.refresh = Refresh::Done;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_millis(900);
    const TOKEN: Token = Token(7);

    const fn at(millis: u64) -> Time {
        Time::at(Duration::from_millis(millis))
    }

    /// Its first read index was requested at 100 ms.
    fn refreshing() -> Freshness {
        let mut freshness = Freshness::default();
        assert!(!freshness.admits(at(100), BOUND));
        assert!(matches!(freshness.poll(at(100), || TOKEN), Some(Input::Read { token: TOKEN })));
        freshness
    }

    #[test]
    fn staleness_counts_from_the_request_of_an_applied_read_index() {
        let mut freshness = refreshing();
        freshness.on_answer(Token(8), Some(Slot(1)));
        freshness.on_applied(Slot(1));
        freshness.on_answer(TOKEN, Some(Slot(5)));
        freshness.on_applied(Slot(4));
        assert!(!freshness.admits(at(500), BOUND));
        freshness.on_applied(Slot(5));
        assert!(freshness.admits(at(999), BOUND));
        assert!(!freshness.admits(at(1_000), BOUND));
        assert!(freshness.poll(at(1_000), || TOKEN).is_some());
    }

    #[test]
    fn the_tightest_bound_sets_the_interval_and_a_rejection_waits_for_it() {
        let mut freshness = refreshing();
        assert!(freshness.poll(at(10_000), || TOKEN).is_none(), "one request at a time");
        freshness.on_answer(TOKEN, None);
        assert_eq!(freshness.deadline(), Some(at(400)));
        for bound in [BOUND / 3, Duration::MAX, Duration::ZERO] {
            assert!(!freshness.admits(at(150), bound));
            assert_eq!(freshness.deadline(), Some(at(200)));
        }
    }

    #[test]
    fn refreshing_ends_when_the_reads_do() {
        let mut freshness = refreshing();
        assert_eq!(freshness.deadline(), Some(at(60_100)));
        assert!(matches!(freshness.poll(at(60_100), || TOKEN), Some(Input::Cancel { token: TOKEN })));
        assert_eq!(freshness.deadline(), None);
    }
}
