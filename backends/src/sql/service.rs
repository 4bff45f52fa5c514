//! What the user implements.

use std::time::SystemTime;

use serde::{Serialize, de::DeserializeOwned};
use sqlx::{SqliteConnection, SqliteExecutor};

use super::{Error, Extensions, Transaction};

/// A service whose state is a SQLite database.
///
/// The functions have no `self`: the database is the whole state. Both run on blocking threads.
pub trait SqlService: 'static {
    /// A replicated change.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command that succeeds.
    type Reply: Serialize + DeserializeOwned;
    /// Why the service rejects a command.
    type Rejection: Serialize + DeserializeOwned;
    /// A read.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// SQL scripts that change the schema, oldest first, for [`Database::migrate`](super::Database::migrate).
    /// Append to the list; never edit or remove a script that has run.
    const MIGRATIONS: &[&str] = &[];

    /// Whether foreign keys are enforced. Must be the same on all replicas.
    const FOREIGN_KEYS: bool = true;

    /// Has no effect, because replicas compare their versions of SQLite; see `paxos/book/library/sqlite.md`.
    const UNAFFECTED_BY: &[&str] = &[];

    /// See [`Service::VERSION`](paxos::typed::Service::VERSION).
    const VERSION: u32 = 1;

    /// See [`Service::FEED_BYTES`](paxos::typed::Service::FEED_BYTES).
    const FEED_BYTES: usize = 0;

    /// See [`Service::FEED_FILTER`](paxos::typed::Service::FEED_FILTER).
    const FEED_FILTER: paxos::typed::FeedFilter<Self::Command> = None;

    /// See [`Service::version_of`](paxos::typed::Service::version_of).
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`Service::topic`](paxos::typed::Service::topic).
    fn topic(query: &Self::Query) -> Option<String> {
        let _ = query;
        None
    }

    /// See [`TypedStateMachine::timer`](paxos::typed::TypedStateMachine::timer). It runs one `SELECT`, which should use an
    /// index, because commands wait for it.
    /// If several rows have the same time, it must still choose the same one on every replica.
    fn timer<'c>(
        database: impl SqliteExecutor<'c>,
    ) -> impl Future<Output = sqlx::Result<Option<(SystemTime, Self::Command)>>> {
        let _ = database;
        async { Ok(None) }
    }

    /// Adds the service's own SQL functions and collations.
    fn extend(extensions: &mut Extensions) {
        let _ = extensions;
    }

    /// Executes a command. An error rolls back only this command, and becomes its reply.
    ///
    /// It runs on every replica, and may run again after a crash or a rollback. It must depend on nothing but
    /// `command` and the database, and change nothing but the database.
    fn apply(transaction: &mut Transaction, command: Self::Command) -> impl Future<Output = Outcome<Self>>;

    /// Answers a query inside a read transaction, in parallel with commands and other queries. The caller
    /// receives an error as [`ReadError::Failed`](paxos::ReadError::Failed). It [is internal](paxos::service::Error::is_internal)
    /// after a panic, an I/O error, or if a column cannot be decoded.
    fn query(
        connection: &mut SqliteConnection,
        query: Self::Query,
    ) -> impl Future<Output = sqlx::Result<Self::Answer>>;
}

/// What the caller of a command receives.
pub type Outcome<S> = Result<<S as SqlService>::Reply, Error<<S as SqlService>::Rejection>>;

pub(super) fn extensions<S: SqlService>() -> Extensions {
    let mut extensions = Extensions::default();
    S::extend(&mut extensions);
    extensions
}
