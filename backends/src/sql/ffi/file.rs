//! An open file of the VFS. It passes reads, checkpoints and resets of the WAL through the [`Checksums`].

use std::{
    cell::{Cell, OnceCell},
    ffi::{CString, c_char, c_int, c_void},
    io,
    path::{Path, PathBuf},
    ptr, slice,
    sync::{Arc, Mutex},
    time::UNIX_EPOCH,
};

use libsqlite3_sys as sys;
use paxos::internal::directory;

use super::{Hooks, lock};
use crate::sql::{checksums::Checksums, files};

/// The connection that has opened a file.
pub(super) struct Owner {
    /// Temporary files go to the `-tmp` folder of this database.
    pub(super) database: PathBuf,
    /// Only the write connection has them.
    pub(super) hooks: Option<Arc<Mutex<Hooks>>>,
}

impl Owner {
    pub(super) fn now_ms(&self) -> Option<i64> {
        match &self.hooks {
            Some(hooks) => lock(hooks).read_clock(),
            None => UNIX_EPOCH.elapsed().ok()?.as_millis().try_into().ok(),
        }
    }
}

/// The inner VFS's file follows it in the same allocation, which SQLite aligns to 8 bytes. SQLite uses a file on one
/// thread at a time.
#[repr(C, align(8))]
pub(super) struct File {
    base: sys::sqlite3_file,
    owner: Arc<Owner>,
    is_database: bool,
    /// Set only for the replica's database and its WAL.
    pub(super) checksums: OnceCell<Arc<Checksums>>,
    /// Whether a write of the running checkpoint has failed.
    is_torn: Cell<bool>,
    /// The inner file borrows it.
    _name: Option<TemporaryName>,
}

impl File {
    /// Runs `change`, which writes or truncates the file from `offset` on.
    fn change(&self, offset: i64, change: impl FnOnce() -> c_int) -> c_int {
        match self.checksums.get() {
            Some(checksums) if !self.is_database && offset == 0 => or_error_code(checksums.reset_wal(change)),
            _ => change(),
        }
    }

    fn note_failed_write(&self) {
        if self.is_database {
            self.is_torn.set(true);
        } else if let Some(hooks) = &self.owner.hooks {
            lock(hooks).has_write_failed = true;
        }
    }
}

/// A VFS may look for URI parameters around a name, so a plain C string would not do.
struct TemporaryName(*const c_char);

impl TemporaryName {
    fn next_to(database: &Path) -> io::Result<Self> {
        let path = CString::new(files::temporary_path(database)?.into_os_string().into_encoded_bytes())?;
        // SAFETY: SQLite copies the strings.
        let name = unsafe {
            sys::sqlite3_create_filename(path.as_ptr(), c"".as_ptr(), c"".as_ptr(), 0, ptr::null_mut())
        };
        if name.is_null() { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(Self(name)) }
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // SAFETY: the name is from `sqlite3_create_filename`, and its file is closed.
        unsafe { sys::sqlite3_free_filename(self.0) }
    }
}

/// Calls a method of the inner file, which must be open.
macro_rules! call_inner {
    ($file:ident.$method:ident($($argument:expr),*)) => {
        (*(*inner($file)).pMethods).$method.map_or(sys::SQLITE_MISUSE, |method| method(inner($file), $($argument),*))
    };
}

/// A method that only calls that of the inner file.
macro_rules! forwarded {
    ($method:ident($($argument:ident: $type:ty),*)) => {{
        unsafe extern "C" fn method(file: *mut sys::sqlite3_file, $($argument: $type),*) -> c_int {
            // SAFETY: `file` is open, and the arguments are passed on unchanged.
            unsafe { call_inner!(file.$method($($argument),*)) }
        }
        Some(method)
    }};
}

