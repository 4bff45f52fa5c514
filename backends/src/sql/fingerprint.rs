//! Hashes the whole contents of a database, for comparing replicas.

use std::{collections::BTreeMap, fmt};

use futures_util::TryStreamExt;
use paxos::Slot;
use sqlx::{AssertSqlSafe, Row, SqliteConnection, TypeInfo, ValueRef, sqlite::SqliteRow};

use super::{
    digest::{self, Value, quoted},
    fault,
};

/// The command at which every replica computes a fingerprint. It is not valid CBOR, so it changes nothing, and
/// release 0.2.1 only replies with an error.
pub(super) const COMMAND: &[u8] = b"\xfffingerprint";

/// Hashes of everything in one replica's database. Replicas at the same slot must have equal fingerprints.
///
/// Unlike the digest, it is computed from the stored rows, and covers the schema, virtual tables and full-text
/// indexes. It does not depend on the layout of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fingerprint {
    /// The last slot that had been applied.
    pub slot: Slot,
    /// The hash of each table, by name.
    pub tables: BTreeMap<String, u64>,
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.slot)?;
        self.tables.iter().try_for_each(|(name, hash)| write!(f, " {name}={hash:016x}"))
    }
}

/// Must run in a transaction that is rolled back afterwards, because it creates temporary tables.
pub(super) async fn compute(connection: &mut SqliteConnection) -> sqlx::Result<Fingerprint> {
    let slot: i64 = sqlx::query_scalar("SELECT applied FROM paxos_state").fetch_one(&mut *connection).await?;
    // Shadow tables depend on batching and on the SQLite version, so their virtual table is read instead.
    let listed = sqlx::query_as(
        "WITH tables AS (SELECT * FROM pragma_table_list WHERE schema = 'main')
         SELECT t.name, t.wr, (SELECT substr(s.name, length(t.name) + 1) FROM tables s
                               WHERE s.type = 'shadow' AND s.name IN (t.name || '_idx', t.name || '_segdir'))
         FROM tables t WHERE t.type IN ('table', 'virtual') AND t.name != 'paxos_state'
           AND (t.name NOT GLOB 'sqlite_*' OR t.name = 'sqlite_sequence')",
    );
    let listed: Vec<(String, bool, Option<String>)> = listed.fetch_all(&mut *connection).await?;
    let schema = "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
    let mut tables = BTreeMap::from([("sqlite_schema".into(), hash_rows(connection, schema.into()).await?)]);
    for (number, (name, lacks_rowid, index)) in listed.into_iter().enumerate() {
        let (table, rowid) = (quoted(&name), if lacks_rowid { "" } else { "_rowid_," });
        let rows = hash_rows(connection, format!("SELECT {rowid} * FROM main.{table}")).await;
        // Some virtual tables cannot be scanned, such as a full-text index without content.
        let mut hash = fault::data_error(rows)?.unwrap_or(0);
        if let Some(index) = index {
            let module = if index == "_idx" {
                format!("fts5vocab(main, {table}, instance)")
            } else {
                format!("fts4aux(main, {table})")
            };
            let terms = format!("temp.paxos_terms_{number}");
            let terms = format!("CREATE VIRTUAL TABLE {terms} USING {module}; SELECT * FROM {terms}");
            hash = hash.wrapping_add(hash_rows(connection, terms).await?);
        }
        tables.insert(name, hash);
    }
    Ok(Fingerprint { slot: Slot(slot.cast_unsigned()), tables })
}

/// The sum of the hashes of the rows, which does not depend on their order.
async fn hash_rows(connection: &mut SqliteConnection, sql: String) -> sqlx::Result<u64> {
    let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch(connection);
    rows.try_fold(0_u64, async |sum, row| Ok(sum.wrapping_add(hash_row(&row)?))).await
}

fn hash_row(row: &SqliteRow) -> sqlx::Result<u64> {
    (0..row.len()).try_fold(0, |hash, column| {
        let raw = row.try_get_raw(column)?;
        let value = match raw.type_info().name() {
            _ if raw.is_null() => Value::Null,
            "INTEGER" => Value::Integer(row.try_get_unchecked(column)?),
            "REAL" => Value::Real(row.try_get_unchecked(column)?),
            "TEXT" => Value::Text(row.try_get_unchecked(column)?),
            _ => Value::Blob(row.try_get_unchecked(column)?),
        };
        Ok(digest::hash(hash, &value))
    })
}
