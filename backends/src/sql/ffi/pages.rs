//! Direct access to a connection's files. Closing a descriptor of our own would release SQLite's locks.

use std::{ffi::c_int, io, ptr, sync::Arc};

use libsqlite3_sys as sys;
use sqlx::{SqliteConnection, sqlite::LockedSqliteHandle};

use super::{check, file};
use crate::sql::checksums::Checksums;

/// From now on, reading a damaged page fails with `SQLITE_IOERR_DATA`. The database must be in WAL mode.
pub(in crate::sql) async fn verify_reads(
    connection: &mut SqliteConnection,
    checksums: &Arc<Checksums>,
) -> sqlx::Result<()> {
    // Opens the WAL, and forgets the pages that have been read so far.
    sqlx::raw_sql("PRAGMA schema_version; PRAGMA shrink_memory").execute(&mut *connection).await?;
    let mut locked = connection.lock_handle().await?;
    for which in [sys::SQLITE_FCNTL_FILE_POINTER, sys::SQLITE_FCNTL_JOURNAL_POINTER] {
        let file = file_of(&mut locked, which)?;
        // SAFETY: `file` is open, and its connection is locked.
        unsafe { file::outer(file) }.checksums.get_or_init(|| Arc::clone(checksums));
    }
    Ok(())
}

/// Reads the pages that have no checksum yet.
pub(in crate::sql) async fn read_uncovered(
    connection: &mut SqliteConnection,
    checksums: &Checksums,
) -> sqlx::Result<()> {
    let mut locked = connection.lock_handle().await?;
    let mut page = vec![0; checksums.page_bytes()];
    for offset in checksums.uncovered()?.step_by(page.len()) {
        // An unreadable page fails only the statements that need it.
        read_page(&mut locked, offset, &mut page);
    }
    Ok(())
}

/// Returns whether it has succeeded.
pub(in crate::sql) fn read_page(locked: &mut LockedSqliteHandle<'_>, offset: u64, page: &mut [u8]) -> bool {
    let Ok(file) = file_of(locked, sys::SQLITE_FCNTL_FILE_POINTER) else { return false };
    let length = (page.len() as u32).cast_signed();
    // SAFETY: `file` is open, the connection is locked, and the length is that of the buffer.
    unsafe { file::read(file, page.as_mut_ptr().cast(), length, offset.cast_signed()) == sys::SQLITE_OK }
}

pub(in crate::sql) async fn sync_database(connection: &mut SqliteConnection) -> sqlx::Result<()> {
    let mut locked = connection.lock_handle().await?;
    let file = file_of(&mut locked, sys::SQLITE_FCNTL_FILE_POINTER)?;
    // SAFETY: `file` is open, and its connection is locked.
    Ok(check(unsafe { file::sync(file, sys::SQLITE_SYNC_FULL) })?)
}

/// Returns an open file of our VFS.
fn file_of(locked: &mut LockedSqliteHandle<'_>, which: c_int) -> io::Result<*mut sys::sqlite3_file> {
    let db = locked.as_raw_handle().as_ptr();
    let mut file = ptr::null_mut::<sys::sqlite3_file>();
    // SAFETY: `db` is open and locked, and both operations store a pointer to one of its files.
    let is_open = unsafe {
        sys::sqlite3_file_control(db, c"main".as_ptr(), which, (&raw mut file).cast());
        file.as_ref().is_some_and(file::is_open)
    };
    if is_open { Ok(file) } else { Err(io::Error::other("the database is no longer in WAL mode")) }
}
