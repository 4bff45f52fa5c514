//! What all machines of a run share.

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;

use super::{lock::lock, network::Network, plan::Plan, trace::Trace};

#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) network: Arc<Network>,
    pub(super) trace: Arc<Trace>,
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
        let trace = Arc::new(Trace::new());
        Self {
            network: Arc::new(Network::new(plan.seed, Arc::clone(&trace))),
            plan,
            trace,
            record: Mutex::default(),
        }
    }

    /// Records a fault or an operator's action.
    pub(super) fn event(&self, text: fmt::Arguments<'_>) {
        tracing::warn!("{text}");
        let line = format!("{:7.3} {text}", self.trace.elapsed().as_secs_f64());
        self.trace.add(0, "event", line.as_bytes());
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
        Record { trace_hash: self.trace.hash(), ..lock(&self.record).clone() }
    }
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn pause(millis: Range<u64>) {
    sleep(Duration::from_millis(fastrand::u64(millis))).await;
}
