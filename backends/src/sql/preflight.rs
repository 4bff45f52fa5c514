//! Examines a file before it is imported.

use sqlx::{AssertSqlSafe, Connection, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    SqlService,
    digest::quoted,
    fault,
    integrity::{self, Depth},
    policy, service,
};

/// Ends the finding that prevents an import.
pub(super) const LOCAL_TIME: &str = "'localtime' gives other results on nodes in other time zones; remove it before the import, and store UTC";

/// Returns what will not work once the file is replicated. Fails if the file is damaged.
pub(super) async fn examine<S: SqlService>(file: SqliteConnectOptions) -> sqlx::Result<Vec<String>> {
    let path = file.get_filename().to_owned();
    // The file's directory may be read-only, and only the schema is sorted.
    let options = file.foreign_keys(S::FOREIGN_KEYS).pragma("temp_store", "MEMORY");
    let mut connection = service::extensions::<S>().connect(options, &path).await?;
    let warnings = warnings::<S>(&mut connection).await;
    connection.close().await.and(warnings)
}

async fn warnings<S: SqlService>(connection: &mut SqliteConnection) -> sqlx::Result<Vec<String>> {
    let replicated = "SELECT count(*) FROM sqlite_schema WHERE name = 'paxos_state'";
    if number(connection, replicated.into()).await? > 0 {
        return Ok(vec!["the file belongs to a replica; import a backup instead".into()]);
    }
    let mut warnings = integrity::verify(connection, Depth::StoredIndexes).await?;
    warnings.dedup();
    let objects = sqlx::query_as(
        "SELECT coalesce(t.type, s.type), s.name, s.sql
         FROM sqlite_schema s LEFT JOIN pragma_table_list t ON t.name = s.name AND s.type = 'table'
         WHERE s.sql NOT NULL AND s.name NOT GLOB 'sqlite_*' AND s.name != 'paxos_migrations'
         ORDER BY s.name",
    );
    let objects: Vec<(String, String, String)> = objects.fetch_all(&mut *connection).await?;
    for (kind, name, sql) in objects {
        let mut found = in_definition(&name, &sql);
        match kind.as_str() {
            "table" => found.extend(in_table::<S>(connection, &name).await?),
            "virtual" => found.extend(in_virtual_table(connection, &name).await?),
            "view" => found.extend(failure(connection, format!("SELECT * FROM {}", quoted(&name))).await?),
            _ => {}
        }
        warnings.extend(found.into_iter().map(|warning| format!("{name}: {warning}")));
    }
    Ok(warnings)
}

fn in_definition(name: &str, sql: &str) -> Vec<String> {
    let sql = sql.to_ascii_lowercase().replace(char::is_whitespace, "");
    let mut warnings = Vec::new();
    if policy::is_reserved(name) {
        warnings.push("names that start with `paxos_` are reserved; rename it before the import".into());
    }
    for function in policy::FORBIDDEN_FUNCTIONS.iter().filter(|name| sql.contains(&format!("{name}("))) {
        warnings.push(format!("a command that reaches {function}() fails; supply the value in the command"));
    }
    // The word may also be data, such as the default of a column that names a time zone.
    let has_date =
        ["date(", "time(", "julianday(", "unixepoch("].iter().any(|function| sql.contains(function));
    if has_date && sql.contains(",'localtime'") {
        warnings.push(LOCAL_TIME.into());
    } else if has_date && (sql.contains("'utc'") || sql.contains("localtime")) {
        warnings.push("it depends on the time zone; run all nodes with TZ=UTC".into());
    }
    warnings
}

async fn in_table<S: SqlService>(connection: &mut SqliteConnection, name: &str) -> sqlx::Result<Vec<String>> {
    let table = quoted(name);
    let columns = sqlx::query_scalar("SELECT name FROM pragma_table_info(?)").bind(name);
    let columns: Vec<String> = columns.fetch_all(&mut *connection).await?;
    let assignments: Vec<_> = columns.iter().map(|column| format!("{} = NULL", quoted(column))).collect();
    let mut warnings = Vec::new();
    for sql in [
        format!("INSERT INTO {table} DEFAULT VALUES"),
        format!("UPDATE {table} SET {}", assignments.join(", ")),
        format!("DELETE FROM {table} WHERE 1"),
    ] {
        warnings.extend(failure(connection, sql).await?);
    }
    warnings.dedup();
    let orphans = format!("SELECT count(*) FROM pragma_foreign_key_check('{}')", name.replace('\'', "''"));
    if S::FOREIGN_KEYS
        && let orphans @ 1.. = number(connection, orphans).await?
    {
        warnings.push(format!(
            "{orphans} rows violate a foreign key; they are kept, and a migration can delete them"
        ));
    }
    if number(connection, format!("SELECT coalesce(max(_rowid_), 0) FROM {table}")).await? == i64::MAX {
        warnings.push("it holds the largest rowid, so every insert must supply a rowid".into());
    }
    Ok(warnings)
}

async fn in_virtual_table(connection: &mut SqliteConnection, name: &str) -> sqlx::Result<Option<String>> {
    let table = quoted(name);
    let sizes = quoted(&format!("{name}_docsize"));
    let unindexed = format!("SELECT (SELECT count(*) FROM {table}) - (SELECT count(*) FROM {sizes})");
    if number(connection, unindexed).await? != 0 {
        return Ok(Some(
            "the index does not match its content table, so deletes may fail; rebuild it".into(),
        ));
    }
    failure(connection, format!("SELECT * FROM {table}")).await
}

/// Why `sql` cannot be compiled: a missing function, collation or module, or an invalid foreign key.
async fn failure(connection: &mut SqliteConnection, sql: String) -> sqlx::Result<Option<String>> {
    let compiled = sqlx::raw_sql(AssertSqlSafe(format!("EXPLAIN {sql}"))).execute(connection).await;
    Ok(fault::data_error(compiled)?.err().map(|why| format!("statements fail: {why}")))
}

/// Zero if the query does not apply to the table.
async fn number(connection: &mut SqliteConnection, sql: String) -> sqlx::Result<i64> {
    let number = sqlx::query_scalar(AssertSqlSafe(sql)).persistent(false).fetch_all(connection).await;
    Ok(fault::data_error(number)?.unwrap_or_default().pop().unwrap_or(0))
}
