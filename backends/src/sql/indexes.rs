//! Indexes whose entries depend on the version of SQLite that has computed them.

use sqlx::{AssertSqlSafe, SqliteConnection};

use super::{
    digest::quoted,
    error::result_code,
    fault::{self, Cause},
};

/// Those with an expression, a virtual column or a `WHERE` clause.
pub(super) async fn computed(connection: &mut SqliteConnection) -> sqlx::Result<Vec<String>> {
    let names = sqlx::query_scalar(
        "SELECT s.name FROM sqlite_schema s WHERE s.type = 'index' AND (
           EXISTS (SELECT 1 FROM pragma_index_list(s.tbl_name) i WHERE i.name = s.name AND i.partial)
           OR EXISTS (SELECT 1 FROM pragma_index_xinfo(s.name) c WHERE c.cid = -2
                      OR c.cid IN (SELECT cid FROM pragma_table_xinfo(s.tbl_name) WHERE hidden = 2)))",
    );
    names.persistent(false).fetch_all(connection).await
}

pub(super) async fn rebuild(connection: &mut SqliteConnection, index: &str) -> sqlx::Result<()> {
    tracing::info!(index, "rebuilding an index that another SQLite may have computed");
    match sqlx::raw_sql(AssertSqlSafe(format!("REINDEX main.{}", quoted(index)))).execute(connection).await {
        Err(error) if result_code(&error) == Some(libsqlite3_sys::SQLITE_CONSTRAINT_UNIQUE) => {
            Err(sqlx::Error::InvalidArgument(format!(
                "this SQLite computes equal keys for the unique index {index}; remove the duplicates with the previous build"
            )))
        }
        // It needs a function or collation that the service lacks, so no command can use it either.
        Err(error) if fault::cause(&error) == Cause::Data => {
            tracing::warn!(index, %error, "cannot rebuild an index");
            Ok(())
        }
        result => result.map(drop),
    }
}
