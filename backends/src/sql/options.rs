//! Settings of one replica.

use std::time::Duration;

use paxos::{Slot, sessions::Limits};

/// How a database is run. Only `sessions` and `skip_slots` must be the same on all replicas.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// How many queries run at once, each on a connection of its own. Default 8.
    ///
    /// As many calls of [`Database::read`](super::Database::read) run in addition, but at least 32.
    pub readers: usize,
    /// A query that runs longer fails. Default 30 s.
    pub query_timeout: Duration,
    /// A command that runs longer [halts this replica](super#commands-that-do-not-end), without being applied.
    /// Default 1 minute.
    pub command_timeout: Duration,
    /// The same for a migration. Default 1 hour.
    pub migration_timeout: Duration,
    /// A statement in a command whose rows need more memory halts this replica, like one that exceeds
    /// `command_timeout`. Default 1 GiB.
    pub max_result_bytes: u64,
    /// The page cache of the write connection. Default 16 MiB.
    pub cache_bytes: u64,
    /// The WAL size at which running queries are interrupted and commands wait until the WAL is reset.
    /// Default 256 MiB.
    ///
    /// SQLite cannot reset its WAL while a read transaction is open. While a snapshot or backup is being
    /// copied, the limit is raised by the size of the database. A read transaction in another program cannot
    /// be interrupted: the WAL then grows until it ends.
    pub max_wal_bytes: u64,
    /// How often a background thread [verifies](super::Database::verify) the file; `None` disables that. The
    /// first check starts within an hour. Default 24 hours.
    pub scrub_interval: Option<Duration>,
    /// The limits of the exactly-once sessions.
    pub sessions: Limits,
    /// Slots whose commands no version of the service can decode: see
    /// [`Dispatcher::skip_slots`](paxos::typed::Dispatcher::skip_slots). To skip any other command, use
    /// [`Group::skip`](paxos::Group::skip).
    pub skip_slots: Vec<Slot>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            readers: 8,
            query_timeout: Duration::from_secs(30),
            command_timeout: Duration::from_mins(1),
            migration_timeout: Duration::from_hours(1),
            max_result_bytes: 1 << 30,
            cache_bytes: 16 << 20,
            max_wal_bytes: 256 << 20,
            scrub_interval: Some(Duration::from_hours(24)),
            sessions: Limits::default(),
            skip_slots: Vec::new(),
        }
    }
}
