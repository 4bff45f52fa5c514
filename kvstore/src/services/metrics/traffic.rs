//! The command rates and latencies of the last minute, for the web page.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use kvstore_engine::Flags;
use paxos::metrics::HistogramSnapshot;
use paxos_server::admin::Second;
use tokio::time::Instant;

use super::counters::CommandMetrics;
use crate::{
    cluster::{Load, Peers},
    services::catalog::Catalog,
};

const SECONDS_KEPT: usize = 60;

#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<VecDeque<Sample>>);

#[derive(Clone, Copy, Debug)]
struct Sample {
    second: Second,
    own: Load,
    /// The load of all nodes. Each node records it, so that a dead node's traffic stays in the history.
    cluster: Load,
}

impl Traffic {
    /// Oldest first.
    fn samples(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's traffic, oldest first.
    pub(crate) fn recent(&self) -> Vec<Second> {
        self.samples().iter().map(|sample| sample.second).collect()
    }

    /// This node's load during the last second.
    pub(crate) fn load(&self) -> Load {
        self.samples().back().map_or_default(|sample| sample.own)
    }

    /// The load of the whole cluster in each second, oldest first.
    pub(crate) fn cluster_history(&self) -> Vec<Load> {
        self.samples().iter().map(|sample| sample.cluster).collect()
    }

    /// Takes a sample every second. `lookups` returns the total hits and misses so far. Never returns.
    pub(crate) async fn run(
        &self,
        commands: &[CommandMetrics],
        catalog: &Catalog,
        peers: &Peers,
        lookups: impl Fn() -> [u64; 2],
    ) {
        let mut meter = Meter::new(commands, catalog.iter().map(|spec| spec.flags).collect());
        loop {
            let began = Instant::now();
            let before = lookups();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let elapsed = began.elapsed();
            let after = lookups();
            let second = meter.read(commands, elapsed);
            let [hits, misses] =
                [0, 1].map(|at| after[at].saturating_sub(before[at]) as f64 / elapsed.as_secs_f64());
            let [reads, writes, p99_micros, hits, misses] =
                [second.reads, second.writes, second.p99_ms * 1e3, hits, misses].map(|it| it.round() as u32);
            let own = Load { reads, writes, p99_micros, hits, misses };
            let cluster = [own, peers.load()].into_iter().sum();
            let mut samples = self.samples();
            samples.push_back(Sample { second, own, cluster });
            if samples.len() > SECONDS_KEPT {
                samples.pop_front();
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
        let mut second = Second::default();
        let mut most_calls = 0;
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
                second.p50_ms = recent.quantile(0.5) * 1e3;
                second.p99_ms = recent.quantile(0.99) * 1e3;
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
        let mostly_reads = second(20, 10);
        let mostly_writes = second(10, 40);
        assert_eq!([mostly_reads, mostly_writes].map(|it| (it.reads, it.writes)), [(10.0, 5.0), (5.0, 20.0)]);
        assert!((0.01..1.0).contains(&mostly_reads.p99_ms), "{mostly_reads:?}");
        assert!((20.0..200.0).contains(&mostly_writes.p99_ms), "{mostly_writes:?}");
        assert_eq!(second(0, 0), Second::default());
    }
}
