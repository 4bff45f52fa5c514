//! A synchronous interface with rusqlite's types (feature `rusqlite`).
//!
//! sqlx hands every statement to another thread, which costs several times as much as a small statement. A
//! [`Connection`] runs it on the calling thread. Use this module in place of the `rusqlite` crate:
//!
//! ```
//! use paxos_backends::sql::{
//!     Outcome, SqlService, Transaction,
//!     rusqlite::{self, Connection, params},
//!     sqlx::{self, SqliteConnection},
//! };
//!
//! fn balance(db: &Connection, id: i64) -> rusqlite::Result<i64> {
//!     db.query_row("SELECT balance FROM accounts WHERE id = ?", [id], |row| row.get(0))
//! }
//!
//! struct Accounts;
//!
//! impl SqlService for Accounts {
//!     type Command = (i64, i64);
//!     type Reply = i64;
//!     type Rejection = String;
//!     type Query = i64;
//!     type Answer = i64;
//!
//!     async fn apply(transaction: &mut Transaction, (id, amount): (i64, i64)) -> Outcome<Self> {
//!         let db = transaction.rusqlite();
//!         db.execute("UPDATE accounts SET balance = balance + ? WHERE id = ?", params![amount, id])?;
//!         Ok(balance(&db, id)?)
//!     }
//!
//!     async fn query(connection: &mut SqliteConnection, id: i64) -> sqlx::Result<i64> {
//!         rusqlite::read(connection, |db| balance(db, id)).await
//!     }
//! }
//! ```

use std::{borrow::Cow, cell::RefCell, fmt, vec};

use ::rusqlite::{Batch, CachedStatement, fallible_iterator::FallibleIterator, types::ValueRef};
pub use ::rusqlite::{
    Error, ErrorCode, OptionalExtension, Params, Result, Row, ToSql, named_params, params, params_from_iter,
    types,
};
use libsqlite3_sys as sys;
use sqlx::{
    SqliteConnection,
    error::{BoxDynError, DatabaseError, ErrorKind},
};

use super::{
    ffi::{self, HookedConnection},
    status::{self, Status},
    watch,
};

/// The statement methods of rusqlite's `Connection`.
///
/// It is a type of its own because it has to see the result of every statement; see
/// [`Transaction`](super::Transaction). A command's statements are always cached.
#[derive(Debug)]
pub struct Connection<'a> {
    raw: &'a ::rusqlite::Connection,
    /// `None` in a query.
    command: Option<Command<'a>>,
}

#[derive(Debug)]
struct Command<'a> {
    connection: &'a HookedConnection,
    status: RefCell<&'a mut Status>,
    max_result_bytes: u64,
}

/// How far a statement was executed without an error from SQLite.
enum Executed<T> {
    Completely(T),
    /// SQLite has not read the rest of the text.
    UpToFirstRow(T),
}

impl<'a> Connection<'a> {
    pub(super) fn of_command(
        connection: &'a HookedConnection,
        status: &'a mut Status,
        max_result_bytes: u64,
    ) -> Self {
        let command = Command { connection, status: RefCell::new(status), max_result_bytes };
        Self { raw: connection.rusqlite(), command: Some(command) }
    }

    /// Executes one statement, and returns the number of rows that it has changed. Ignores the rows that it returns.
    pub fn execute(&self, sql: &str, params: impl Params) -> Result<usize> {
        self.run(sql, |sql| {
            let Some(mut statement) = self.statement(sql)? else { return Ok(Executed::Completely(0)) };
            statement.query(params)?.map(|_| Ok(())).count()?;
            Ok(Executed::Completely(self.changes() as usize))
        })
    }

