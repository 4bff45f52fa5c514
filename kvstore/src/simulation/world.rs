//! What all machines of a run share.

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
    ops::Range,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{network::Network, plan::Plan};

#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) network: Network,
    started: Instant,
    record: Mutex<Record>,
}

/// What has happened in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// Covers every event, peer message, log write and byte of a Redis connection, with its time.
    pub(super) trace_hash: u64,
    pub(super) events: Vec<String>,
    pub(super) violations: Vec<String>,
    /// The situations that have occurred, of those that the tests require.
    pub(super) reached: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(plan: Plan) -> Self {
        Self { network: Network::new(plan.seed), plan, started: Instant::now(), record: Mutex::default() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Adds traffic at `node` to the trace.
    pub(super) fn trace(&self, node: u64, kind: &str, bytes: &[u8]) {
        tracing::trace!(node, "{kind} {}", bytes.escape_ascii());
        let mut record = lock(&self.record);
        let seed = record.trace_hash.wrapping_add(self.elapsed().as_nanos() as u64) ^ node;
        record.trace_hash = xxh3_64_with_seed(bytes, seed);
    }

    /// Records a fault or an operator's action.
    pub(super) fn event(&self, text: fmt::Arguments<'_>) {
        tracing::warn!("{text}");
        let line = format!("{:7.3} {text}", self.elapsed().as_secs_f64());
        self.trace(0, "event", line.as_bytes());
        lock(&self.record).events.push(line);
    }

    pub(super) fn violation(&self, text: impl Display) {
        self.event(format_args!("VIOLATION"));
        lock(&self.record).violations.push(text.to_string());
    }

    pub(super) fn reach(&self, situation: &'static str) {
        lock(&self.record).reached.insert(situation);
    }

    pub(super) fn record(&self) -> Record {
        lock(&self.record).clone()
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn pause(millis: Range<u64>) {
    sleep(Duration::from_millis(fastrand::u64(millis))).await;
}