/// Version 2 lacks memory-mapped reads, which would bypass the checksums.
static METHODS: sys::sqlite3_io_methods = sys::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: forwarded!(xFileSize(out: *mut i64)),
    xLock: forwarded!(xLock(level: c_int)),
    xUnlock: forwarded!(xUnlock(level: c_int)),
    xCheckReservedLock: forwarded!(xCheckReservedLock(out: *mut c_int)),
    xFileControl: Some(control),
    xSectorSize: forwarded!(xSectorSize()),
    xDeviceCharacteristics: Some(capabilities),
    xShmMap: Some(map_index),
    xShmLock: forwarded!(xShmLock(offset: c_int, count: c_int, flags: c_int)),
    xShmBarrier: Some(barrier),
    xShmUnmap: forwarded!(xShmUnmap(delete: c_int)),
    xFetch: None,
    xUnfetch: None,
};

/// SQLite infers from the methods whether the file system supports WAL mode.
static METHODS_WITHOUT_SHM: sys::sqlite3_io_methods = sys::sqlite3_io_methods { iVersion: 1, ..METHODS };

/// # Safety
///
/// As for `xOpen` of `vfs`, but `file` must also have space for a [`File`].
pub(super) unsafe fn open(
    owner: Arc<Owner>,
    vfs: *mut sys::sqlite3_vfs,
    name: *const c_char,
    file: *mut sys::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // Without a name, `vfs` would use the system's temporary directory. `flags` still make it delete the file.
    let Ok(temporary) = name.is_null().then(|| TemporaryName::next_to(&owner.database)).transpose() else {
        return sys::SQLITE_CANTOPEN;
    };
    let name = temporary.as_ref().map_or(name, |temporary| temporary.0);
    // SAFETY: guaranteed by the caller. A file that has methods must be closed, even if opening it has failed.
    unsafe {
        (*inner(file)).pMethods = ptr::null();
        let code = with_descriptors(|| {
            (*vfs).xOpen.map_or(sys::SQLITE_MISUSE, |open| open(vfs, name, inner(file), flags, out_flags))
        });
        let methods = (*inner(file)).pMethods;
        if methods.is_null() {
            return code;
        }
        let has_shm = (*methods).iVersion >= 2 && (*methods).xShmMap.is_some();
        let methods = if has_shm { &raw const METHODS } else { &raw const METHODS_WITHOUT_SHM };
        file.cast::<File>().write(File {
            base: sys::sqlite3_file { pMethods: methods },
            owner,
            is_database: flags & sys::SQLITE_OPEN_MAIN_DB != 0,
            checksums: OnceCell::new(),
            is_torn: Cell::new(false),
            _name: temporary,
        });
        code
    }
}

/// Repeats a call of the inner VFS while it lacks a file descriptor. Like SQLite itself, this takes the cause of a failure
/// from `errno`.
fn with_descriptors(mut open: impl FnMut() -> c_int) -> c_int {
    let attempt = || match open() {
        sys::SQLITE_CANTOPEN => Err(io::Error::last_os_error()),
        code => Ok(code),
    };
    directory::with_descriptors(attempt).unwrap_or(sys::SQLITE_CANTOPEN)
}

/// # Safety
///
/// `file` must be from [`open`], and stay open during `'a`.
pub(super) const unsafe fn outer<'a>(file: *mut sys::sqlite3_file) -> &'a File {
    // SAFETY: guaranteed by the caller.
    unsafe { &*file.cast() }
}

/// Whether `file` is from [`open`], and has not been closed.
pub(super) fn is_open(file: &sys::sqlite3_file) -> bool {
    [&raw const METHODS, &raw const METHODS_WITHOUT_SHM].contains(&file.pMethods)
}

const fn inner(file: *mut sys::sqlite3_file) -> *mut sys::sqlite3_file {
    file.wrapping_byte_add(size_of::<File>())
}

unsafe extern "C" fn close(file: *mut sys::sqlite3_file) -> c_int {
    // SAFETY: `file` is open, and SQLite does not use it afterwards.
    unsafe {
        let code = call_inner!(file.xClose());
        file.cast::<File>().drop_in_place();
        (*file).pMethods = ptr::null();
        code
    }
}