    /// Executes statements that are separated by semicolons and have no parameters.
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        self.run(sql, |sql| {
            Batch::new(self.raw, sql)
                .for_each(|mut statement| statement.raw_query().map(|_| Ok(())).for_each(Ok))?;
            Ok(Executed::Completely(()))
        })
    }

    /// Converts the first row of a statement. Fails with [`Error::QueryReturnedNoRows`] if there is none.
    pub fn query_row<T>(
        &self,
        sql: &str,
        params: impl Params,
        convert: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<T> {
        self.run(sql, |sql| {
            if let Some(mut statement) = self.statement(sql)?
                && let Some(row) = statement.query(params)?.next()?
            {
                return Ok(Executed::UpToFirstRow(convert(row)));
            }
            Ok(Executed::Completely(Err(Error::QueryReturnedNoRows)))
        })?
    }

    /// A statement that can be executed repeatedly. Errors in `sql` are reported when it is executed.
    pub fn prepare(&self, sql: &str) -> Result<Statement<'_, 'a>> {
        Ok(Statement { connection: self, sql: sql.into() })
    }

    /// The same as [`prepare`](Self::prepare).
    pub fn prepare_cached(&self, sql: &str) -> Result<Statement<'_, 'a>> {
        self.prepare(sql)
    }

    /// The rowid that this command has inserted last, or 0.
    pub fn last_insert_rowid(&self) -> i64 {
        self.raw.last_insert_rowid()
    }

    /// The number of rows that this command's last `INSERT`, `UPDATE` or `DELETE` has changed.
    pub fn changes(&self) -> u64 {
        self.raw.changes()
    }

    fn query_map<T>(
        &self,
        sql: &str,
        params: impl Params,
        mut convert: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<Result<T>>> {
        let max_bytes = self.command.as_ref().map_or(u64::MAX, |command| command.max_result_bytes);
        self.run(sql, |sql| {
            let Some(mut statement) = self.statement(sql)? else {
                return Ok(Executed::Completely(Vec::new()));
            };
            let mut rows = statement.query(params)?;
            let mut converted = Vec::new();
            let mut bytes = 0;
            while let Some(row) = rows.next()? {
                bytes += size_of::<Result<T>>() as u64 + value_bytes(row);
                if bytes > max_bytes {
                    return Err(failure(sys::SQLITE_NOMEM, watch::too_many_rows(max_bytes)));
                }
                converted.push(convert(row));
            }
            Ok(Executed::Completely(converted))
        })
    }

    /// `None` if `sql` has only blanks and comments. SQLite reports the execution of that as a misuse, which would
    /// halt the replica.
    fn statement(&self, sql: &str) -> Result<Option<CachedStatement<'_>>> {
        let statement = match self.raw.prepare_cached(sql) {
            // Later versions of rusqlite have an error for this, which 0.39 cannot name.
            Err(error) if format!("{error:?}") == "Empty" => return Ok(None),
            prepared => prepared?,
        };
        let is_empty =
            statement.readonly() && statement.column_count() == 0 && statement.expanded_sql().is_none();
        Ok((!is_empty).then_some(statement))
    }

    /// Runs one statement under the rules of a command. The text of every error that can become the command's reply
    /// is the same as with sqlx, so that replicas with different interfaces agree.
    fn run<T>(&self, sql: &str, execute: impl FnOnce(&str) -> Result<Executed<T>>) -> Result<T> {
        let Some(Command { connection, status, .. }) = &self.command else {
            return execute(sql).map(|(Executed::Completely(it) | Executed::UpToFirstRow(it))| it);
        };
        watch::unwind_if_expired(connection.hooks().check_timer()).map_err(|why| from_sqlx(why.into()))?;
        let digest = status.borrow_mut().start(connection, sql).map_err(from_sqlx)?;
        let result = match execute(status::before_nul(sql)) {
            Ok(Executed::Completely(output)) => status::reject_nul(connection, sql).map(|()| Ok(output)),
            Ok(Executed::UpToFirstRow(output)) => Ok(Ok(output)),
            Err(error @ (Error::SqliteFailure(..) | Error::SqlInputError { .. })) => Err(into_sqlx(error)),
            // The statement has not started.
            Err(error) => Ok(Err(error)),
        };
        status.borrow_mut().finish(connection, digest, result).map_err(from_sqlx)?
    }
}

/// A statement of a [`Connection`].
#[derive(Debug)]
pub struct Statement<'c, 'a> {
    connection: &'c Connection<'a>,
    sql: String,
}

impl Statement<'_, '_> {
    /// See [`Connection::execute`].
    pub fn execute(&mut self, params: impl Params) -> Result<usize> {
        self.connection.execute(&self.sql, params)
    }

    /// See [`Connection::query_row`].
    pub fn query_row<T>(
        &mut self,
        params: impl Params,
        convert: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<T> {
        self.connection.query_row(&self.sql, params, convert)
    }

    /// Whether the statement returns a row.
    pub fn exists(&mut self, params: impl Params) -> Result<bool> {
        Ok(self.query_row(params, |_| Ok(())).optional()?.is_some())
    }

    /// Converts all rows before it yields the first. In a command, `convert` cannot run statements itself.
    pub fn query_map<T>(
        &mut self,
        params: impl Params,
        convert: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<vec::IntoIter<Result<T>>> {
        self.connection.query_map(&self.sql, params, convert).map(Vec::into_iter)
    }
}

/// Runs the synchronous statements of a [query](super::SqlService::query). Blocks, as queries may.
pub async fn read<T>(
    connection: &mut SqliteConnection,
    read: impl FnOnce(&Connection<'_>) -> Result<T>,
) -> sqlx::Result<T> {
    let mut locked = connection.lock_handle().await?;
    ffi::with_rusqlite(&mut locked, |raw| read(&Connection { raw, command: None })).map_err(into_sqlx)
}

fn value_bytes(row: &Row<'_>) -> u64 {
    let values = (0..).map_while(|column: usize| row.get_ref(column).ok());
    let length = |value| match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len() as u64,
        _ => 0,
    };
    values.map(length).sum()
}

impl<R> From<Error> for super::Error<R> {
    fn from(error: Error) -> Self {
        into_sqlx(error).into()
    }
}

fn failure(code: i32, why: impl ToString) -> Error {
    Error::SqliteFailure(sys::Error::new(code), Some(why.to_string()))
}

fn into_sqlx(error: Error) -> sqlx::Error {
    let (code, message) = match error {
        Error::SqliteFailure(error, message) => {
            (error.extended_code, message.unwrap_or_else(|| error.to_string()))
        }
        Error::SqlInputError { error, msg, .. } => (error.extended_code, msg),
        Error::QueryReturnedNoRows => return sqlx::Error::RowNotFound,
        error => return sqlx::Error::InvalidArgument(error.to_string()),
    };
    SqliteError { code, message }.into()
}

fn from_sqlx(error: sqlx::Error) -> Error {
    let reply = super::Error::<String>::from(error);
    let code = if let super::Error::Sql { code, .. } = reply { code } else { None };
    failure(code.unwrap_or(sys::SQLITE_ERROR), reply)
}

/// Behaves like sqlx's `SqliteError`, which has no public constructor.
#[derive(Debug)]
struct SqliteError {
    code: i32,
    message: String,
}

impl fmt::Display for SqliteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(code: {}) {}", self.code, self.message)
    }
}

impl std::error::Error for SqliteError {}

impl DatabaseError for SqliteError {
    fn message(&self) -> &str {
        &self.message
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(self.code.to_string().into())
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }

    fn as_error(&self) -> &(dyn std::error::Error + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn std::error::Error + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> BoxDynError {
        self
    }
}
