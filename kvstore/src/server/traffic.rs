//! What this node's clients have done in the last minute, second by second.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use paxos::metrics::HistogramSnapshot;
use serde::{Deserialize, Serialize};

use super::{Shared, metrics::CommandMetrics};
use crate::commands::Flags;

/// So many seconds are kept.
const KEPT: usize = 60;

/// One second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Commands that only read.
    pub reads: f64,
    /// Commands that may write.
    pub writes: f64,
    /// Half of the calls of the most used command took less, in milliseconds.
    pub p50_ms: f64,
    /// 99 of 100 calls of it took less.
    pub p99_ms: f64,
}

/// The last minute, the newest second last.
#[derive(Debug, Default)]
pub(super) struct Traffic(Mutex<VecDeque<Second>>);

impl Traffic {
    pub(super) fn recent(&self) -> Vec<Second> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }
}

/// What had been counted of each command at the end of the last second.
struct Meter {
    flags: Vec<Flags>,
    durations: Vec<HistogramSnapshot>,
}

impl Meter {
    fn new(commands: &[CommandMetrics], flags: Vec<Flags>) -> Self {
        Self { flags, durations: commands.iter().map(|command| command.duration.snapshot()).collect() }
    }

    /// What has been counted since the last call, which was so long ago.
    fn read(&mut self, commands: &[CommandMetrics], elapsed: Duration) -> Second {
        let (mut second, mut most_calls) = (Second::default(), 0);
        for ((command, flags), earlier) in commands.iter().zip(&self.flags).zip(&mut self.durations) {
            if command.done.get() + command.failed.get() == earlier.count {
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

/// Looks every second at what has been counted of the commands, which have these flags. Never ends.
pub(super) async fn watch(shared: &Shared, flags: Vec<Flags>) {
    let mut meter = Meter::new(&shared.metrics.commands, flags);
    loop {
        let began = Instant::now();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let second = meter.read(&shared.metrics.commands, began.elapsed());
        let mut kept = shared.traffic.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.push_back(second);
        if kept.len() > KEPT {
            kept.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::metrics::Metrics, *};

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
