//! Distinguishes errors that follow from the data, which every replica gets, from faults of this replica.
//!
//! The former become replies. The latter, and every error whose cause is uncertain, halt the replica.

use std::io;

use libsqlite3_sys as sys;
use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{Error, digest, error::result_code, ffi::HookedConnection};

/// Where an error comes from, as far as its code shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Data,
    Replica,
    /// SQLite uses the code for both: see [`diagnose`].
    Either,
}

pub(super) fn cause(error: &sqlx::Error) -> Cause {
    use sys::{SQLITE_AUTH, SQLITE_CONSTRAINT, SQLITE_ERROR, SQLITE_MISMATCH, SQLITE_RANGE, SQLITE_TOOBIG};
    match result_code(error) {
        Some(sys::SQLITE_FULL | sys::SQLITE_CORRUPT_VTAB) => Cause::Either,
        Some(code) => match code & 0xff {
            SQLITE_ERROR | SQLITE_CONSTRAINT | SQLITE_MISMATCH | SQLITE_TOOBIG | SQLITE_RANGE
            | SQLITE_AUTH => Cause::Data,
            _ => Cause::Replica,
        },
        None if matches!(error, sqlx::Error::Io(_) | sqlx::Error::WorkerCrashed) => Cause::Replica,
        None => Cause::Data,
    }
}

/// Separates an error of [`Cause::Data`], as text, from all others.
pub(super) fn data_error<T>(result: sqlx::Result<T>) -> sqlx::Result<Result<T, String>> {
    match result {
        Err(error) if cause(&error) == Cause::Data => Ok(Err(Error::<String>::from(error).to_string())),
        result => result.map(Ok),
    }
}

/// Returns the reply for an error of [`Cause::Either`], once every local cause has been ruled out.
///
/// Rolls back the whole batch: how much SQLite has already rolled back depends on the query plan.
///
/// # Errors
///
/// The error may be a fault of this replica.
pub(super) async fn diagnose<R>(
    connection: &mut HookedConnection,
    error: sqlx::Error,
) -> sqlx::Result<Error<R>> {
    if connection.hooks().has_write_failed {
        return Err(error);
    }
    if connection.in_transaction() {
        connection.execute("ROLLBACK")?;
    }
    let code = result_code(&error);
    let (local_cause, explanation) = if code == Some(sys::SQLITE_FULL) {
        (reachable_limit(connection.sqlx()).await?, "an AUTOINCREMENT table has used its largest rowid")
    } else {
        (
            damaged_virtual_table(connection.sqlx()).await?,
            "a full-text index does not match its content table; rebuild the index",
        )
    };
    if let Some(local_cause) = local_cause {
        return Err(io::Error::other(format!("{error}: {local_cause}")).into());
    }
    let reported = error.as_database_error().map_or("", |error| error.message());
    Ok(Error::Sql { code, message: format!("{explanation} (SQLite reports: {reported})") })
}

/// Apart from failed writes and rowids, `SQLITE_FULL` reports two limits that depend on the file's layout.
async fn reachable_limit(connection: &mut SqliteConnection) -> sqlx::Result<Option<String>> {
    let pages: i64 = sqlx::query_scalar("PRAGMA page_count").fetch_one(&mut *connection).await?;
    let max_pages: i64 = sqlx::query_scalar("PRAGMA max_page_count").fetch_one(&mut *connection).await?;
    if pages > max_pages / 2 {
        return Ok(Some("the file may have reached SQLite's limit on pages".into()));
    }
    // An FTS5 index holds at most 2,000 segments, in up to 64 levels of `crisismerge` segments.
    let configs = "SELECT name FROM pragma_table_list WHERE type = 'shadow' AND name GLOB '*_config'";
    for config in sqlx::query_scalar::<_, String>(configs).fetch_all(&mut *connection).await? {
        let raised = format!("SELECT 1 FROM {} WHERE k = 'crisismerge' AND v > 31", digest::quoted(&config));
        if sqlx::query(AssertSqlSafe(raised)).fetch_optional(&mut *connection).await?.is_some() {
            return Ok(Some(format!(
                "`crisismerge` in {config} lets the index exceed its limit on segments"
            )));
        }
    }
    Ok(None)
}

/// Checks the pages and the internal structure of all virtual tables. SQLite does not compare an FTS5 index
/// with an external content table here, so an index that is merely out of date passes.
async fn damaged_virtual_table(connection: &mut SqliteConnection) -> sqlx::Result<Option<String>> {
    let check = "SELECT c.integrity_check FROM pragma_table_list t, pragma_integrity_check(t.name) c
                 WHERE t.type IN ('virtual', 'shadow') AND c.integrity_check != 'ok' LIMIT 1";
    Ok(sqlx::query_scalar(check).fetch_all(connection).await?.pop())
}
