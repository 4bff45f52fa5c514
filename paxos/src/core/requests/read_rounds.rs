//! Paces the rounds that obtain a read index: a leader's heartbeat rounds, and a follower's `ReadIndex`
//! requests.
//!
//! A read can join only a round that has not been sent. On a fast network it waits for the round in flight, so
//! that many reads share the next one. On a slow network that wait would double its latency, so rounds overlap.
//!
//! That happens if a round trip takes over a hundredth of the heartbeat interval: about 16 start per round trip,
//! and at most 48.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::core::Config;
use crate::types::Time;

/// Maximum number of rounds in flight. It is below the number of heartbeats whose send times a leader retains,
/// so that the replies still renew its lease.
const MAX_ROUNDS: usize = 48;

/// Under constant load, about this many rounds start per round trip.
const ROUNDS_PER_TRIP: u32 = 16;

/// The rounds in flight, oldest first. Their numbers increase.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ReadRounds<T>(VecDeque<Round<T>>);

#[derive(Clone, Debug, Hash)]
struct Round<T> {
    number: u64,
    began: Time,
    reads: T,
}

impl<T> Default for ReadRounds<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> ReadRounds<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The earliest time for another round, or `None` if one must end first. The time spanned by the rounds in
    /// flight stands in for the round-trip time.
    pub(crate) fn next_at(&self, config: &Config) -> Option<Time> {
        let (Some(oldest), Some(newest)) = (self.0.front(), self.0.back()) else {
            return Some(Time::default());
        };
        let gap = (newest.began.since(oldest.began) / ROUNDS_PER_TRIP).max(min_gap(config));
        (self.0.len() < MAX_ROUNDS).then(|| newest.began.plus(gap))
    }

    pub(crate) fn may_start(&self, now: Time, config: &Config) -> bool {
        self.next_at(config).is_some_and(|at| at <= now)
    }

    pub(crate) fn start(&mut self, number: u64, now: Time, reads: T) {
        self.0.push_back(Round { number, began: now, reads });
    }

    pub(crate) fn oldest(&self) -> Option<(u64, &T)> {
        self.0.front().map(|round| (round.number, &round.reads))
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.0.iter().any(|round| round.number == number)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|round| &mut round.reads)
    }

    pub(crate) fn end_oldest(&mut self) -> Option<T> {
        Some(self.0.pop_front()?.reads)
    }

    /// Ends the rounds up to `number`. An answer to one round is valid for the earlier ones, whose reads had
    /// all begun when it was sent.
    pub(crate) fn end_upto(&mut self, number: u64) -> impl Iterator<Item = T> {
        let ends = move |round: &mut Round<T>| round.number <= number;
        core::iter::from_fn(move || Some(self.0.pop_front_if(ends)?.reads))
    }
}

/// Rounds overlap only if a round trip takes longer than this: 1 ms by default.
fn min_gap(config: &Config) -> Duration {
    config.heartbeat_interval / 100
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The start times of the rounds during one second of constant load, in microseconds.
    fn starts(round_trip: u64) -> Vec<u64> {
        let mut rounds = ReadRounds::default();
        let mut starts = Vec::new();
        let config = Config::default();
        for micros in (0..1_000_000_u64).step_by(50) {
            let now = Time::at(Duration::from_micros(micros));
            if let Some(answered) = micros.checked_sub(round_trip) {
                rounds.end_upto(answered).for_each(drop);
            }
            if rounds.may_start(now, &config) {
                rounds.start(micros, now, ());
                starts.push(micros);
            }
        }
        starts
    }

    fn gaps(starts: &[u64]) -> impl Iterator<Item = u64> {
        starts.windows(2).map(|pair| pair[1] - pair[0])
    }

    #[test]
    fn rounds_do_not_overlap_on_a_fast_network() {
        assert!(gaps(&starts(300)).all(|gap| gap == 300));
    }

    #[test]
    fn on_a_slow_network_a_read_waits_for_a_small_part_of_a_round_trip() {
        assert!(gaps(&starts(60_000)).all(|gap| (1_000..=3_800).contains(&gap)));
    }

    #[test]
    fn unanswered_rounds_are_bounded() {
        assert_eq!(starts(u64::MAX).len(), MAX_ROUNDS);
    }
}
