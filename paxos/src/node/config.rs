//! Node configuration.

use std::{format, string::String, time::Duration};

use super::admission::Weight;
use crate::core;

/// The configuration of a [`Node`](super::Node) that a program assembles itself; `paxos-server` derives it from its own
/// `Config`. Limits apply per group unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The limits and timeouts of every replica.
    pub replica: core::Config,
    /// The maximum total size of this node's unanswered queries. Their number is limited by
    /// [`max_pending_reads`](core::Config::max_pending_reads). Commands are limited by
    /// [`max_pending_commands`](core::Config::max_pending_commands) and
    /// [`max_pending_bytes`](core::Config::max_pending_bytes).
    pub max_pending_read_bytes: usize,
    /// The target latency of commands and reads under overload.
    ///
    /// A group is overloaded while even its fastest requests exceed both this target and twice the unloaded
    /// latency. It then admits only as many requests as it recently completed within that time, and rejects
    /// the rest immediately. [`Duration::MAX`] disables this limit.
    pub target_delay: Duration,
    /// The maximum total size of peer messages that wait for the group to process them.
    pub max_inbox_bytes: usize,
    /// How long a full inbox may block the transport. After that, the group's messages are dropped until it
    /// catches up.
    pub max_inbox_wait: Duration,
    /// How many commands and reads one event-loop iteration takes, across all groups that share a worker. The
    /// last batch is never split, so it may exceed the limit.
    pub max_turn_inputs: usize,
    /// How many bytes of chosen commands may wait for a slow state machine. A command counts as its payload
    /// plus about 100 bytes. Above the limit, applying commands takes priority over all other work. With 0,
    /// commands are always applied immediately.
    pub max_unapplied_bytes: usize,
    /// The maximum size of the entries in one merged storage write, across all groups. A single larger write
    /// is not split.
    pub max_write_bytes: usize,
    /// A read fails with [`Expired`](crate::ReadError::Expired) or [`ReadersBusy`](crate::ReadError::ReadersBusy) if its
    /// query has not started within this time.
    pub read_timeout: Duration,
    /// How long a graceful shutdown tries to transfer leadership to other nodes. Zero disables the transfer.
    /// A transfer pauses the group for about two round trips and three disk writes; without one, the pause is
    /// an election timeout.
    pub max_hand_over: Duration,
    /// A membership change that takes longer is reported as having an unknown outcome.
    pub change_timeout: Duration,
    /// A storage write that takes longer is logged.
    pub slow_sync: Duration,
    /// A proposal that takes longer is logged with its id, at most once per second per group.
    pub slow_proposal: Duration,
    /// A call to the state machine's `apply` that takes longer is logged, at most once per second per group.
    pub slow_apply: Duration,
    /// A linearizable read that takes longer is logged, at most once per second per group.
    pub slow_read: Duration,
    /// Whether the store runs on a dedicated thread, and snapshot work on the runtime's blocking threads (the
    /// default). If `false`, both run as tasks of the node's runtime, which each blocking call then stalls.
    /// That suits in-memory stores and tests with a paused clock. It also disables the protection against
    /// slow commands and queries (`paxos/book/library/large.md#slow-commands-and-queries`), which needs
    /// threads.
    pub storage_thread: bool,
    /// The rate limit for sending snapshots, across all groups and peers. 0 means unlimited. It can be
    /// [lifted while the node is idle](super::NodeBuilder::throttle_snapshots_only_under_load).
    pub max_snapshot_bytes_per_second: u64,
    /// The rate of the background scrub, in bytes across all groups. 0 disables it.
    ///
    /// The scrub reads the logs, the newest snapshots and [databases](crate::FileCheck::scrub). Damaged records are repaired from peers, and a damaged
    /// snapshot is saved again. It reads through
    /// the store, so it misses disk damage to a record that is still in the page cache.
    pub scrub_bytes_per_second: u64,
    /// How often the scrub reads everything. If a pass takes longer, the next one starts when it ends.
    pub scrub_interval: Duration,
    /// Keeps a rollback to the previous release possible. While any member has this set, its groups use no new
    /// message or log entry of the library, and activate no new [`VERSION`](crate::typed::Service::VERSION) of a
    /// service.
    pub holds_rollback: bool,
    /// The seed for all replicas' randomized election timeouts. `None` picks a random seed.
    pub seed: Option<u64>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            replica: core::Config::default(),
            max_pending_read_bytes: 16 << 20,
            target_delay: Duration::from_secs(1),
            max_inbox_bytes: 64 << 20,
            max_inbox_wait: Duration::from_millis(50),
            max_turn_inputs: 1_024,
            max_unapplied_bytes: 32 << 20,
            max_write_bytes: 8 << 20,
            read_timeout: Duration::from_secs(5),
            max_hand_over: Duration::from_secs(1),
            change_timeout: Duration::from_secs(10),
            slow_sync: Duration::from_secs(1),
            slow_proposal: Duration::from_secs(1),
            slow_apply: Duration::from_millis(250),
            slow_read: Duration::from_secs(1),
            storage_thread: true,
            max_snapshot_bytes_per_second: 64 << 20,
            scrub_bytes_per_second: 1 << 20,
            scrub_interval: Duration::from_hours(1),
            holds_rollback: false,
            seed: None,
        }
    }
}