pub(super) unsafe extern "C" fn read(
    file: *mut sys::sqlite3_file,
    bytes: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: `file` is open. A read initializes all `length` bytes, a short one with zeros.
    unsafe {
        let code = call_inner!(file.xRead(bytes, length, offset));
        let Some(checksums) = outer(file).checksums.get() else { return code };
        if !matches!(code, sys::SQLITE_OK | sys::SQLITE_IOERR_SHORT_READ)
            || length as usize != checksums.page_bytes()
        {
            return code;
        }
        let verify = if outer(file).is_database { Checksums::verify_page } else { Checksums::verify_frame };
        let verified = verify(checksums, offset as u64, slice::from_raw_parts(bytes.cast(), length as usize));
        or_error_code(verified.map(|is_intact| if is_intact { code } else { sys::SQLITE_IOERR_DATA }))
    }
}

unsafe extern "C" fn write(
    file: *mut sys::sqlite3_file,
    bytes: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: `file` is open, and the arguments are passed on unchanged.
    unsafe {
        let code = outer(file).change(offset, || call_inner!(file.xWrite(bytes, length, offset)));
        if code != sys::SQLITE_OK {
            outer(file).note_failed_write();
        }
        code
    }
}

unsafe extern "C" fn truncate(file: *mut sys::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `write`.
    unsafe { outer(file).change(size, || call_inner!(file.xTruncate(size))) }
}

pub(super) unsafe extern "C" fn sync(file: *mut sys::sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        let code = call_inner!(file.xSync(flags));
        if let Some(checksums) = outer(file).checksums.get().filter(|_| code != sys::SQLITE_OK) {
            checksums.note_failed_sync();
        }
        code
    }
}

unsafe extern "C" fn control(file: *mut sys::sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: `file` is open.
    let this = unsafe { outer(file) };
    // SQLite ignores the result of both operations.
    let _ = this.checksums.get().map(|checksums| match operation {
        sys::SQLITE_FCNTL_CKPT_START => checksums.start_writing(),
        sys::SQLITE_FCNTL_CKPT_DONE if !this.is_torn.take() => checksums.finish_writing(),
        _ => Ok(()),
    });
    // SAFETY: as in `write`.
    unsafe { call_inner!(file.xFileControl(operation, argument)) }
}

/// Keeps SQLite from reading parts of overflow pages, which cannot be verified.
unsafe extern "C" fn capabilities(file: *mut sys::sqlite3_file) -> c_int {
    // SAFETY: `file` is open.
    unsafe { call_inner!(file.xDeviceCharacteristics()) & !sys::SQLITE_IOCAP_SUBPAGE_READ }
}

unsafe extern "C" fn map_index(
    file: *mut sys::sqlite3_file,
    region: c_int,
    bytes: c_int,
    extend: c_int,
    out: *mut *mut c_void,
) -> c_int {
    // SAFETY: as in `write`.
    unsafe {
        let code = with_descriptors(|| call_inner!(file.xShmMap(region, bytes, extend, out)));
        match outer(file).checksums.get() {
            Some(checksums) if code == sys::SQLITE_IOERR_SHMSIZE && extend != 0 && region > 0 => {
                or_error_code(checksums.drop_unindexed(region as usize).map(|()| code))
            }
            _ => code,
        }
    }
}

unsafe extern "C" fn barrier(file: *mut sys::sqlite3_file) {
    // SAFETY: `file` is open.
    unsafe {
        if let Some(barrier) = (*(*inner(file)).pMethods).xShmBarrier {
            barrier(inner(file));
        }
    }
}

fn or_error_code(code: io::Result<c_int>) -> c_int {
    code.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot update the checksums of a SQLite database");
        sys::SQLITE_IOERR
    })
}
