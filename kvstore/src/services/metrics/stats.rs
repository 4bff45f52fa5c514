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

use paxos::metrics::{Counter, HistogramSnapshot};

use super::counters::CommandMetrics;
use crate::{
    resp::write,
    services::{
        catalog::{Catalog, CommandSpec},
        events::EventFilter,
    },
};

const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Scripts can invent error codes, so their number and length are limited.
const MAX_ERROR_CODES: usize = 128;
const MAX_ERROR_CODE_BYTES: usize = 32;

#[derive(Debug)]
pub(crate) struct Stats {
    filter: Arc<EventFilter>,
    /// In the order of the catalog.
    details: Vec<Details>,
    /// The number of error replies since the last reset, by their first word.
    errors: Mutex<BTreeMap<String, u64>>,
    baseline: Mutex<Baseline>,
    peak_memory: AtomicU64,
}

/// The parts of a command's [`CommandMetrics`] that `INFO` reports separately.
#[derive(Debug)]
struct Details {
    /// The failed calls that were never executed.
    rejected: Counter,
    subcommands: Vec<CommandMetrics>,
}

#[derive(Debug, Default)]
struct Baseline {
    counters: BTreeMap<&'static str, u64>,
    commands: BTreeMap<String, CommandStats>,
}

#[derive(Debug)]
pub(crate) struct CommandStats {
    /// Excludes the rejected calls, as does `failed`.
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    pub(crate) rejected: u64,
    pub(crate) durations: HistogramSnapshot,
}

impl CommandStats {
    fn of(command: &CommandMetrics, rejected: u64) -> Self {
        let [calls, failed] = [command.calls(), command.failed.get()].map(|all| all.saturating_sub(rejected));
        Self { calls, failed, rejected, durations: command.duration.snapshot() }
    }

    fn subtract(&mut self, part: &Self) {
        self.calls = self.calls.saturating_sub(part.calls);
        self.failed = self.failed.saturating_sub(part.failed);
        self.rejected = self.rejected.saturating_sub(part.rejected);
        self.durations = self.durations.since(&part.durations);
    }
}

impl Stats {
    pub(crate) fn new(filter: Arc<EventFilter>, catalog: &Catalog) -> Self {
        let details = catalog.iter().map(|spec| Details {
            rejected: Counter::default(),
            subcommands: spec.subcommands.iter().map(|part| CommandMetrics::new(part.name)).collect(),
        });
        Self {
            filter,
            details: details.collect(),
            errors: Mutex::default(),
            baseline: Mutex::default(),
            peak_memory: AtomicU64::default(),
        }
    }

    pub(crate) fn count_rejection(&self, spec: &CommandSpec) {
        self.details[spec.index].rejected.increment();
    }

    /// `position` is an index into `spec.subcommands`.
    pub(crate) fn count_subcommand(
        &self,
        spec: &CommandSpec,
        position: usize,
        failed: bool,
        duration: Duration,
    ) {
        self.details[spec.index].subcommands[position].count(failed, duration, 1);
    }

    /// Returns whether `reply` is an error.
    pub(crate) fn count_if_error(&self, reply: &[u8]) -> bool {
        let is_error = write::is_error(reply);
        if is_error {
            self.count_error(reply.get(1..).unwrap_or_default());
        }
        is_error
    }

    /// Counts an error under its first word, or under `ERR` if that word is not fit for `INFO`.
    #[cold]
    pub(crate) fn count_error(&self, text: &[u8]) {
        let word = text.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let is_code = (1..=MAX_ERROR_CODE_BYTES).contains(&word.len())
            && word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(byte));
        let code = String::from_utf8_lossy(if is_code { word } else { b"ERR" });
        let mut errors = self.errors();
        if let Some(count) = errors.get_mut(&*code) {
            *count += 1;
        } else if errors.len() < MAX_ERROR_CODES {
            errors.insert(code.into_owned(), 1);
        }
    }

    pub(crate) fn errors(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner)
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
        *self.baseline() =
            Baseline { counters, commands: self.since_startup(commands).into_iter().collect() };
        self.errors().clear();
        self.peak_memory.store(0, Relaxed);
    }

    /// How much the counter `name`, which is now at `value`, has grown since the last reset.
    pub(crate) fn since_reset(&self, name: &str, value: u64) -> u64 {
        value.saturating_sub(self.baseline().counters.get(name).copied().unwrap_or_default())
    }

    /// The statistics of the commands and subcommands that were called since the last reset.
    pub(crate) fn commands(&self, commands: &[CommandMetrics]) -> Vec<(String, CommandStats)> {
        let mut all = self.since_startup(commands);
        let baseline = self.baseline();
        all.retain_mut(|(name, stats)| {
            if let Some(before) = baseline.commands.get(name) {
                stats.subtract(before);
            }
            stats.calls + stats.rejected > 0
        });
        all
    }

    /// As in Redis, the calls of a subcommand such as `client|id` do not count for its container.
    fn since_startup(&self, commands: &[CommandMetrics]) -> Vec<(String, CommandStats)> {
        let mut all = Vec::new();
        for (command, details) in commands.iter().zip(&self.details).filter(|(it, _)| it.calls() > 0) {
            let mut own = CommandStats::of(command, details.rejected.get());
            for part in details.subcommands.iter().filter(|part| part.calls() > 0) {
                let stats = CommandStats::of(part, 0);
                own.subtract(&stats);
                all.push((format!("{}|{}", command.name, part.name), stats));
            }
            all.push((command.name.to_owned(), own));
        }
        all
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_are_limited_in_form_and_number() {
        let stats = Stats::new(Arc::default(), &Catalog::new([]));
        let long = format!("-{}\r\n", "X".repeat(33));
        for reply in ["-ERR\r\n", "-a:b c\r\n", "- x\r\n", &long, "-MY_CODE text\r\n"] {
            assert!(stats.count_if_error(reply.as_bytes()));
        }
        assert_eq!(*stats.errors(), [("ERR".into(), 4), ("MY_CODE".into(), 1)].into());
        (0..1_000).for_each(|number| stats.count_error(format!("E{number}").as_bytes()));
        assert_eq!(stats.errors().len(), MAX_ERROR_CODES);
    }
}
