//! The parts of SQLite's C API that sqlx does not expose. All `unsafe` code of the adapter is in this module.

#![allow(unsafe_code)]

mod extensions;
mod file;
mod pages;
mod random;
mod vfs;

use std::{
    ffi::{CStr, CString, c_char, c_int, c_void},
    io,
    path::Path,
    ptr::{self, NonNull},
    slice,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use libsqlite3_sys as sys;
use sqlx::{Connection, SqliteConnection, sqlite::SqliteConnectOptions};

pub(super) use self::{
    extensions::{Collation, ServiceFunction, define_collation, define_function},
    pages::{read_page, read_uncovered, sync_database, verify_reads},
    vfs::connect,
};
use super::{
    digest::{self, Value},
    error::{checksum_mismatch, with_code},
    policy::{self, Action, Caller},
    random::Random,
    watch::Timer,
};

/// How many SQLite instructions a statement runs between two checks for interruption: about a millisecond.
pub(super) const PROGRESS_INSTRUCTIONS: i32 = 50_000;

/// State that SQLite's callbacks share with the owner of the connection.
#[derive(Debug, Default)]
pub(super) struct Hooks {
    pub(super) caller: Caller,
    /// What `'now'` evaluates to, in milliseconds since the Unix epoch.
    pub(super) now_ms: Option<i64>,
    pub(super) random: Option<Random>,
    /// The first rule that a statement broke.
    pub(super) violation: Option<&'static str>,
    /// Whether a `violation` has been a reading of the clock without `now_ms`.
    pub(super) has_lacked_time: bool,
    pub(super) digest: u64,
    /// The size of the WAL after the last commit.
    pub(super) wal_pages: u64,
    /// Whether a statement has failed to write to the WAL, a journal or a temporary file.
    pub(super) has_write_failed: bool,
    /// Interrupts every statement from now on.
    pub(super) is_closing: bool,
    /// Interrupts the running command when it expires.
    pub(super) timer: Option<Timer>,
}

impl Hooks {
    pub(super) fn check_timer(&mut self) -> io::Result<()> {
        self.timer.as_mut().map_or(Ok(()), Timer::check)
    }

    fn read_clock(&mut self) -> Option<i64> {
        if self.now_ms.is_none() && self.violation.is_none() {
            self.has_lacked_time = true;
            self.violation = Some(
                "the current time differs between replicas; put it in the command and call `Transaction::set_time`",
            );
        }
        self.now_ms
    }
}

/// A connection with the authorizer, the digest function and the replicated clock installed.
#[derive(Debug)]
pub(super) struct HookedConnection {
    /// Declared first, because SQLite refuses to close a connection that has statements.
    prepared: Vec<Prepared>,
    /// Borrows `handle`, and has statements too.
    #[cfg(feature = "rusqlite")]
    rusqlite: rusqlite::Connection,
    /// Owns `handle`. Must not be replaced.
    connection: SqliteConnection,
    handle: NonNull<sys::sqlite3>,
    hooks: Arc<Mutex<Hooks>>,
}

#[derive(Debug)]
struct Prepared {
    sql: &'static CStr,
    statement: *mut sys::sqlite3_stmt,
}

impl Drop for Prepared {
    fn drop(&mut self) {
        // SAFETY: the statement is finalized only here, while its connection is open.
        unsafe { sys::sqlite3_finalize(self.statement) };
    }
}

// SAFETY: the connection is opened in serialized mode, so any thread may use `handle` and its statements.
unsafe impl Send for HookedConnection {}

impl HookedConnection {
    /// `database` is as for [`connect`]. The hooks override the functions that `extend` defines.
    pub(super) async fn open(
        options: SqliteConnectOptions,
        database: &Path,
        extend: impl AsyncFnOnce(&mut SqliteConnection) -> sqlx::Result<()>,
    ) -> sqlx::Result<Self> {
        let hooks = Arc::default();
        let owner = file::Owner { database: database.into(), hooks: Some(Arc::clone(&hooks)) };
        let mut connection = vfs::connect_as(options.serialized(true), owner).await?;
        extend(&mut connection).await?;
        let handle = connection.lock_handle().await?.as_raw_handle();
        let this = Self {
            prepared: Vec::new(),
            #[cfg(feature = "rusqlite")]
            // SAFETY: `handle` is open, and is closed only after this field has been dropped.
            rusqlite: unsafe { borrow(handle) }.map_err(io::Error::other)?,
            connection,
            handle,
            hooks,
        };
        this.define(digest::FUNCTION, update_digest)?;
        for name in policy::FORBIDDEN_FUNCTIONS {
            this.define(name, forbidden)?;
        }
        this.define("random", random::integer)?;
        this.define("randomblob", random::blob)?;
        let hooks = Arc::as_ptr(&this.hooks).cast_mut().cast();
        // SAFETY: `handle` is open, and the SQL functions defined above keep `hooks` alive until the
        // connection is closed.
        unsafe {
            sys::sqlite3_wal_hook(handle.as_ptr(), Some(record_wal_size), hooks);
            sys::sqlite3_progress_handler(
                handle.as_ptr(),
                PROGRESS_INSTRUCTIONS,
                Some(must_interrupt),
                hooks,
            );
            check(sys::sqlite3_set_authorizer(handle.as_ptr(), Some(authorize), hooks))?;
        }
        Ok(this)
    }

    /// Defines an SQL function whose user data is a strong reference to the hooks.
    fn define(&self, name: &str, function: Function) -> io::Result<()> {
        unsafe extern "C" fn release(hooks: *mut c_void) {
            // SAFETY: SQLite calls this once, with the pointer from `Arc::into_raw` below.
            drop(unsafe { Arc::from_raw(hooks.cast::<Mutex<Hooks>>()) });
        }
        let name = CString::new(name)?;
        let hooks = Arc::into_raw(Arc::clone(&self.hooks)).cast_mut().cast();
        let db = self.handle.as_ptr();
        let flags = sys::SQLITE_UTF8 | sys::SQLITE_INNOCUOUS;
        // SAFETY: `db` is open, and SQLite copies `name`.
        check(unsafe {
            sys::sqlite3_create_function_v2(
                db,
                name.as_ptr(),
                -1,
                flags,
                hooks,
                Some(function),
                None,
                None,
                Some(release),
            )
        })
    }

    /// The sqlx connection. It must not be moved out of the reference. After an error, call
    /// [`wait_for_worker`](Self::wait_for_worker) before anything else uses the handle.
    pub(super) const fn sqlx(&mut self) -> &mut SqliteConnection {
        &mut self.connection
    }

    /// sqlx's thread reports an error before it resets the statement. The reset sets the connection's error code and
    /// reads it back, and sqlx panics if another thread has cleared it in between.
    pub(super) async fn wait_for_worker(&mut self) -> sqlx::Result<()> {
        self.connection.ping().await
    }

    /// Release the guard before running a statement: the callbacks take the same lock.
    pub(super) fn hooks(&self) -> MutexGuard<'_, Hooks> {
        lock(&self.hooks)
    }

    pub(super) fn shared_hooks(&self) -> Arc<Mutex<Hooks>> {
        Arc::clone(&self.hooks)
    }

    #[cfg(feature = "rusqlite")]
    pub(super) const fn rusqlite(&self) -> &rusqlite::Connection {
        &self.rusqlite
    }

    /// Runs `sql` on the calling thread, which saves the two thread switches of a sqlx call.
    pub(super) fn execute(&mut self, sql: &str) -> io::Result<()> {
        let db = self.handle.as_ptr();
        let sql = CString::new(sql)?;
        let had_write_failed = self.hooks().has_write_failed;
        // SAFETY: `db` is open, and SQLite allocates `message`, which is copied before it is freed.
        unsafe {
            let mut message = ptr::null_mut();
            let code = sys::sqlite3_exec(db, sql.as_ptr(), None, ptr::null_mut(), &raw mut message);
            let error = text(message).map(|message| with_code(code, format!("{message} (code {code})")));
            sys::sqlite3_free(message.cast());
            // The caller gets the error, so a failed `COMMIT` must not also fail the next command.
            self.hooks().has_write_failed = had_write_failed;
            error.map_or_else(|| check(code), Err)
        }
    }

    /// Like [`execute`](Self::execute), for a single statement without rows that is parsed only once.
    pub(super) fn execute_prepared(&mut self, sql: &'static CStr) -> io::Result<()> {
        let known = self.prepared.iter().find(|prepared| prepared.sql == sql);
        let mut statement = known.map_or(ptr::null_mut(), |prepared| prepared.statement);
        // SAFETY: `handle` is open, and `statement` was prepared on it and has not been finalized.
        unsafe {
            if statement.is_null() {
                let db = self.handle.as_ptr();
                check(sys::sqlite3_prepare_v2(db, sql.as_ptr(), -1, &raw mut statement, ptr::null_mut()))?;
                self.prepared.push(Prepared { sql, statement });
            }
            let code = sys::sqlite3_step(statement);
            sys::sqlite3_reset(statement);
            if code == sys::SQLITE_DONE { Ok(()) } else { Err(error(code)) }
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        // SAFETY: `handle` is open.
        unsafe { sys::sqlite3_get_autocommit(self.handle.as_ptr()) == 0 }
    }

    /// Whether SQLite's counter of deferred foreign key violations is positive.
    pub(super) fn has_deferred_violations(&self) -> io::Result<bool> {
        let db = self.handle.as_ptr();
        let mut current = 0;
        let mut highest = 0;
        // SAFETY: `db` is open.
        check(unsafe {
            sys::sqlite3_db_status(
                db,
                sys::SQLITE_DBSTATUS_DEFERRED_FKS,
                &raw mut current,
                &raw mut highest,
                0,
            )
        })?;
        Ok(current != 0)
    }

    /// Turns foreign key enforcement on or off. Unlike `PRAGMA foreign_keys`, this works inside a
    /// transaction.
    pub(super) fn enforce_foreign_keys(&mut self, enforce: bool) -> io::Result<()> {
        self.configure(sys::SQLITE_DBCONFIG_ENABLE_FKEY, enforce)
    }

    /// Disables the checkpoint at the end, so that the WAL still fits the database if the operator puts that back.
    pub(super) fn keep_wal(&mut self) -> io::Result<()> {
        self.configure(sys::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
    }

    fn configure(&mut self, flag: c_int, value: bool) -> io::Result<()> {
        // SAFETY: `handle` is open, and every flag takes an `int` and a nullable `int *`.
        check(unsafe {
            sys::sqlite3_db_config(self.handle.as_ptr(), flag, c_int::from(value), ptr::null_mut::<c_int>())
        })
    }

    pub(super) fn reset_last_insert_rowid(&mut self) {
        // SAFETY: `handle` is open.
        unsafe { sys::sqlite3_set_last_insert_rowid(self.handle.as_ptr(), 0) }
    }

    /// Returns when the files are closed. Merely dropping the connection closes them later, on the worker
    /// thread. A statement that is still running is interrupted.
    pub(super) async fn close(mut self) -> sqlx::Result<()> {
        self.hooks().is_closing = true;
        self.wait_for_worker().await?;
        drop(self.prepared);
        #[cfg(feature = "rusqlite")]
        drop(self.rusqlite);
        self.connection.close().await
    }
}

/// # Safety
///
/// `handle` must stay open for as long as the result exists.
#[cfg(feature = "rusqlite")]
unsafe fn borrow(handle: NonNull<sys::sqlite3>) -> rusqlite::Result<rusqlite::Connection> {
    /// As many as sqlx caches.
    const CACHED_STATEMENTS: usize = 100;
    // SAFETY: guaranteed by the caller.
    let connection = unsafe { rusqlite::Connection::from_handle(handle.as_ptr()) }?;
    connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
    Ok(connection)
}

#[cfg(feature = "rusqlite")]
pub(super) fn with_rusqlite<T>(
    locked: &mut sqlx::sqlite::LockedSqliteHandle<'_>,
    run: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    // SAFETY: the handle is open and locked until this function returns.
    run(&unsafe { borrow(locked.as_raw_handle()) }?)
}

/// Interrupts a connection from another thread, even while sqlx has locked it.
#[derive(Debug)]
pub(super) struct Interrupter(Arc<Mutex<Option<Handle>>>);

#[derive(Debug)]
struct Handle(NonNull<sys::sqlite3>);

// SAFETY: the handle is used only for `sqlite3_interrupt`, which any thread may call.
unsafe impl Send for Handle {}

impl Interrupter {
    pub(super) async fn new(connection: &mut SqliteConnection) -> sqlx::Result<Self> {
        unsafe extern "C" fn forget(shared: *mut c_void) {
            // SAFETY: SQLite calls this once, with the pointer from `Arc::into_raw` below.
            let shared = unsafe { Arc::from_raw(shared.cast::<Mutex<Option<Handle>>>()) };
            *lock(&shared) = None;
        }
        let mut locked = connection.lock_handle().await?;
        let db = locked.as_raw_handle();
        let shared = Arc::new(Mutex::new(Some(Handle(db))));
        let data = Arc::into_raw(Arc::clone(&shared)).cast_mut().cast();
        // SAFETY: `db` is open and locked.
        check(unsafe { sys::sqlite3_set_clientdata(db.as_ptr(), c"paxos".as_ptr(), data, Some(forget)) })?;
        Ok(Self(shared))
    }

    pub(super) fn interrupt(&self) {
        if let Some(Handle(db)) = &*lock(&self.0) {
            // SAFETY: `db` is open, because closing it calls `forget` first, which waits for the lock.
            unsafe { sys::sqlite3_interrupt(db.as_ptr()) }
        }
    }
}

/// Copies all pages that `source` sees in its current read transaction.
pub(super) async fn copy_pages(
    source: &mut SqliteConnection,
    target: &mut SqliteConnection,
) -> sqlx::Result<()> {
    let mut source = source.lock_handle().await?;
    let mut target = target.lock_handle().await?;
    let from = source.as_raw_handle().as_ptr();
    let to = target.as_raw_handle().as_ptr();
    let main = c"main".as_ptr();
    // SAFETY: both handles are open and locked until this function returns, and `backup` is finished exactly
    // once.
    unsafe {
        let backup = sys::sqlite3_backup_init(to, main, from, main);
        if backup.is_null() {
            return Err(error(sys::sqlite3_errcode(to)).into());
        }
        let copied = sys::sqlite3_backup_step(backup, -1);
        check(sys::sqlite3_backup_finish(backup))?;
        if copied == sys::SQLITE_DONE { Ok(()) } else { Err(error(copied).into()) }
    }
}

type Function = unsafe extern "C" fn(*mut sys::sqlite3_context, c_int, *mut *mut sys::sqlite3_value);

unsafe extern "C" fn forbidden(
    context: *mut sys::sqlite3_context,
    _: c_int,
    _: *mut *mut sys::sqlite3_value,
) {
    // SAFETY: `context` is valid during the call, and its user data is the pointer from `define`.
    unsafe {
        hooks_at(sys::sqlite3_user_data(context)).violation.get_or_insert(
            "random(), randomblob(), total_changes() and SQLite's version differ between replicas; put the value in the command",
        );
        sys::sqlite3_result_error_code(context, sys::SQLITE_ERROR);
    }
}

unsafe extern "C" fn update_digest(
    context: *mut sys::sqlite3_context,
    count: c_int,
    arguments: *mut *mut sys::sqlite3_value,
) {
    if count < 1 {
        return;
    }
    // SAFETY: SQLite passes `count` values that are valid during the call; the user data is the pointer from
    // `define`.
    unsafe {
        let arguments = slice::from_raw_parts(arguments, count as usize);
        let sign = sys::sqlite3_value_int64(arguments[0]);
        let row = arguments[1..].iter().try_fold(0, |hash, raw| Some(digest::hash(hash, &value(*raw)?)));
        let Some(row) = row else { return sys::sqlite3_result_error_nomem(context) };
        let mut hooks = hooks_at(sys::sqlite3_user_data(context));
        hooks.digest = hooks.digest.wrapping_add(row.wrapping_mul(sign as u64));
    }
}

/// Returns `None` if SQLite is out of memory.
///
/// # Safety
///
/// `raw` must be a function argument, and `'a` must end with the call.
unsafe fn value<'a>(raw: *mut sys::sqlite3_value) -> Option<Value<'a>> {
    // SAFETY: `sqlite3_value_bytes` is the length of the buffer that was requested just before.
    unsafe {
        let bytes = |start: *const u8| match sys::sqlite3_value_bytes(raw) {
            0 => Some(&[][..]),
            length => (!start.is_null()).then(|| slice::from_raw_parts(start, length as usize)),
        };
        Some(match sys::sqlite3_value_type(raw) {
            sys::SQLITE_INTEGER => Value::Integer(sys::sqlite3_value_int64(raw)),
            sys::SQLITE_FLOAT => Value::Real(sys::sqlite3_value_double(raw)),
            sys::SQLITE_TEXT => Value::Text(bytes(sys::sqlite3_value_text(raw))?),
            sys::SQLITE_BLOB => Value::Blob(bytes(sys::sqlite3_value_blob(raw).cast())?),
            _ => Value::Null,
        })
    }
}

unsafe extern "C" fn authorize(
    hooks: *mut c_void,
    code: c_int,
    subject: *const c_char,
    detail: *const c_char,
    database: *const c_char,
    _trigger: *const c_char,
) -> c_int {
    // SAFETY: `hooks` is the pointer from `open`, and the strings are null or valid during the call.
    let (mut hooks, action) = unsafe {
        let subject = text(subject).unwrap_or_default();
        (hooks_at(hooks), Action { code, subject, detail: text(detail), database: text(database) })
    };
    let Some(reason) = policy::denial_reason(hooks.caller, &action) else { return sys::SQLITE_OK };
    hooks.violation.get_or_insert(reason);
    sys::SQLITE_DENY
}

unsafe extern "C" fn must_interrupt(hooks: *mut c_void) -> c_int {
    // SAFETY: `hooks` is the pointer from `open`.
    let mut hooks = unsafe { hooks_at(hooks) };
    (hooks.is_closing || hooks.check_timer().is_err()).into()
}

unsafe extern "C" fn record_wal_size(
    hooks: *mut c_void,
    _: *mut sys::sqlite3,
    _: *const c_char,
    pages: c_int,
) -> c_int {
    // SAFETY: `hooks` is the pointer from `open`.
    unsafe { hooks_at(hooks) }.wal_pages = pages as u64;
    sys::SQLITE_OK
}

/// # Safety
///
/// `hooks` must point to a `Mutex<Hooks>` that outlives `'a`.
unsafe fn hooks_at<'a>(hooks: *mut c_void) -> MutexGuard<'a, Hooks> {
    // SAFETY: guaranteed by the caller.
    lock(unsafe { &*hooks.cast() })
}

/// # Safety
///
/// `raw` must be null, or a C string that outlives `'a`.
unsafe fn text<'a>(raw: *const c_char) -> Option<&'a str> {
    // SAFETY: guaranteed by the caller.
    (!raw.is_null()).then(|| unsafe { CStr::from_ptr(raw) })?.to_str().ok()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Such as 3,051,003.
pub(super) fn version() -> u32 {
    // SAFETY: it has no preconditions.
    unsafe { sys::sqlite3_libversion_number() }.cast_unsigned()
}

/// Whether `sql` ends with a semicolon that is in no string, comment or trigger.
pub(super) fn is_complete(sql: &str) -> bool {
    // SAFETY: the text ends with a NUL.
    CString::new(sql).is_ok_and(|sql| unsafe { sys::sqlite3_complete(sql.as_ptr()) } != 0)
}

fn check(code: c_int) -> io::Result<()> {
    if code == sys::SQLITE_OK { Ok(()) } else { Err(error(code)) }
}

fn error(code: c_int) -> io::Error {
    if code == sys::SQLITE_IOERR_DATA {
        checksum_mismatch()
    } else {
        with_code(code, sys::Error::new(code).to_string())
    }
}
