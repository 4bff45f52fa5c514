//! Violations of foreign keys that a database already had when it was imported.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use sqlx::{AssertSqlSafe, SqliteConnection};
use xxhash_rust::xxh64::xxh64;

use super::{digest::quoted, fault};

/// The number of orphans for each hash of a missing key. Orphans are identified by that key alone, because a
/// migration may rebuild and rename their tables, which changes rowids and column types.
pub(super) struct Orphans(BTreeMap<u64, u64>);

impl Orphans {
    pub(super) async fn find(connection: &mut SqliteConnection) -> sqlx::Result<Self> {
        let mut counts = BTreeMap::new();
        scan(connection, |_, key| *counts.entry(key).or_default() += 1).await?;
        Ok(Self(counts))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first table that now has an orphan other than these.
    pub(super) async fn added(mut self, connection: &mut SqliteConnection) -> sqlx::Result<Option<String>> {
        let mut first = None;
        let visit = |table: &str, key| match self.0.get_mut(&key) {
            Some(count @ 1..) => *count -= 1,
            _ => _ = first.get_or_insert_with(|| table.to_owned()),
        };
        scan(connection, visit).await?;
        Ok(first)
    }
}

/// Visits every orphan, in the order of the tables' names. A table whose foreign keys cannot be checked, for
/// lack of a unique index on the parent, counts as one orphan.
async fn scan(connection: &mut SqliteConnection, mut visit: impl FnMut(&str, u64)) -> sqlx::Result<()> {
    let tables = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY name";
    for table in sqlx::query_scalar::<_, String>(tables).fetch_all(&mut *connection).await? {
        let violated = sqlx::query_as("SELECT DISTINCT fkid, parent FROM pragma_foreign_key_check(?)");
        let violated: Result<Vec<(i64, String)>, _> =
            fault::data_error(violated.bind(&table).fetch_all(&mut *connection).await)?;
        let Ok(violated) = violated else {
            visit(&table, xxh64(table.as_bytes(), 1));
            continue;
        };
        for (id, parent) in violated {
            let sql = missing_keys(connection, &table, id, &parent).await?;
            let mut keys = sqlx::query_scalar::<_, Vec<u8>>(AssertSqlSafe(sql)).fetch(&mut *connection);
            while let Some(key) = keys.try_next().await? {
                visit(&table, xxh64(&key, 0));
            }
        }
    }
    Ok(())
}

/// A query for the keys that violate foreign key `id` of `table`. `foreign_key_check` reports only rowids,
/// which a `WITHOUT ROWID` table lacks.
async fn missing_keys(
    connection: &mut SqliteConnection,
    table: &str,
    id: i64,
    parent: &str,
) -> sqlx::Result<String> {
    // The parent's column is NULL if its table does not exist.
    let columns = sqlx::query_as(
        "SELECT k.\"from\", (SELECT name FROM pragma_table_xinfo(k.\"table\")
                             WHERE iif(k.\"to\" IS NULL, pk = k.seq + 1, name = k.\"to\" COLLATE NOCASE))
         FROM pragma_foreign_key_list(?) k WHERE k.id = ? ORDER BY k.seq",
    );
    let columns: Vec<(String, Option<String>)> = columns.bind(table).bind(id).fetch_all(connection).await?;
    let mut key = Vec::new();
    let mut conditions = Vec::new();
    let mut matches = Vec::new();
    for (from, to) in columns {
        let from = format!("c.{}", quoted(&from));
        key.push(format!("hex({from})"));
        conditions.push(format!("{from} NOT NULL"));
        // As in a foreign key, the parent's affinity and collation apply.
        matches.extend(to.map(|to| format!("p.{} = +{from}", quoted(&to))));
    }
    if !matches.is_empty() {
        conditions.push(format!(
            "NOT EXISTS (SELECT 1 FROM {} p WHERE {})",
            quoted(parent),
            matches.join(" AND ")
        ));
    }
    Ok(format!(
        "SELECT {} FROM {} c WHERE {}",
        key.join(" || ',' || "),
        quoted(table),
        conditions.join(" AND ")
    ))
}
