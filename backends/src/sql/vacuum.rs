//! Compacts one replica's file.

use futures_executor::block_on;
use sqlx::{Connection, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{ffi, files::Temporary, readers::Readers};

/// Plain `VACUUM` may renumber rowids, which would make this replica differ from the others. `VACUUM INTO`
/// keeps them, so the database is rebuilt in a temporary file and copied back in one transaction.
pub(super) fn vacuum(readers: &Readers) -> sqlx::Result<()> {
    let _no_other_writer = readers.lock_for_writing()?;
    let copy = Temporary::next_to(&readers.path)?;
    block_on(async {
        let mut database = readers.connect_verified(SqliteConnectOptions::new()).await?;
        let rebuilt = rebuild(&mut database, &copy, readers).await;
        database.close().await.and(rebuilt)
    })
}

async fn rebuild(database: &mut SqliteConnection, copy: &Temporary, readers: &Readers) -> sqlx::Result<()> {
    sqlx::query("VACUUM INTO ?").bind(copy.path().to_string_lossy()).execute(&mut *database).await?;
    let mut compact = ffi::connect(SqliteConnectOptions::new().filename(copy.path()), &readers.path).await?;
    let copied = ffi::copy_pages(&mut compact, database).await;
    compact.close().await.and(copied)?;
    // If a long read prevents this, a later checkpoint shrinks the file.
    sqlx::raw_sql("PRAGMA wal_checkpoint(TRUNCATE)").execute(database).await.map(drop)
}
