//! The counters of commands and connections.

use std::time::Duration;

use paxos::metrics::{Counter, Gauge, Histogram};

/// The counters of one command.
#[derive(Debug)]
pub(crate) struct CommandMetrics {
    /// The command's name.
    pub name: &'static str,
    /// Successful calls.
    pub done: Counter,
    /// Calls that got an error reply.
    pub failed: Counter,
    /// The time from reading the command to its reply.
    pub duration: Histogram,
}

impl CommandMetrics {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            done: Counter::default(),
            failed: Counter::default(),
            duration: Histogram::of_durations(),
        }
    }

    /// Counts calls with the same outcome and duration.
    pub(crate) fn count(&self, failed: bool, duration: Duration, calls: u64) {
        if failed { &self.failed } else { &self.done }.add(calls);
        self.duration.record_times(duration, calls);
    }

    pub(crate) fn calls(&self) -> u64 {
        self.done.get() + self.failed.get()
    }
}

/// The server's counters.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// In the order of the command table.
    pub commands: Vec<CommandMetrics>,
    /// Commands for groups that another node led.
    pub forwarded: Counter,
    /// Calls of unknown commands.
    pub unknown_commands: Counter,
    /// Connections rejected by `maxclients` or protected mode.
    pub refused_clients: Counter,
    /// Open HTTP connections.
    pub http_connections: Gauge,
    /// HTTP connections that were closed in favor of newer ones.
    pub http_evicted: Counter,
}

impl Metrics {
    /// Zeroed counters for these commands.
    pub(crate) fn new(commands: impl IntoIterator<Item = &'static str>) -> Self {
        Self {
            commands: commands.into_iter().map(CommandMetrics::new).collect(),
            forwarded: Counter::default(),
            unknown_commands: Counter::default(),
            refused_clients: Counter::default(),
            http_connections: Gauge::default(),
            http_evicted: Counter::default(),
        }
    }

    /// The number of calls of known commands.
    pub(crate) fn answered(&self) -> u64 {
        self.commands.iter().map(CommandMetrics::calls).sum()
    }
}
