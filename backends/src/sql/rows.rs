//! Reads everything in a database that must be equal on all replicas.

use std::io;

use futures_util::TryStreamExt;
use sqlx::{AssertSqlSafe, Row, SqliteConnection, TypeInfo, ValueRef, sqlite::SqliteRow};

use super::{
    digest::{Value, quoted},
    fault::{self, Cause},
};

/// The rows of a table, or the terms of its full-text index.
pub(super) struct Source {
    pub(super) table: String,
    sql: String,
    /// Whether the first column identifies a row.
    pub(super) has_key: bool,
    /// Some tables cannot be scanned on any replica: a full-text index without content, or one that needs a missing function.
    may_be_unreadable: bool,
}

pub(super) async fn sources(connection: &mut SqliteConnection) -> sqlx::Result<Vec<Source>> {
    // Shadow tables depend on batching and on the SQLite version, so their virtual table is read instead.
    let listed = sqlx::query_as(
        "WITH tables AS (SELECT * FROM pragma_table_list WHERE schema = 'main')
         SELECT t.name, t.wr, (SELECT substr(s.name, length(t.name) + 1) FROM tables s
                               WHERE s.type = 'shadow' AND s.name IN (t.name || '_idx', t.name || '_segdir'))
         FROM tables t WHERE t.type IN ('table', 'virtual') AND t.name NOT IN ('paxos_state', 'paxos_replies')
           AND (t.name NOT GLOB 'sqlite_*' OR t.name = 'sqlite_sequence')",
    );
    let listed: Vec<(String, bool, Option<String>)> = listed.fetch_all(&mut *connection).await?;
    let schema = "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
    let mut sources = vec![Source {
        table: "sqlite_schema".into(),
        sql: schema.into(),
        has_key: false,
        may_be_unreadable: false,
    }];
    for (number, (table, lacks_rowid, index)) in listed.into_iter().enumerate() {
        let name = quoted(&table);
        if let Some(index) = index {
            let module = if index == "_idx" {
                format!("fts5vocab(main, {name}, instance)")
            } else {
                format!("fts4aux(main, {name})")
            };
            let terms = format!("temp.paxos_terms_{number}");
            let sql = format!("CREATE VIRTUAL TABLE {terms} USING {module}; SELECT * FROM {terms}");
            sources.push(Source { table: table.clone(), sql, has_key: false, may_be_unreadable: false });
        }
        let rowid = if lacks_rowid { "" } else { "_rowid_," };
        sources.push(Source {
            table,
            sql: format!("SELECT {rowid} * FROM main.{name}"),
            has_key: !lacks_rowid,
            may_be_unreadable: true,
        });
    }
    Ok(sources)
}

impl Source {
    /// Must run in a transaction that is rolled back afterwards, because it creates temporary tables.
    pub(super) async fn read(
        &self,
        connection: &mut SqliteConnection,
        mut visit: impl FnMut(&[Value<'_>]) -> io::Result<()>,
    ) -> sqlx::Result<()> {
        let mut rows = sqlx::raw_sql(AssertSqlSafe(self.sql.as_str())).fetch(connection);
        while let Some(row) = rows.try_next().await.transpose() {
            let row = match row {
                Err(error) if self.may_be_unreadable && fault::cause(&error) == Cause::Data => break,
                row => row?,
            };
            visit(&(0..row.len()).map(|column| value(&row, column)).collect::<sqlx::Result<Vec<_>>>()?)?;
        }
        Ok(())
    }
}

fn value(row: &SqliteRow, column: usize) -> sqlx::Result<Value<'_>> {
    let raw = row.try_get_raw(column)?;
    Ok(match raw.type_info().name() {
        _ if raw.is_null() => Value::Null,
        "INTEGER" => Value::Integer(row.try_get_unchecked(column)?),
        "REAL" => Value::Real(row.try_get_unchecked(column)?),
        "TEXT" => Value::Text(row.try_get_unchecked(column)?),
        _ => Value::Blob(row.try_get_unchecked(column)?),
    })
}
