//! How far the target is behind the source, and whether the cutover is complete.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use indicatif::HumanBytes;

use super::event::{Applied, Sample};
use crate::admin::backup::keys;

/// How long the source must be free of writes before the cutover completes.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// A sample older than this is too stale to show the source's current state.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(2);
/// The target counts as in sync below this lag.
const MAX_SYNC_LAG: Duration = Duration::from_secs(1);
/// The capacity of `Shard::backlog`. While the backlog is full, the lag is overestimated.
const MAX_BACKLOG_SAMPLES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Progress {
    shards: Vec<Shard>,
    keys: u64,
    changes: u64,
    updates: u64,
    /// The source must be quiet after this time. `None` until the operator asks for the cutover.
    cutover: Option<Instant>,
}

#[derive(Debug, Default)]
struct Shard {
    /// `None` while the link is down.
    replication_id: Option<String>,
    /// The offset up to which the target has applied the stream; `None` until the snapshot is loaded.
    applied: Option<u64>,
    latest: Option<Sample>,
    /// When the source was first seen at each offset that the target has not reached.
    backlog: VecDeque<(Instant, u64)>,
    /// The earliest sample that was taken after both the request for the cutover and the latest write.
    quiet_since: Option<Sample>,
}

impl Progress {
    pub(super) fn new(shards: usize) -> Self {
        let shards = (0..shards).map(|_| Shard::default()).collect();
        Self { shards, keys: 0, changes: 0, updates: 0, cutover: None }
    }

    pub(super) const fn changes(&self) -> u64 {
        self.changes
    }

    /// How many of the changes were not of a kind that expiry on the source causes.
    pub(super) const fn updates(&self) -> u64 {
        self.updates
    }

    /// The offset up to which the target has applied a shard's stream.
    pub(super) fn offset(&self, shard: usize) -> u64 {
        self.shards[shard].applied.unwrap_or_default()
    }

    pub(super) const fn is_cutting_over(&self) -> bool {
        self.cutover.is_some()
    }

    /// Starts to wait for a quiet period that begins after `now`.
    pub(super) fn request_cutover(&mut self, now: Instant) {
        self.cutover = Some(now);
        self.shards.iter_mut().for_each(|shard| shard.quiet_since = None);
    }

    /// Records the ID of the stream that a shard's link carries, or `None` if the link is down.
    pub(super) fn set_link(&mut self, shard: usize, replication_id: Option<String>) {
        let shard = &mut self.shards[shard];
        shard.replication_id = replication_id;
        shard.latest = None;
        shard.quiet_since = None;
    }

    pub(super) fn record_applied(&mut self, shard: usize, applied: Applied) {
        self.keys += applied.keys;
        self.changes += applied.changes;
        self.updates += applied.updates;
        let shard = &mut self.shards[shard];
        shard.applied = applied.offset.or(shard.applied);
        while shard.backlog.front().is_some_and(|(_, offset)| Some(*offset) <= shard.applied) {
            shard.backlog.pop_front();
        }
    }

    pub(super) fn record_sample(&mut self, shard: usize, sample: Sample) {
        let shard = &mut self.shards[shard];
        // The offsets of another stream, such as that of a restarted source, are not comparable.
        if shard.replication_id.as_ref() != Some(&sample.replication_id) {
            shard.latest = None;
            shard.quiet_since = None;
            return;
        }
        if Some(sample.offset) > shard.backlog.back().map(|(_, offset)| *offset).or(shard.applied) {
            let at = match shard.backlog.len() {
                MAX_BACKLOG_SAMPLES => shard.backlog.pop_back().map_or(sample.at, |(at, _)| at),
                _ => sample.at,
            };
            shard.backlog.push_back((at, sample.offset));
        }
        if self.cutover.is_some_and(|cutover| sample.at >= cutover)
            && shard.quiet_since.as_ref().is_none_or(|quiet| quiet.writes != sample.writes)
        {
            shard.quiet_since = Some(sample.clone());
        }
        shard.latest = Some(sample);
    }

    /// Whether the writes on every shard have stopped, and the target has applied all of them.
    pub(super) fn is_complete(&self, now: Instant) -> bool {
        self.shards.iter().all(|shard| {
            shard.is_current(now)
                && shard.is_quiet()
                && shard.quiet_since.as_ref().is_some_and(|quiet| shard.applied >= Some(quiet.offset))
        })
    }

