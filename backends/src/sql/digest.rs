//! The incremental digest: the wrapping sum of the hashes of all rows added, minus those of all rows removed.
//!
//! Triggers on every table report each change to an SQL function. The sum does not depend on the order of the
//! changes, on batching or on the page layout. It is stored with the applied slot, and replicas that run
//! different releases compare it, so neither the hash nor the triggers may ever change.

use std::fmt::Write;

use sqlx::{Row, SqliteConnection};
use xxhash_rust::xxh64::xxh64;

/// The function that the triggers call, with a sign (1 for an added row, -1 for a removed one), a table name
/// and column values.
///
/// Only the write connection defines it. Any other writer fails with "no such function" followed by this
/// name, so the name doubles as the error message.
pub(super) const FUNCTION: &str = "paxos_replicated_database_is_read_only";

/// Keeps a call below SQLite's limit on function arguments.
const COLUMNS_PER_CALL: usize = 100;

pub(super) enum Value<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
}

/// Extends the hash of a row by one value.
pub(super) fn hash(seed: u64, value: &Value<'_>) -> u64 {
    match *value {
        Value::Null => xxh64(&[], seed),
        Value::Integer(integer) => xxh64(&integer.to_le_bytes(), seed ^ 1),
        // SQLite may hold a whole number in a `REAL` column as an integer or a float. Both must hash alike.
        Value::Real(real) if real.fract() == 0.0 && real.abs() < i64::MAX as f64 => {
            hash(seed, &Value::Integer(real as i64))
        }
        Value::Real(real) => xxh64(&real.to_le_bytes(), seed ^ 2),
        Value::Text(text) => xxh64(text, seed ^ 3),
        Value::Blob(blob) => xxh64(blob, seed ^ 4),
    }
}

/// A table of the service. Virtual tables cannot have triggers, and the contents of their shadow tables
/// depend on batching: the digest covers neither.
pub(super) struct Table {
    name: String,
    columns: Vec<String>,
}

pub(super) async fn tables(connection: &mut SqliteConnection) -> sqlx::Result<Vec<Table>> {
    let rows = sqlx::raw_sql(
        "SELECT t.name, c.name FROM pragma_table_list t, pragma_table_info(t.name) c
         WHERE t.schema = 'main' AND t.type = 'table' AND t.name NOT GLOB 'sqlite_*'
           AND t.name NOT IN ('paxos_state', 'paxos_migrations', 'paxos_replies')
         ORDER BY t.name, c.cid",
    );
    let mut tables: Vec<Table> = Vec::new();
    for row in rows.fetch_all(connection).await? {
        let name = row.try_get(0)?;
        let column = row.try_get(1)?;
        match tables.last_mut() {
            Some(table) if table.name == name => table.columns.push(column),
            _ => tables.push(Table { name, columns: vec![column] }),
        }
    }
    Ok(tables)
}

impl Table {
    /// SQL that adds all existing rows to the digest.
    pub(super) fn scan(&self) -> String {
        format!("SELECT count(coalesce({}, NULL)) FROM {} t;", self.calls(1, "t"), quoted(&self.name))
    }

    pub(super) fn create_triggers(&self) -> String {
        let old = self.calls(-1, "OLD");
        let new = self.calls(1, "NEW");
        let both = format!("{old}, {new}");
        let mut sql = String::new();
        for (event, calls) in [("insert", new), ("update", both), ("delete", old)] {
            let trigger = quoted(&format!("paxos_{event}_{}", self.name));
            let table = quoted(&self.name);
            let _ =
                write!(sql, "CREATE TRIGGER {trigger} AFTER {event} ON {table} BEGIN SELECT {calls}; END;");
        }
        sql
    }

    fn calls(&self, sign: i8, row: &str) -> String {
        let name = self.name.replace('\'', "''");
        let call = |columns: &[String]| {
            let values: Vec<_> = columns.iter().map(|column| format!("{row}.{}", quoted(column))).collect();
            format!("{FUNCTION}({sign}, '{name}', {})", values.join(", "))
        };
        self.columns.chunks(COLUMNS_PER_CALL).map(call).collect::<Vec<_>>().join(", ")
    }
}

/// Returns SQL that drops the triggers of all tables.
pub(super) async fn drop_triggers(connection: &mut SqliteConnection) -> sqlx::Result<String> {
    let triggers =
        sqlx::raw_sql("SELECT name FROM sqlite_schema WHERE type = 'trigger' AND name GLOB 'paxos_*'");
    let rows = triggers.fetch_all(connection).await?;
    rows.iter().map(|row| Ok(format!("DROP TRIGGER {};", quoted(row.try_get(0)?)))).collect()
}

pub(super) fn quoted(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}
