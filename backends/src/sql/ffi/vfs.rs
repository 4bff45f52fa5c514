//! The [VFS](https://sqlite.org/vfs.html) of all connections, which wraps the default one.
//!
//! SQLite passes no connection when it asks for the time or a temporary file, so each connection has an instance of
//! its own. SQLite does not report its last use of an instance either, so instances are reused and never freed.

use std::{
    ffi::{CString, c_char, c_int, c_void},
    io,
    path::Path,
    ptr,
    sync::{Arc, Mutex, Weak},
};

use libsqlite3_sys as sys;
use sqlx::{ConnectOptions, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    check,
    file::{self, File, Owner},
    lock,
};

/// The Unix epoch, in milliseconds of the Julian calendar.
const UNIX_EPOCH_JULIAN_MS: i64 = 210_866_760_000_000;

/// The `pAppData` of a registered VFS.
struct Instance {
    name: CString,
    inner: *mut sys::sqlite3_vfs,
    /// The connection's open files keep it alive. Without it, the instance is free.
    owner: Mutex<Weak<Owner>>,
}

// SAFETY: any thread may call the methods of a VFS.
unsafe impl Sync for Instance {}

/// Opens a connection whose temporary files are in the `-tmp` folder of `database`.
pub(in crate::sql) async fn connect(
    options: SqliteConnectOptions,
    database: &Path,
) -> sqlx::Result<SqliteConnection> {
    connect_as(options, Owner { database: database.into(), hooks: None }).await
}

pub(super) async fn connect_as(
    options: SqliteConnectOptions,
    owner: Owner,
) -> sqlx::Result<SqliteConnection> {
    let owner = Arc::new(owner);
    let name = claim(&owner)?.name.to_string_lossy();
    // On macOS, a plain `fsync` leaves the data in the drive's cache.
    options.vfs(name).pragma("fullfsync", "ON").disable_statement_logging().connect().await
}

fn claim(owner: &Arc<Owner>) -> io::Result<&'static Instance> {
    static INSTANCES: Mutex<Vec<&Instance>> = Mutex::new(Vec::new());
    let mut instances = lock(&INSTANCES);
    let free = instances.iter().copied().find(|it| lock(&it.owner).strong_count() == 0);
    let instance = free.map_or_else(|| register(instances.len()).inspect(|new| instances.push(new)), Ok)?;
    *lock(&instance.owner) = Arc::downgrade(owner);
    Ok(instance)
}

/// A method that only calls that of the inner VFS, and returns `$missing` if there is none.
macro_rules! forwarded {
    ($method:ident($($argument:ident: $type:ty),*) -> $result:ty, $missing:expr) => {{
        unsafe extern "C" fn method(vfs: *mut sys::sqlite3_vfs, $($argument: $type),*) -> $result {
            // SAFETY: `vfs` is from `register`, and the arguments are passed on unchanged.
            unsafe {
                let inner = instance(vfs).inner;
                (*inner).$method.map_or($missing, |method| method(inner, $($argument),*))
            }
        }
        Some(method)
    }};
}

fn register(number: usize) -> io::Result<&'static Instance> {
    type Symbol = Option<unsafe extern "C" fn(*mut sys::sqlite3_vfs, *mut c_void, *const c_char)>;
    // SAFETY: a null name selects the default VFS.
    let inner = unsafe { sys::sqlite3_vfs_find(ptr::null()) };
    if inner.is_null() {
        return Err(io::Error::other("SQLite has no default VFS"));
    }
    let name = CString::new(format!("paxos-{number}"))?;
    let new: &Instance = Box::leak(Box::new(Instance { name, inner, owner: Mutex::default() }));
    let vfs = sys::sqlite3_vfs {
        iVersion: 2,
        // SAFETY: a registered VFS is valid, and this field never changes.
        szOsFile: (size_of::<File>() as u32).cast_signed() + unsafe { (*inner).szOsFile },
        // SAFETY: likewise.
        mxPathname: unsafe { (*inner).mxPathname },
        pNext: ptr::null_mut(),
        zName: new.name.as_ptr(),
        pAppData: ptr::from_ref(new).cast_mut().cast(),
        xOpen: Some(open),
        xDelete: forwarded!(xDelete(name: *const c_char, sync: c_int) -> c_int, sys::SQLITE_MISUSE),
        xAccess: forwarded!(
            xAccess(name: *const c_char, flags: c_int, out: *mut c_int) -> c_int,
            sys::SQLITE_MISUSE
        ),
        xFullPathname: forwarded!(
            xFullPathname(name: *const c_char, length: c_int, out: *mut c_char) -> c_int,
            sys::SQLITE_MISUSE
        ),
        xDlOpen: forwarded!(xDlOpen(name: *const c_char) -> *mut c_void, ptr::null_mut()),
        xDlError: forwarded!(xDlError(length: c_int, out: *mut c_char) -> (), ()),
        xDlSym: forwarded!(xDlSym(library: *mut c_void, name: *const c_char) -> Symbol, None),
        xDlClose: forwarded!(xDlClose(library: *mut c_void) -> (), ()),
        xRandomness: forwarded!(xRandomness(length: c_int, out: *mut c_char) -> c_int, 0),
        xSleep: forwarded!(xSleep(microseconds: c_int) -> c_int, 0),
        xGetLastError: forwarded!(xGetLastError(length: c_int, out: *mut c_char) -> c_int, 0),
        xCurrentTime: None,
        xCurrentTimeInt64: Some(current_time),
        xSetSystemCall: None,
        xGetSystemCall: None,
        xNextSystemCall: None,
    };
    // SAFETY: the VFS and all that it points to are leaked.
    check(unsafe { sys::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0) }).map(|()| new)
}

/// # Safety
///
/// `vfs` must be from [`register`].
unsafe fn instance(vfs: *mut sys::sqlite3_vfs) -> &'static Instance {
    // SAFETY: guaranteed by the caller.
    unsafe { &*(*vfs).pAppData.cast() }
}

unsafe extern "C" fn open(
    vfs: *mut sys::sqlite3_vfs,
    name: *const c_char,
    file: *mut sys::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `vfs` is from `register`, so SQLite has allocated `file` with the size that is stated there.
    unsafe {
        // Otherwise SQLite would close the file after a failure.
        (*file).pMethods = ptr::null();
        let instance = instance(vfs);
        let Some(owner) = lock(&instance.owner).upgrade() else { return sys::SQLITE_CANTOPEN };
        file::open(owner, instance.inner, name, file, flags, out_flags)
    }
}

unsafe extern "C" fn current_time(vfs: *mut sys::sqlite3_vfs, julian_ms: *mut i64) -> c_int {
    // SAFETY: `vfs` is from `register`.
    let owner = lock(&unsafe { instance(vfs) }.owner).upgrade();
    let Some(now_ms) = owner.and_then(|owner| owner.now_ms()) else { return sys::SQLITE_ERROR };
    // SAFETY: SQLite passes a valid pointer.
    unsafe { julian_ms.write(now_ms.saturating_add(UNIX_EPOCH_JULIAN_MS)) };
    sys::SQLITE_OK
}