impl Config {
    /// Validates the configuration. The error names the invalid setting and how to fix it.
    pub(super) fn check(&self) -> Result<(), String> {
        self.replica.check().map_err(|error| format!("replica.{error}"))?;
        let counts = [
            ("max_pending_read_bytes", self.max_pending_read_bytes),
            ("max_inbox_bytes", self.max_inbox_bytes),
            ("max_turn_inputs", self.max_turn_inputs),
            ("max_write_bytes", self.max_write_bytes),
        ];
        if let Some((name, _)) = counts.iter().find(|(_, value)| *value == 0) {
            return Err(format!("{name} is 0, which would block all progress; set it to at least 1"));
        }
        let Weight { count, bytes } = Weight::MAX;
        let replica = &self.replica;
        let bounds = [
            ("replica.max_pending_commands", replica.max_pending_commands, count),
            ("replica.max_pending_reads", replica.max_pending_reads, count),
            ("replica.max_pending_bytes", replica.max_pending_bytes, bytes),
            ("max_pending_read_bytes", self.max_pending_read_bytes, bytes),
        ];
        if let Some((name, value, max)) = bounds.iter().find(|(_, value, max)| value > max) {
            return Err(format!("{name} is {value}: set it to at most {max}"));
        }
        let rate = self.max_snapshot_bytes_per_second;
        let chunk = self.replica.snapshot_chunk_bytes;
        if rate != 0 && rate < chunk as u64 {
            return Err(format!(
                "max_snapshot_bytes_per_second is {rate}, less than one chunk \
                 (replica.snapshot_chunk_bytes, {chunk}): peers would time out waiting for a chunk; raise \
                 it, or set it to 0 for no limit"
            ));
        }
        if self.scrub_bytes_per_second > 0 && self.scrub_interval.is_zero() {
            return Err(
                "scrub_interval is 0: the node would read its logs continuously; set it to an hour, for \
                 example, or disable the scrub with scrub_bytes_per_second = 0"
                    .into(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_that_would_overflow_the_counters_are_rejected() {
        assert_eq!(Config::default().check(), Ok(()));
        let mut config = Config::default();
        config.replica.max_pending_commands = 1 << 24;
        let refused = config.check().unwrap_err();
        assert!(refused.contains("replica.max_pending_commands is 16777216: set it to at most"), "{refused}");
        let config = Config { max_pending_read_bytes: usize::MAX, ..Config::default() };
        assert!(config.check().is_err());
    }

    #[test]
    fn a_scrub_interval_of_zero_is_rejected() {
        let config = Config { scrub_interval: Duration::ZERO, ..Config::default() };
        let refused = config.check().unwrap_err();
        assert!(refused.contains("scrub_interval is 0"), "{refused}");
        let off = Config { scrub_bytes_per_second: 0, ..config };
        assert_eq!(off.check(), Ok(()));
    }
}
