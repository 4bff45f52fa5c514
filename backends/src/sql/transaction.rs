//! The executor that commands and migrations run their statements on.

use std::{io, mem};

use futures_util::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use sqlx::{
    Describe, Either, Execute, Executor, SqlStr, Sqlite,
    sqlite::{SqliteArguments, SqliteQueryResult, SqliteRow, SqliteStatement, SqliteTypeInfo},
};

use super::{
    ffi::HookedConnection,
    policy::{self, Caller},
};

/// The transaction of one command. `&mut Transaction` is a sqlx [`Executor`]: pass `&mut *transaction` to
/// `execute`, `fetch_one` and the like.
///
/// The transaction records every error, so a command cannot hide one: an I/O error halts the replica and
/// non-deterministic SQL rolls the command back, whatever the command returns. `fetch` reads all rows before
/// it yields the first.
#[derive(Debug)]
pub struct Transaction {
    pub(super) connection: HookedConnection,
    status: Status,
}

#[derive(Debug)]
enum Status {
    Idle,
    /// A statement is running, or its future was dropped. In the latter case its effects depend on timing.
    Running,
    /// The command must be rolled back, on every replica.
    Failed(String),
    /// This replica must halt.
    Faulted(String),
}

impl Transaction {
    pub(super) const fn new(connection: HookedConnection) -> Self {
        Self { connection, status: Status::Idle }
    }

    /// Sets what `CURRENT_TIMESTAMP` and `'now'` evaluate to for the rest of this command, in milliseconds
    /// since the Unix epoch. Take the value from the command. Without this call, a statement that reads the
    /// clock fails.
    pub fn set_time(&mut self, unix_ms: i64) {
        self.connection.hooks().now_ms = Some(unix_ms);
    }

    /// Enforces the SQL policy for `caller` until [`leave`](Self::leave). Also resets `last_insert_rowid()`
    /// and `changes()`, so that they reveal nothing about earlier commands.
    pub(super) fn enter(&mut self, caller: Caller) -> io::Result<()> {
        self.connection.reset_last_insert_rowid();
        // Sets `changes()` to 0.
        self.connection.execute_prepared(c"DELETE FROM paxos_migrations WHERE 0")?;
        self.connection.hooks().caller = caller;
        Ok(())
    }

    /// Ends the command. Returns the reason why it must be rolled back, or `None` if it may commit.
    ///
    /// # Errors
    ///
    /// A local fault occurred, and this replica must halt.
    pub(super) fn leave(&mut self) -> io::Result<Option<sqlx::Error>> {
        {
            let mut hooks = self.connection.hooks();
            (hooks.caller, hooks.now_ms) = (Caller::Adapter, None);
        }
        match mem::replace(&mut self.status, Status::Idle) {
            Status::Idle if self.connection.has_deferred_violations()? => {
                Ok(Some(sqlx::Error::InvalidArgument("FOREIGN KEY constraint failed".into())))
            }
            Status::Idle => Ok(None),
            Status::Failed(why) => Ok(Some(sqlx::Error::InvalidArgument(why))),
            Status::Faulted(why) => Err(io::Error::other(why)),
            Status::Running => Err(io::Error::other(
                "a command dropped a running statement, so its effects depend on timing; await every statement",
            )),
        }
    }

    /// Checks that a statement may start, and returns the digest as it is before the statement.
    fn start(&mut self, sql: &SqlStr) -> sqlx::Result<u64> {
        if matches!(self.status, Status::Idle) && policy::uses_local_time(sql.as_str()) {
            self.status = Status::Failed("'localtime' differs between replicas; store times in UTC".into());
        }
        match &self.status {
            Status::Idle => self.status = Status::Running,
            Status::Running => {
                return Err(sqlx::Error::InvalidArgument("a statement is still running".into()));
            }
            Status::Failed(why) | Status::Faulted(why) => {
                return Err(sqlx::Error::InvalidArgument(why.clone()));
            }
        }
        Ok(self.connection.hooks().digest)
    }

