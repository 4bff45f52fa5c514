//! Finds damage in a database file.

use std::io;

use futures_util::TryStreamExt;
use libsqlite3_sys as sys;
use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{
    digest::quoted,
    error::{damaged, result_code},
    fault, indexes,
};

/// Beyond this many complaints, only the first sign of damage is kept.
const MAX_COMPLAINTS: usize = 1_000;

#[derive(Clone, Copy)]
pub(super) enum Depth {
    /// The structure of all pages, in linear time.
    Pages,
    /// Also compares every index with its table.
    Indexes,
    /// The same for a file of any SQLite, whose [computed](indexes::computed) indexes may be stale.
    StoredIndexes,
}

/// Returns SQLite's complaints that are no sign of damage, such as a row that violates a constraint. Those
/// are the same on every replica.
///
/// # Errors
///
/// If the file is damaged, [`is_damage`] is true of the error.
pub(super) async fn verify(connection: &mut SqliteConnection, depth: Depth) -> sqlx::Result<Vec<String>> {
    let (harmless, damage): (Vec<_>, Vec<_>) = match complaints(connection, depth).await {
        Ok(complaints) => complaints.into_iter().filter(|it| it != "ok").partition(|it| is_harmless(it)),
        Err(error) if is_damage(&error) => (Vec::new(), vec![error.to_string()]),
        Err(error) => return Err(error),
    };
    let Some(first) = damage.first() else { return Ok(harmless) };
    let first = first.lines().find(|line| !line.starts_with("***")).unwrap_or(first);
    Err(damaged(format!("the database is damaged: {first}")))
}

pub(super) fn is_damage(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::Io(error) if error.kind() == io::ErrorKind::InvalidData)
        || result_code(error).is_some_and(|code| {
            code == sys::SQLITE_IOERR_DATA || matches!(code & 0xff, sys::SQLITE_CORRUPT | sys::SQLITE_NOTADB)
        })
}

/// FTS3 and FTS4, unlike FTS5, also complain about an index that lags behind an external content table.
fn is_harmless(complaint: &str) -> bool {
    const KINDS: [&str; 5] = [
        " value in ",
        "CHECK constraint failed",
        "inverted index for FTS3",
        "inverted index for FTS4",
        "no such tokenizer",
    ];
    !complaint.starts_with("***") && KINDS.iter().any(|kind| complaint.contains(kind))
}

async fn complaints(connection: &mut SqliteConnection, depth: Depth) -> sqlx::Result<Vec<String>> {
    let pragma = match depth {
        Depth::Pages => "quick_check",
        Depth::Indexes | Depth::StoredIndexes => "integrity_check",
    };
    let check = |scope: &str| {
        sqlx::query_scalar::<_, String>(AssertSqlSafe(format!("PRAGMA main.{pragma}({scope})")))
            .persistent(false)
    };
    let stale =
        if let Depth::StoredIndexes = depth { indexes::computed(connection).await? } else { Vec::new() };
    let is_stale = |complaint: &str| {
        stale.iter().any(|index| {
            complaint.ends_with(&format!(" index {index}"))
                || complaint.starts_with(&format!("index {index} "))
        })
    };
    // SQLite stops at its limit of complaints, so with a low one, harmless complaints would hide damage.
    let all =
        check(&i32::MAX.to_string()).fetch(&mut *connection).try_fold(Vec::new(), async |mut kept, next| {
            let fits = kept.len() < MAX_COMPLAINTS || kept.len() == MAX_COMPLAINTS && !is_harmless(&next);
            if fits && !is_stale(&next) {
                kept.push(next);
            }
            Ok(kept)
        });
    if let Ok(complaints) = fault::data_error(all.await)? {
        return Ok(complaints);
    }
    // A table needs a function or collation that the service lacks. Check all other tables.
    let tables = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type != 'view'";
    let mut complaints = Vec::new();
    for table in sqlx::query_scalar::<_, String>(tables).fetch_all(&mut *connection).await? {
        let checked = fault::data_error(check(&quoted(&table)).fetch_all(&mut *connection).await)?;
        complaints.extend(checked.unwrap_or_default().into_iter().filter(|it| !is_stale(it)));
    }
    Ok(complaints)
}
