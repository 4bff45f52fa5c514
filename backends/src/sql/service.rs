//! What the user implements.

use std::fmt;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sqlx::SqliteConnection;

use super::{Extensions, Transaction};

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
    /// receives an error as [`ReadError::Failed`](paxos::ReadError::Failed).
    fn query(
        connection: &mut SqliteConnection,
        query: Self::Query,
    ) -> impl Future<Output = sqlx::Result<Self::Answer>>;
}

/// What the caller of a command receives.
pub type Outcome<S> = Result<<S as SqlService>::Reply, Error<<S as SqlService>::Rejection>>;

/// Why a command was rolled back. Every replica reaches the same verdict.
///
/// Faults local to one node, such as an I/O error or a full disk, are never reported this way: they halt the
/// replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Error<R> {
    /// The service rejected the command.
    Rejected(R),
    /// A statement failed, or was rejected as non-deterministic.
    Sql {
        /// SQLite's [extended result code](https://sqlite.org/rescode.html), if the error came from SQLite.
        code: Option<i32>,
        /// The error text.
        message: String,
    },
}

impl<R> Error<R> {
    /// A deferred foreign key would make `COMMIT` fail.
    pub(super) fn foreign_key() -> Self {
        Self::Sql { code: None, message: "FOREIGN KEY constraint failed".into() }
    }
}

impl<R> From<sqlx::Error> for Error<R> {
    fn from(error: sqlx::Error) -> Self {
        let message = match &error {
            sqlx::Error::Database(error) => error.message().to_owned(),
            sqlx::Error::InvalidArgument(message) => message.clone(),
            error => error.to_string(),
        };
        Self::Sql { code: result_code(&error), message }
    }
}

impl<R: fmt::Display> fmt::Display for Error<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(why) => why.fmt(f),
            Self::Sql { message, .. } => f.write_str(message),
        }
    }
}

impl<R: fmt::Debug + fmt::Display> std::error::Error for Error<R> {}

pub(super) fn result_code(error: &sqlx::Error) -> Option<i32> {
    error.as_database_error()?.code()?.parse().ok()
}
