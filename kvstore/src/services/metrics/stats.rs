//! The statistics of `INFO`. `CONFIG RESETSTAT` only records a baseline to subtract from the counters,
//! because Prometheus reads the same counters and needs them to be monotonic.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::metrics::HistogramSnapshot;

use super::counters::CommandMetrics;
use crate::services::events::EventFilter;

const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Stats {
    filter: Arc<EventFilter>,
    baseline: Mutex<Baseline>,
    peak_memory: AtomicU64,
}

#[derive(Debug, Default)]
struct Baseline {
    counters: BTreeMap<&'static str, u64>,
    commands: BTreeMap<&'static str, CommandStats>,
}

#[derive(Debug)]
pub(crate) struct CommandStats {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    pub(crate) durations: HistogramSnapshot,
}

impl CommandStats {
    fn of(command: &CommandMetrics) -> Self {
        Self { calls: command.calls(), failed: command.failed.get(), durations: command.duration.snapshot() }
    }
}

impl Stats {
    pub(crate) fn new(filter: Arc<EventFilter>) -> Self {
        Self { filter, baseline: Mutex::default(), peak_memory: AtomicU64::default() }
    }

    /// The hits of the reads that this node has served since startup.
    pub(crate) fn keyspace_hits(&self) -> u64 {
        self.filter.feed().lookups().hits()
    }

    pub(crate) fn keyspace_misses(&self) -> u64 {
        self.filter.feed().lookups().misses()
    }

    /// Records the current values of the counters and command statistics as the new baseline.
    pub(crate) fn reset(&self, counters: BTreeMap<&'static str, u64>, commands: &[CommandMetrics]) {
        let commands = commands.iter().map(|command| (command.name, CommandStats::of(command))).collect();
        *self.baseline() = Baseline { counters, commands };
        self.peak_memory.store(0, Relaxed);
    }

    /// How much the counter `name`, which is now at `value`, has grown since the last reset.
    pub(crate) fn since_reset(&self, name: &str, value: u64) -> u64 {
        value.saturating_sub(self.baseline().counters.get(name).copied().unwrap_or_default())
    }

    /// The statistics of the commands that were called since the last reset.
    pub(crate) fn commands(&self, commands: &[CommandMetrics]) -> Vec<(&'static str, CommandStats)> {
        let baseline = self.baseline();
        let since_reset = |command: &CommandMetrics| {
            let mut stats = CommandStats::of(command);
            if let Some(before) = baseline.commands.get(command.name) {
                stats.calls = stats.calls.saturating_sub(before.calls);
                stats.failed = stats.failed.saturating_sub(before.failed);
                stats.durations = stats.durations.since(&before.durations);
            }
            (stats.calls > 0).then_some((command.name, stats))
        };
        commands.iter().filter(|command| command.calls() > 0).filter_map(since_reset).collect()
    }

    /// Records the memory in use now, and returns the peak since the last reset.
    pub(crate) fn observe_memory(&self, used: u64) -> u64 {
        self.peak_memory.fetch_max(used, Relaxed).max(used)
    }

    /// Never returns.
    pub(crate) async fn sample_memory(&self, used: impl Fn() -> u64) {
        loop {
            self.observe_memory(used());
            tokio::time::sleep(MEMORY_SAMPLE_INTERVAL).await;
        }
    }

    fn baseline(&self) -> MutexGuard<'_, Baseline> {
        self.baseline.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
