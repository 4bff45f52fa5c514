//! The executor that commands and migrations run their statements on.

use std::{io, mem};

use futures_util::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use sqlx::{
    AssertSqlSafe, Describe, Either, Execute, Executor, Row, SqlSafeStr, SqlStr, Sqlite, TypeInfo, Value,
    ValueRef,
    sqlite::{SqliteArguments, SqliteQueryResult, SqliteRow, SqliteStatement, SqliteTypeInfo},
};

use super::{
    Error, fault,
    ffi::{HookedConnection, lock},
    policy::Caller,
    status::{self, Status},
    watch::{self, Timer},
};

/// The transaction of one command. `&mut Transaction` is a sqlx [`Executor`]: pass `&mut *transaction` to
/// `execute`, `fetch_one` and the like.
///
/// The transaction records every error, so a command cannot hide one: an I/O error makes the replica try again and
/// non-deterministic SQL rolls the command back, whatever the command returns. `fetch` reads all rows before
/// it yields the first.
#[derive(Debug)]
pub struct Transaction {
    pub(super) connection: HookedConnection,
    status: Status,
    max_result_bytes: u64,
}

impl Transaction {
    pub(super) const fn new(connection: HookedConnection, max_result_bytes: u64) -> Self {
        Self { connection, status: Status::Idle, max_result_bytes }
    }

    /// Sets what `CURRENT_TIMESTAMP` and `'now'` evaluate to for the rest of this command, in milliseconds
    /// since the Unix epoch. Take the value from the command. In a [`Replica`](paxos::service::Replica) it
    /// defaults to the [command's time](paxos::service::now). Otherwise a statement that reads the clock fails.
    pub fn set_time(&mut self, unix_ms: i64) {
        self.connection.hooks().now_ms = Some(unix_ms);
    }

    /// The [synchronous interface](super::rusqlite), which saves a thread switch per statement. A command may use
    /// both.
    #[cfg(feature = "rusqlite")]
    pub fn rusqlite(&mut self) -> super::rusqlite::Connection<'_> {
        super::rusqlite::Connection::of_command(&self.connection, &mut self.status, self.max_result_bytes)
    }

    /// Blocks on `work`, unless `timer` expires. After an error, a statement may still be running on sqlx's thread.
    pub(super) fn supervise<T>(
        &mut self,
        timer: Timer,
        work: impl AsyncFnOnce(&mut Self) -> T,
    ) -> io::Result<T> {
        let hooks = self.connection.shared_hooks();
        lock(&hooks).timer = Some(timer);
        let output =
            watch::catch_expiry(|| watch::block_on_checked(work(self), || lock(&hooks).check_timer()))?;
        // The timer may have interrupted a statement.
        lock(&hooks).timer.take().map_or(Ok(()), |mut timer| timer.check()).map(|()| output)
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
    /// A local fault occurred.
    pub(super) async fn leave<R>(&mut self) -> sqlx::Result<Option<Error<R>>> {
        {
            let mut hooks = self.connection.hooks();
            hooks.caller = Caller::Adapter;
            hooks.now_ms = None;
            hooks.random = None;
        }
        match mem::replace(&mut self.status, Status::Idle) {
            Status::Idle if self.connection.has_deferred_violations()? => Ok(Some(Error::foreign_key())),
            Status::Idle => Ok(None),
            Status::Failed(why) => Ok(Some(Error::Sql { code: None, message: why })),
            Status::Undiagnosed(error) => fault::diagnose(&mut self.connection, error).await.map(Some),
            Status::Running => Err(io::Error::other(
                "a command dropped a running statement, so its effects depend on timing; await every statement",
            ).into()),
        }
    }

    fn start(&mut self, sql: &SqlStr) -> sqlx::Result<u64> {
        self.status.start(&self.connection, sql.as_str())
    }

    async fn finish<T>(&mut self, digest_before: u64, mut result: sqlx::Result<T>) -> sqlx::Result<T> {
        if result.is_err() {
            result = self.connection.wait_for_worker().await.and(result);
        }
        self.status.finish(&self.connection, digest_before, result)
    }

    fn reject_nul(&self, sql: &SqlStr) -> sqlx::Result<()> {
        status::reject_nul(&self.connection, sql.as_str())
    }

    /// Collects all rows. sqlx's worker runs ahead of the consumer, so the effects of a partially read stream
    /// would depend on timing.
    async fn collect(
        &mut self,
        statement: Statement,
    ) -> sqlx::Result<Vec<Either<SqliteQueryResult, SqliteRow>>> {
        let mut steps = Vec::new();
        let mut bytes = 0;
        let mut stream = self.connection.sqlx().fetch_many(statement);
        while let Some(step) = stream.try_next().await? {
            bytes += step.as_ref().right().map_or(0, estimate_bytes);
            if bytes > self.max_result_bytes {
                return Err(watch::too_many_rows(self.max_result_bytes).into());
            }
            steps.push(step);
        }
        Ok(steps)
    }
}

/// The approximate memory use of a row.
fn estimate_bytes(row: &SqliteRow) -> u64 {
    /// The allocations of sqlx and SQLite for a row, and for each of its values.
    const OVERHEAD: usize = 128;
    let length = |column| {
        let value = row.try_get_raw(column).ok()?;
        let is_bytes = !value.is_null() && matches!(value.type_info().name(), "TEXT" | "BLOB");
        // Decode a copy, because decoding a value restricts how the command can decode it later.
        let copy = is_bytes.then(|| ValueRef::to_owned(&value))?;
        copy.try_decode_unchecked::<&[u8]>().ok().map(<[u8]>::len)
    };
    (0..row.len()).fold(OVERHEAD, |sum, column| sum + OVERHEAD + length(column).unwrap_or(0)) as u64
}

fn before_nul(sql: SqlStr) -> SqlStr {
    let before = status::before_nul(sql.as_str());
    if before.len() == sql.as_str().len() { sql } else { AssertSqlSafe(before.to_owned()).into_sql_str() }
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
        before_nul(self.sql)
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
        let all = async move {
            let statement = Statement::new(query)?;
            let digest = self.start(&statement.sql)?;
            let sql = statement.sql.clone();
            let steps = self.collect(statement).await.and_then(|steps| self.reject_nul(&sql).map(|()| steps));
            self.finish(digest, steps).await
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
            let sql = statement.sql.clone();
            let row = match self.connection.sqlx().fetch_optional(statement).await {
                Ok(None) => self.reject_nul(&sql).map(|()| None),
                // A row or an error ends the execution before it reaches a NUL.
                row => row,
            };
            self.finish(digest, row).await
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
            let statement = self.connection.sqlx().prepare_with(before_nul(sql.clone()), parameters).await;
            let statement = statement.and_then(|statement| self.reject_nul(&sql).map(|()| statement));
            self.finish(digest, statement).await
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
