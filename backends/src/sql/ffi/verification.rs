//! Passes a connection's reads, checkpoints and resets of the WAL through the [`Checksums`].

use std::{
    ffi::{c_int, c_void},
    io, ptr, slice,
    sync::Arc,
};

use libsqlite3_sys as sys;
use sqlx::{SqliteConnection, sqlite::LockedSqliteHandle};

use crate::sql::checksums::Checksums;

type Verify = fn(&Checksums, u64, &[u8]) -> io::Result<bool>;

/// The methods of one open file, freed in `close`. A pointer to `methods` is also a pointer to the whole.
#[repr(C)]
struct Verified {
    methods: sys::sqlite3_io_methods,
    original: *const sys::sqlite3_io_methods,
    checksums: Arc<Checksums>,
    verify: Verify,
}

/// From now on, reading a damaged page fails with `SQLITE_IOERR_DATA`. The database must be in WAL mode.
pub(in crate::sql) async fn verify_reads(
    connection: &mut SqliteConnection,
    checksums: &Arc<Checksums>,
) -> sqlx::Result<()> {
    // Opens the WAL, and forgets the pages that have been read so far.
    sqlx::raw_sql("PRAGMA schema_version; PRAGMA shrink_memory").execute(&mut *connection).await?;
    let mut locked = connection.lock_handle().await?;
    let database = file_of(&mut locked, sys::SQLITE_FCNTL_FILE_POINTER)?;
    let wal = file_of(&mut locked, sys::SQLITE_FCNTL_JOURNAL_POINTER)?;
    // SAFETY: both files are open, and nothing uses them while the connection is locked.
    unsafe {
        let install = |file: *mut sys::sqlite3_file, methods, verify: Verify| {
            let methods = sys::sqlite3_io_methods { xRead: Some(read), xClose: Some(close), ..methods };
            let verified =
                Verified { methods, original: (*file).pMethods, checksums: Arc::clone(checksums), verify };
            (*file).pMethods = Box::into_raw(Box::new(verified)).cast();
        };
        // Version 2 lacks memory-mapped reads.
        let methods = sys::sqlite3_io_methods {
            iVersion: 2,
            xDeviceCharacteristics: Some(capabilities),
            xFileControl: Some(control),
            xWrite: Some(write),
            ..*(*database).pMethods
        };
        install(database, methods, Checksums::verify_page);
        let methods = sys::sqlite3_io_methods {
            xWrite: Some(write_wal),
            xTruncate: Some(truncate_wal),
            ..*(*wal).pMethods
        };
        install(wal, methods, Checksums::verify_frame);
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

/// Returns whether it has succeeded. Closing a descriptor of our own would release SQLite's locks.
pub(in crate::sql) fn read_page(locked: &mut LockedSqliteHandle<'_>, offset: u64, page: &mut [u8]) -> bool {
    let Ok(file) = file_of(locked, sys::SQLITE_FCNTL_FILE_POINTER) else { return false };
    let (length, offset) = ((page.len() as u32).cast_signed(), offset.cast_signed());
    // SAFETY: `file` is open, the connection is locked, and the length is that of the buffer.
    unsafe {
        (*(*file).pMethods)
            .xRead
            .is_some_and(|read| read(file, page.as_mut_ptr().cast(), length, offset) == sys::SQLITE_OK)
    }
}

pub(super) fn file_of(
    locked: &mut LockedSqliteHandle<'_>,
    which: c_int,
) -> io::Result<*mut sys::sqlite3_file> {
    let (db, mut file) = (locked.as_raw_handle().as_ptr(), ptr::null_mut::<sys::sqlite3_file>());
    // SAFETY: `db` is open and locked, and both operations store a pointer to one of its files.
    let is_open = unsafe {
        sys::sqlite3_file_control(db, c"main".as_ptr(), which, (&raw mut file).cast());
        file.as_ref().is_some_and(|file| !file.pMethods.is_null())
    };
    if is_open { Ok(file) } else { Err(io::Error::other("the database is no longer in WAL mode")) }
}

/// Runs `call` with the file's original methods in place, because `write_file` casts `pMethods` to its own type.
///
/// # Safety
///
/// The methods of `file` must be a [`Verified`], and no other thread may use the file.
unsafe fn forward(
    file: *mut sys::sqlite3_file,
    call: impl FnOnce(&sys::sqlite3_io_methods, &Verified) -> Option<c_int>,
) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let own = (*file).pMethods;
        let verified = &*own.cast::<Verified>();
        (*file).pMethods = verified.original;
        let code = call(&*verified.original, verified);
        (*file).pMethods = own;
        code.unwrap_or(sys::SQLITE_MISUSE)
    }
}

