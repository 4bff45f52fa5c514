//! The error of a command, and helpers for the errors of sqlx.

use std::{borrow::Borrow, fmt, io, path::Path};

use serde::{Deserialize, Serialize};

/// This reply has no code, and cannot gain one: replies are replicated, so all releases must produce the same bytes.
const DEFERRED_FOREIGN_KEY: &str = "FOREIGN KEY constraint failed";

/// Why a command was rolled back. Every replica reaches the same verdict.
///
/// Faults local to one node, such as an I/O error or a full disk, are never reported this way: that node waits
/// or is repaired.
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
        Self::Sql { code: None, message: DEFERRED_FOREIGN_KEY.into() }
    }

    /// Whether the command has violated a constraint, including a deferred foreign key.
    pub fn is_constraint_violation(&self) -> bool {
        match self {
            Self::Rejected(_) => false,
            Self::Sql { code: Some(code), .. } => code & 0xff == libsqlite3_sys::SQLITE_CONSTRAINT,
            Self::Sql { code: None, message } => message == DEFERRED_FOREIGN_KEY,
        }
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

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Coded(i32, String);

/// An error of SQLite that has not come through sqlx.
pub(super) fn with_code(code: i32, message: String) -> io::Error {
    io::Error::other(Coded(code, message))
}

pub(super) fn damaged(why: String) -> sqlx::Error {
    io::Error::new(io::ErrorKind::InvalidData, Coded(libsqlite3_sys::SQLITE_CORRUPT, why)).into()
}

pub(super) fn result_code(error: &sqlx::Error) -> Option<i32> {
    if let sqlx::Error::Io(error) = error {
        return error.get_ref()?.downcast_ref().map(|Coded(code, _)| *code);
    }
    error.as_database_error()?.code()?.parse().ok()
}

/// What `SQLITE_IOERR_DATA` means. SQLite's text for it is "disk I/O error".
pub(super) fn checksum_mismatch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the database is damaged: a page does not match its checksum")
}

pub(super) fn with_path(path: &Path, error: impl Borrow<sqlx::Error>) -> io::Error {
    let (kind, why) = match error.borrow() {
        sqlx::Error::Io(error) => (error.kind(), error.to_string()),
        error if result_code(error) == Some(libsqlite3_sys::SQLITE_IOERR_DATA) => {
            (io::ErrorKind::InvalidData, checksum_mismatch().to_string())
        }
        error => (io::ErrorKind::Other, error.to_string()),
    };
    io::Error::new(kind, format!("{}: {why}", path.display()))
}
