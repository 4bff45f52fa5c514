//! What becomes of each error of SQLite: a reply, a wait, or a repair.

use std::io;

use libsqlite3_sys as sys;
use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{
    Error, digest,
    error::{result_code, with_code},
    ffi::HookedConnection,
};

/// Where an error comes from, as far as its code shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Every replica with the same SQLite gets it, so the command is rejected.
    Data,
    /// This node waits with an alarm, and tries again.
    Environment,
    /// This replica takes a peer's database.
    Damage,
    /// No error of SQLite, but a limit in [`Options`](super::Options) or a bug. The replica halts.
    Other,
}

/// Two codes can also follow from the data: see [`diagnose`].
const fn cause_of_code(code: i32) -> Cause {
    match code {
        // A sector is unreadable or wrong, or writes may be lost. Trying again would hide that.
        sys::SQLITE_IOERR_READ
        | sys::SQLITE_IOERR_SHORT_READ
        | sys::SQLITE_IOERR_DATA
        | sys::SQLITE_IOERR_CORRUPTFS
        | sys::SQLITE_IOERR_FSYNC
        | sys::SQLITE_IOERR_DIR_FSYNC
        | sys::SQLITE_READONLY_DBMOVED => Cause::Damage,
        _ => match code & 0xff {
            sys::SQLITE_ERROR
            | sys::SQLITE_ABORT
            | sys::SQLITE_LOCKED
            | sys::SQLITE_TOOBIG
            | sys::SQLITE_CONSTRAINT
            | sys::SQLITE_MISMATCH
            | sys::SQLITE_MISUSE
            | sys::SQLITE_AUTH
            | sys::SQLITE_RANGE => Cause::Data,
            sys::SQLITE_INTERNAL | sys::SQLITE_CORRUPT | sys::SQLITE_FORMAT | sys::SQLITE_NOTADB => {
                Cause::Damage
            }
            // Waiting loses nothing, so it also suits the codes that no statement returns yet.
            _ => Cause::Environment,
        },
    }
}

pub(super) fn cause(error: &sqlx::Error) -> Cause {
    match (result_code(error), error) {
        (Some(code), _) => cause_of_code(code),
        (None, sqlx::Error::Io(error)) if error.kind() == io::ErrorKind::InvalidData => Cause::Damage,
        (None, sqlx::Error::Io(error)) if error.raw_os_error().is_some() => Cause::Environment,
        (None, sqlx::Error::Io(_) | sqlx::Error::WorkerCrashed) => Cause::Other,
        (None, _) => Cause::Data,
    }
}

/// Whether the service or its node is at fault for the error of a query. A query may pass a client's text to SQLite, so a
/// statement that is invalid, forbidden or too slow counts as the client's fault, and so does a missing row.
pub(super) fn is_internal(error: &sqlx::Error) -> bool {
    let Some(code) = result_code(error) else {
        return matches!(
            error,
            sqlx::Error::Decode(_)
                | sqlx::Error::ColumnDecode { .. }
                | sqlx::Error::ColumnNotFound(_)
                | sqlx::Error::ColumnIndexOutOfBounds { .. }
                | sqlx::Error::TypeNotFound { .. }
                | sqlx::Error::Io(_)
                | sqlx::Error::PoolClosed
                | sqlx::Error::WorkerCrashed
        );
    };
    cause_of_code(code) != Cause::Data && !matches!(code & 0xff, sys::SQLITE_INTERRUPT | sys::SQLITE_READONLY)
}

/// Separates an error of [`Cause::Data`], as text, from all others.
pub(super) fn data_error<T>(result: sqlx::Result<T>) -> sqlx::Result<Result<T, String>> {
    match result {
        Err(error) if cause(&error) == Cause::Data => Ok(Err(Error::<String>::from(error).to_string())),
        result => result.map(Ok),
    }
}

/// Returns the reply for an error whose code SQLite also uses for the data, once every local cause has been ruled out.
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
    let Some(code @ (sys::SQLITE_FULL | sys::SQLITE_CORRUPT_VTAB)) = result_code(&error) else {
        return Err(error);
    };
    if connection.hooks().has_write_failed {
        return Err(error);
    }
    if connection.in_transaction() {
        connection.execute("ROLLBACK")?;
    }
    let (local_cause, explanation) = if code == sys::SQLITE_FULL {
        (reachable_limit(connection.sqlx()).await?, "an AUTOINCREMENT table has used its largest rowid")
    } else {
        (
            damaged_virtual_table(connection.sqlx()).await?,
            "a full-text index does not match its content table; rebuild the index",
        )
    };
    if let Some(local_cause) = local_cause {
        return Err(with_code(code, format!("{error}: {local_cause}")).into());
    }
    let reported = error.as_database_error().map_or("", |error| error.message());
    Ok(Error::Sql { code: Some(code), message: format!("{explanation} (SQLite reports: {reported})") })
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

#[cfg(test)]
mod tests {
    use sys::*;

    use super::{Cause, cause, sys, with_code};

    #[test]
    fn every_result_code_has_one_of_three_outcomes() {
        let rejected = [
            SQLITE_ERROR,
            SQLITE_ABORT,
            SQLITE_LOCKED,
            SQLITE_TOOBIG,
            SQLITE_CONSTRAINT,
            SQLITE_MISMATCH,
            SQLITE_MISUSE,
            SQLITE_AUTH,
            SQLITE_RANGE,
        ];
        let awaited = [
            SQLITE_PERM,
            SQLITE_BUSY,
            SQLITE_NOMEM,
            SQLITE_READONLY,
            SQLITE_INTERRUPT,
            SQLITE_IOERR,
            SQLITE_NOTFOUND,
            SQLITE_FULL,
            SQLITE_CANTOPEN,
            SQLITE_PROTOCOL,
            SQLITE_EMPTY,
            SQLITE_SCHEMA,
            SQLITE_NOLFS,
            SQLITE_NOTICE,
            SQLITE_WARNING,
        ];
        let repaired = [
            SQLITE_INTERNAL,
            SQLITE_CORRUPT,
            SQLITE_FORMAT,
            SQLITE_NOTADB,
            SQLITE_IOERR_READ,
            SQLITE_IOERR_SHORT_READ,
            SQLITE_IOERR_DATA,
            SQLITE_IOERR_CORRUPTFS,
            SQLITE_IOERR_FSYNC,
            SQLITE_IOERR_DIR_FSYNC,
            SQLITE_READONLY_DBMOVED,
        ];
        let table =
            [(&rejected[..], Cause::Data), (&awaited, Cause::Environment), (&repaired, Cause::Damage)];
        let listed = |code| table.iter().find(|(codes, _)| codes.contains(&code)).map(|(_, cause)| *cause);
        for primary in SQLITE_ERROR..=SQLITE_WARNING {
            for code in (0..64).map(|extended| primary | extended << 8) {
                assert_eq!(
                    Some(cause(&with_code(code, String::new()).into())),
                    listed(code).or(listed(primary)),
                    "{code}"
                );
            }
        }
    }
}