unsafe extern "C" fn read(
    file: *mut sys::sqlite3_file,
    bytes: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: this is a method of a `Verified`. A read initializes all `length` bytes, a short one with zeros.
    unsafe {
        forward(file, |original, Verified { checksums, verify, .. }| {
            let code = original.xRead?(file, bytes, length, offset);
            if !matches!(code, sys::SQLITE_OK | sys::SQLITE_IOERR_SHORT_READ)
                || length as usize != checksums.page_bytes()
            {
                return Some(code);
            }
            let verified =
                verify(checksums, offset as u64, slice::from_raw_parts(bytes.cast(), length as usize));
            Some(or_io_error(verified.map(|is_intact| if is_intact { code } else { sys::SQLITE_IOERR_DATA })))
        })
    }
}

unsafe extern "C" fn write(
    file: *mut sys::sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: this is a method of a `Verified`, and the arguments are passed on unchanged.
    unsafe { forward(file, |original, _| Some(original.xWrite?(file, bytes, length, offset))) }
}

unsafe extern "C" fn write_wal(
    file: *mut sys::sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        forward(file, |original, verified| {
            original.xWrite.map(|write| verified.change_wal(offset, || write(file, bytes, length, offset)))
        })
    }
}

unsafe extern "C" fn truncate_wal(file: *mut sys::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        forward(file, |original, verified| {
            original.xTruncate.map(|truncate| verified.change_wal(size, || truncate(file, size)))
        })
    }
}

unsafe extern "C" fn control(file: *mut sys::sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        forward(file, |original, verified| {
            if matches!(operation, sys::SQLITE_FCNTL_CKPT_START | sys::SQLITE_FCNTL_CKPT_DONE) {
                // SQLite ignores the result of both.
                let _ = verified.checksums.set_writing(operation == sys::SQLITE_FCNTL_CKPT_START);
            }
            Some(original.xFileControl?(file, operation, argument))
        })
    }
}

/// Keeps SQLite from reading parts of overflow pages, which cannot be verified.
unsafe extern "C" fn capabilities(file: *mut sys::sqlite3_file) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        forward(file, |original, _| {
            Some(original.xDeviceCharacteristics.map_or(0, |get| get(file)) & !sys::SQLITE_IOCAP_SUBPAGE_READ)
        })
    }
}

unsafe extern "C" fn close(file: *mut sys::sqlite3_file) -> c_int {
    // SAFETY: the methods are the box from `verify_reads`, and the file no longer refers to it afterwards.
    unsafe {
        let verified = Box::from_raw((*file).pMethods.cast::<Verified>().cast_mut());
        (*file).pMethods = verified.original;
        (*verified.original).xClose.map_or(sys::SQLITE_OK, |close| close(file))
    }
}

impl Verified {
    fn change_wal(&self, from_offset: i64, change: impl FnOnce() -> c_int) -> c_int {
        if from_offset == 0 { or_io_error(self.checksums.reset_wal(change)) } else { change() }
    }
}

fn or_io_error(code: io::Result<c_int>) -> c_int {
    code.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot update the checksums of a SQLite database");
        sys::SQLITE_IOERR
    })
}
