//! The latency monitor of `LATENCY LATEST` and `LATENCY HISTORY`. Its only event is `command`: a command that
//! took at least `latency-monitor-threshold`, measured as for the slow log.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use crate::settings::Tuned;

/// As in Redis.
const MAX_SAMPLES: usize = 160;

#[derive(Debug)]
pub(crate) struct LatencyMonitor {
    /// In milliseconds; 0 disables the monitor.
    threshold: Tuned,
    spikes: Mutex<Spikes>,
}

#[derive(Debug, Default)]
pub(crate) struct Spikes {
    /// Unix time in seconds, and the highest latency of that second in milliseconds. Oldest first.
    pub(crate) samples: VecDeque<[u64; 2]>,
    /// The highest latency since the last reset, even if its sample was dropped.
    pub(crate) max_millis: u64,
}

impl LatencyMonitor {
    pub(crate) fn new(threshold: Tuned) -> Self {
        Self { threshold, spikes: Mutex::default() }
    }

    pub(crate) fn observe(&self, duration: Duration) {
        let threshold = self.threshold.get();
        if threshold > 0 && duration >= Duration::from_millis(threshold) {
            let second = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            self.spikes().add(second, duration.as_millis() as u64);
        }
    }

    pub(crate) fn spikes(&self) -> MutexGuard<'_, Spikes> {
        self.spikes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spikes {
    fn add(&mut self, second: u64, millis: u64) {
        self.max_millis = self.max_millis.max(millis);
        match self.samples.back_mut() {
            Some([last, highest]) if *last == second => *highest = millis.max(*highest),
            _ => self.samples.push_back([second, millis]),
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_keeps_the_highest_latency_of_each_recent_second() {
        let mut spikes = Spikes::default();
        [50, 70, 60].into_iter().for_each(|millis| spikes.add(0, millis));
        assert_eq!(spikes.samples, [[0, 70]]);
        (1..=200).for_each(|second| spikes.add(second, 10));
        assert_eq!((spikes.samples.len(), spikes.samples[0], spikes.max_millis), (160, [41, 10], 70));
    }
}
