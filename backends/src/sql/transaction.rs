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
    Error,
    fault::{self, Cause},
    ffi::HookedConnection,
    policy::{self, Caller},
    watch,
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
    max_result_bytes: u64,
}

#[derive(Debug)]
enum Status {
    Idle,
    /// A statement is running, or its future was dropped. In the latter case its effects depend on timing.
    Running,
    /// The command must be rolled back, on every replica.
    Failed(String),
    /// The command must be rolled back, or this replica must halt: [`fault::diagnose`] decides.
    Undiagnosed(sqlx::Error),
    /// This replica must halt.
    Faulted(String),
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
    pub(super) async fn leave<R>(&mut self) -> sqlx::Result<Option<Error<R>>> {
        {
            let mut hooks = self.connection.hooks();
            (hooks.caller, hooks.now_ms) = (Caller::Adapter, None);
        }
        match mem::replace(&mut self.status, Status::Idle) {
            Status::Idle if self.connection.has_deferred_violations()? => Ok(Some(Error::foreign_key())),
            Status::Idle => Ok(None),
            Status::Failed(why) => Ok(Some(Error::Sql { code: None, message: why })),
            Status::Undiagnosed(error) => fault::diagnose(&mut self.connection, error).await.map(Some),
            Status::Faulted(why) => Err(io::Error::other(why).into()),
            Status::Running => Err(io::Error::other(
                "a command dropped a running statement, so its effects depend on timing; await every statement",
            ).into()),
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
            Status::Undiagnosed(error) => return Err(sqlx::Error::InvalidArgument(error.to_string())),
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
        let violation = hooks.violation.take();
        let result = match result {
            Err(error) if fault::cause(&error) == Cause::Either => {
                let copy = sqlx::Error::InvalidArgument(error.to_string());
                self.status = Status::Undiagnosed(error);
                return Err(copy);
            }
            result => result,
        };
        self.status = match (&result, violation) {
            (Err(error), _) if fault::cause(error) == Cause::Replica => Status::Faulted(error.to_string()),
            // After `fetch_optional` has its row, sqlx discards any error from ending the statement.
            (Ok(_), _) if !in_transaction || hooks.has_write_failed => {
                Status::Faulted("a statement failed after it had returned a row; check the disk".into())
            }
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

    /// Fails the command if SQLite has executed `sql` up to a NUL.
    fn reject_nul(&mut self, sql: &SqlStr) -> sqlx::Result<()> {
        const WHY: &str = "the SQL text contains a NUL character; bind such values as parameters";
        if !sql.as_str().contains('\0') {
            return Ok(());
        }
        self.connection.hooks().violation.get_or_insert(WHY);
        Err(sqlx::Error::InvalidArgument(WHY.into()))
    }

    /// Collects all rows. sqlx's worker runs ahead of the consumer, so the effects of a partially read stream
    /// would depend on timing.
    async fn collect(
        &mut self,
        statement: Statement,
    ) -> sqlx::Result<Vec<Either<SqliteQueryResult, SqliteRow>>> {
        let (mut steps, mut bytes) = (Vec::new(), 0);
        let mut stream = self.connection.sqlx().fetch_many(statement);
        while let Some(step) = stream.try_next().await? {
            bytes += step.as_ref().right().map_or(0, estimate_bytes);
            if bytes > self.max_result_bytes {
                let what = format!("fetched more than {} bytes of rows", self.max_result_bytes);
                return Err(watch::exceeded(&what, "max_result_bytes").into());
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

/// The part of `sql` that SQLite reads. Given more, sqlx would prepare an empty statement endlessly.
fn before_nul(sql: SqlStr) -> SqlStr {
    match sql.as_str().split_once('\0') {
        Some((before, _)) => AssertSqlSafe(before.to_owned()).into_sql_str(),
        None => sql,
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
            let (digest, sql) = (self.start(&statement.sql)?, statement.sql.clone());
            let steps = self.collect(statement).await.and_then(|steps| self.reject_nul(&sql).map(|()| steps));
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
            let (digest, sql) = (self.start(&statement.sql)?, statement.sql.clone());
            let row = match self.connection.sqlx().fetch_optional(statement).await {
                Ok(None) => self.reject_nul(&sql).map(|()| None),
                // A row or an error ends the execution before it reaches a NUL.
                row => row,
            };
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
            let statement = self.connection.sqlx().prepare_with(before_nul(sql.clone()), parameters).await;
            let statement = statement.and_then(|statement| self.reject_nul(&sql).map(|()| statement));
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