    /// One line for the operator.
    pub(super) fn status(&self, now: Instant) -> String {
        if self.shards.iter().any(|shard| shard.applied.is_none()) {
            return format!("loading the snapshot: {}", keys(self.keys));
        }
        if !self.shards.iter().all(|shard| shard.is_current(now)) {
            return format!("waiting for the source: lag unknown, {} changes applied", self.changes);
        }
        let oldest = self.shards.iter().filter_map(|shard| shard.backlog.front()).map(|(at, _)| *at).min();
        let lag = oldest.map_or(Duration::ZERO, |oldest| now.saturating_duration_since(oldest));
        let state = if self.is_cutting_over() && !self.shards.iter().all(Shard::is_quiet) {
            "waiting for the writes on the source to stop"
        } else if lag >= MAX_SYNC_LAG {
            "catching up"
        } else {
            "in sync"
        };
        let bytes = HumanBytes(self.shards.iter().map(Shard::bytes_behind).sum());
        format!("{state}: lag {:.1} s ({bytes}), {} changes applied", lag.as_secs_f64(), self.changes)
    }
}

impl Shard {
    fn is_current(&self, now: Instant) -> bool {
        self.latest.as_ref().is_some_and(|latest| now.saturating_duration_since(latest.at) <= MAX_SAMPLE_AGE)
    }

    fn is_quiet(&self) -> bool {
        let samples = self.quiet_since.as_ref().zip(self.latest.as_ref());
        samples.is_some_and(|(first, latest)| latest.at.saturating_duration_since(first.at) >= QUIET_PERIOD)
    }

    fn bytes_behind(&self) -> u64 {
        self.backlog.back().map_or(0, |(_, offset)| offset - self.applied.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One shard whose snapshot at offset 100 is loaded. Times are in seconds.
    struct Scenario {
        progress: Progress,
        start: Instant,
    }

    impl Scenario {
        fn new() -> Self {
            let mut scenario = Self { progress: Progress::new(1), start: Instant::now() };
            scenario.progress.set_link(0, Some("a".into()));
            scenario.apply(100);
            scenario
        }

        fn at(&self, time: u64) -> Instant {
            self.start + Duration::from_secs(time)
        }

        fn apply(&mut self, offset: u64) {
            self.progress
                .record_applied(0, Applied { keys: 0, changes: 1, updates: 1, offset: Some(offset) });
        }

        /// Returns whether the cutover is complete.
        fn sample(&mut self, time: u64, id: &str, offset: u64, writes: u64) -> bool {
            let at = self.at(time);
            self.progress
                .record_sample(0, Sample { at, replication_id: id.into(), offset, writes: (writes, 0) });
            self.progress.is_complete(at)
        }
    }

    #[test]
    fn the_lag_is_the_age_of_the_oldest_change_that_is_not_applied() {
        let mut it = Scenario::new();
        it.sample(1, "a", 200, 1);
        it.sample(4, "a", 300, 2);
        assert_eq!(it.progress.status(it.at(4)), "catching up: lag 3.0 s (200 B), 1 changes applied");
        it.apply(250);
        assert_eq!(it.progress.status(it.at(4)), "in sync: lag 0.0 s (50 B), 2 changes applied");
        assert!(it.progress.status(it.at(9)).starts_with("waiting for the source"));
    }

    #[test]
    fn the_cutover_waits_until_the_writes_have_stopped_and_are_applied() {
        let mut it = Scenario::new();
        assert!(!it.sample(0, "a", 100, 0) && !it.sample(2, "a", 100, 0), "not requested");
        it.progress.request_cutover(it.at(3));
        assert!(!it.sample(3, "a", 100, 0));
        it.apply(200);
        assert!(!it.sample(4, "a", 200, 1), "a client has written");
        assert!(!it.sample(5, "a", 300, 2) && !it.sample(6, "a", 300, 2), "the target is behind");
        it.apply(300);
        assert!(it.sample(7, "a", 350, 2), "expiry on the source does not delay the cutover");
        assert!(!it.progress.is_complete(it.at(10)), "the source has stopped answering");
    }

    #[test]
    fn a_restarted_source_does_not_complete_the_cutover() {
        let mut it = Scenario::new();
        it.progress.request_cutover(it.at(0));
        assert!(!it.sample(1, "b", 0, 0) && !it.sample(3, "b", 0, 0));
    }
}
