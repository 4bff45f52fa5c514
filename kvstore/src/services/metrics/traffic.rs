//! The command rates and latencies of the last minute, for the web page.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use kvstore_engine::Flags;
use paxos::metrics::HistogramSnapshot;
use serde::{Deserialize, Serialize};

use super::counters::CommandMetrics;
use crate::services::catalog::Catalog;

const SECONDS_KEPT: usize = 60;

/// The traffic of one node during one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Read commands per second.
    pub reads: f64,
    /// Write commands per second.
    pub writes: f64,
    /// The median latency of the most frequent command, in milliseconds.
    pub p50_ms: f64,
    /// Its 99th percentile.
    pub p99_ms: f64,
}

/// Oldest first.
#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<VecDeque<Second>>);

impl Traffic {
    pub(crate) fn recent(&self) -> Vec<Second> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    /// Takes a sample every second. Never returns.
    pub(crate) async fn run(&self, commands: &[CommandMetrics], catalog: &Catalog) {
        let mut meter = Meter::new(commands, catalog.iter().map(|spec| spec.flags).collect());
        loop {
            let began = Instant::now();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            kept.push_back(meter.read(commands, began.elapsed()));
            if kept.len() > SECONDS_KEPT {
                kept.pop_front();
            }
        }
    }
}

/// Each command's flags, and its histogram at the end of the previous second.
struct Meter {
    flags: Vec<Flags>,
    durations: Vec<HistogramSnapshot>,
}

impl Meter {
    fn new(commands: &[CommandMetrics], flags: Vec<Flags>) -> Self {
        Self { flags, durations: commands.iter().map(|command| command.duration.snapshot()).collect() }
    }

    /// The traffic since the previous call, which was `elapsed` ago.
    fn read(&mut self, commands: &[CommandMetrics], elapsed: Duration) -> Second {
        let (mut second, mut most_calls) = (Second::default(), 0);
        for ((command, flags), earlier) in commands.iter().zip(&self.flags).zip(&mut self.durations) {
            if command.calls() == earlier.count {
                continue;
            }
            let now = command.duration.snapshot();
            let recent = now.since(earlier);
            *earlier = now;
            let rate = recent.count as f64 / elapsed.as_secs_f64();
            second.reads += if flags.has(Flags::READONLY) { rate } else { 0.0 };
            second.writes += if flags.has(Flags::WRITE) { rate } else { 0.0 };
            if recent.count > most_calls {
                most_calls = recent.count;
                (second.p50_ms, second.p99_ms) = (recent.quantile(0.5) * 1e3, recent.quantile(0.99) * 1e3);
            }
        }
        second
    }
}

#[cfg(test)]
mod tests {
    use super::{super::counters::Metrics, *};

    #[test]
    fn each_second_has_the_latency_of_its_own_busiest_command() {
        let commands = Metrics::new(["get", "set"]).commands;
        let mut meter = Meter::new(&commands, vec![Flags::READONLY, Flags::WRITE]);
        let mut second = |gets, sets| {
            commands[0].count(false, Duration::from_micros(100), gets);
            commands[1].count(false, Duration::from_millis(50), sets);
            meter.read(&commands, Duration::from_secs(2))
        };
        let (mostly_reads, mostly_writes) = (second(20, 10), second(10, 40));
        assert_eq!([mostly_reads, mostly_writes].map(|it| (it.reads, it.writes)), [(10.0, 5.0), (5.0, 20.0)]);
        assert!((0.01..1.0).contains(&mostly_reads.p99_ms), "{mostly_reads:?}");
        assert!((20.0..200.0).contains(&mostly_writes.p99_ms), "{mostly_writes:?}");
        assert_eq!(second(0, 0), Second::default());
    }
}
