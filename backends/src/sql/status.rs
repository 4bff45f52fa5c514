//! Records how the statements of a command have ended, so that it cannot hide an error.

use super::{
    error::with_code,
    fault::{self, Cause},
    ffi::HookedConnection,
    policy,
};

#[derive(Debug)]
pub(super) enum Status {
    Idle,
    /// A statement is running, or its future was dropped. In the latter case its effects depend on timing.
    Running,
    /// The command must be rolled back, on every replica.
    Failed(String),
    /// The command must be rolled back, or the fault is this replica's: [`fault::diagnose`] decides.
    Undiagnosed(sqlx::Error),
}

impl Status {
    /// Checks that a statement may start, and returns the digest as it is before the statement.
    pub(super) fn start(&mut self, connection: &HookedConnection, sql: &str) -> sqlx::Result<u64> {
        if matches!(self, Self::Idle) && policy::uses_local_time(sql) {
            *self = Self::Failed("'localtime' differs between replicas; store times in UTC".into());
        }
        match &*self {
            Self::Idle => *self = Self::Running,
            Self::Running => {
                return Err(sqlx::Error::InvalidArgument("a statement is still running".into()));
            }
            Self::Failed(why) => {
                return Err(sqlx::Error::InvalidArgument(why.clone()));
            }
            Self::Undiagnosed(error) => return Err(sqlx::Error::InvalidArgument(error.to_string())),
        }
        Ok(connection.hooks().digest)
    }

    /// Records the result of the statement that has started.
    pub(super) fn finish<T>(
        &mut self,
        connection: &HookedConnection,
        digest_before: u64,
        result: sqlx::Result<T>,
    ) -> sqlx::Result<T> {
        let in_transaction = connection.in_transaction();
        let mut hooks = connection.hooks();
        if result.is_err() {
            // SQLite has undone the statement, so undo its digest updates too. They depend on the query plan,
            // which determines the rows that the statement reached before it failed.
            hooks.digest = digest_before;
        }
        let violation = hooks.violation.take();
        let result = match result {
            Err(error) if fault::cause(&error) != Cause::Data => {
                let copy = sqlx::Error::InvalidArgument(error.to_string());
                *self = Self::Undiagnosed(error);
                return Err(copy);
            }
            result => result,
        };
        *self = match (&result, violation) {
            // Once they have the first row, sqlx and rusqlite discard any error from ending the statement.
            (Ok(_), _) if !in_transaction || hooks.has_write_failed => {
                let why = "a statement failed after it had returned a row; check the disk";
                Self::Undiagnosed(with_code(libsqlite3_sys::SQLITE_IOERR, why.into()).into())
            }
            (_, Some(violation)) => {
                *self = Self::Failed(violation.into());
                return Err(sqlx::Error::InvalidArgument(violation.into()));
            }
            // `OR ROLLBACK` or `RAISE(ROLLBACK)` ended the transaction. Fail the command, because any further
            // statement would run in autocommit mode.
            (Err(error), None) if !in_transaction => Self::Failed(error.to_string()),
            _ => Self::Idle,
        };
        result
    }
}

/// The part of `sql` that SQLite reads. Given more, sqlx would prepare an empty statement endlessly.
pub(super) fn before_nul(sql: &str) -> &str {
    sql.split_once('\0').map_or(sql, |(before, _)| before)
}

/// Fails the command if SQLite has executed `sql` up to a NUL.
pub(super) fn reject_nul(connection: &HookedConnection, sql: &str) -> sqlx::Result<()> {
    const WHY: &str = "the SQL text contains a NUL character; bind such values as parameters";
    if !sql.contains('\0') {
        return Ok(());
    }
    connection.hooks().violation.get_or_insert(WHY);
    Err(sqlx::Error::InvalidArgument(WHY.into()))
}