    fn finish<T>(&mut self, digest_before: u64, result: sqlx::Result<T>) -> sqlx::Result<T> {
        let in_transaction = self.connection.in_transaction();
        let mut hooks = self.connection.hooks();
        if result.is_err() {
            // SQLite has undone the statement, so undo its digest updates too. They depend on the query plan,
            // which determines the rows that the statement reached before it failed.
            hooks.digest = digest_before;
        }
        self.status = match (&result, hooks.violation.take()) {
            (Err(error), _) if !policy::is_deterministic(error) => Status::Faulted(error.to_string()),
            (_, Some(violation)) => {
                self.status = Status::Failed(violation.into());
                return Err(sqlx::Error::InvalidArgument(violation.into()));
            }
            // `OR ROLLBACK` or `RAISE(ROLLBACK)` ended the transaction. Fail the command, because any further
            // statement would run in autocommit mode.
            (Err(error), None) if !in_transaction => Status::Failed(error.to_string()),
            _ => Status::Idle,
        };
        result
    }
}

/// The parts of a query, extracted up front because `Execute::sql` consumes the query.
struct Statement {
    sql: SqlStr,
    arguments: Option<SqliteArguments>,
    persistent: bool,
}

impl Statement {
    fn new<'q>(mut query: impl Execute<'q, Sqlite>) -> sqlx::Result<Self> {
        let arguments = query.take_arguments().map_err(sqlx::Error::Encode)?;
        Ok(Self { arguments, persistent: query.persistent(), sql: query.sql() })
    }
}

impl Execute<'_, Sqlite> for Statement {
    fn sql(self) -> SqlStr {
        self.sql
    }

    fn statement(&self) -> Option<&SqliteStatement> {
        None
    }

    fn take_arguments(&mut self) -> Result<Option<SqliteArguments>, sqlx::error::BoxDynError> {
        Ok(self.arguments.take())
    }

    fn persistent(&self) -> bool {
        self.persistent
    }
}

impl<'c> Executor<'c> for &'c mut Transaction {
    type Database = Sqlite;

    fn fetch_many<'e, 'q: 'e, E>(
        self,
        query: E,
    ) -> BoxStream<'e, sqlx::Result<Either<SqliteQueryResult, SqliteRow>>>
    where
        'c: 'e,
        E: 'q + Execute<'q, Sqlite>,
    {
        // Collect all rows first. sqlx's worker runs ahead of the consumer, so the effects of a partially
        // read stream would depend on timing.
        let all = async move {
            let statement = Statement::new(query)?;
            let digest = self.start(&statement.sql)?;
            let steps = self.connection.sqlx().fetch_many(statement).try_collect::<Vec<_>>().await;
            self.finish(digest, steps)
        };
        all.map_ok(|steps| stream::iter(steps).map(Ok)).try_flatten_stream().boxed()
    }

    fn fetch_optional<'e, 'q: 'e, E>(self, query: E) -> BoxFuture<'e, sqlx::Result<Option<SqliteRow>>>
    where
        'c: 'e,
        E: 'q + Execute<'q, Sqlite>,
    {
        async move {
            let statement = Statement::new(query)?;
            let digest = self.start(&statement.sql)?;
            let row = self.connection.sqlx().fetch_optional(statement).await;
            self.finish(digest, row)
        }
        .boxed()
    }

    fn prepare_with<'e>(
        self,
        sql: SqlStr,
        parameters: &'e [SqliteTypeInfo],
    ) -> BoxFuture<'e, sqlx::Result<SqliteStatement>>
    where
        'c: 'e,
    {
        async move {
            let digest = self.start(&sql)?;
            let statement = self.connection.sqlx().prepare_with(sql, parameters).await;
            self.finish(digest, statement)
        }
        .boxed()
    }

    fn describe<'e>(self, _: SqlStr) -> BoxFuture<'e, sqlx::Result<Describe<Sqlite>>>
    where
        'c: 'e,
    {
        async { Err(sqlx::Error::InvalidArgument("`describe` is not available in a command".into())) }.boxed()
    }
}
