//! `random()` and `randomblob()`, which only a migration may call.

use std::ffi::c_int;

use libsqlite3_sys as sys;

use super::{forbidden, hooks_at};

pub(super) unsafe extern "C" fn integer(
    context: *mut sys::sqlite3_context,
    count: c_int,
    arguments: *mut *mut sys::sqlite3_value,
) {
    // SAFETY: the parameters are SQLite's.
    unsafe {
        match draw(context, size_of::<i64>()).and_then(|bytes| bytes.try_into().ok()) {
            // Like SQLite's own, it avoids the one value that `abs` rejects.
            Some(bytes) => sys::sqlite3_result_int64(context, i64::from_be_bytes(bytes).max(-i64::MAX)),
            None => forbidden(context, count, arguments),
        }
    }
}

pub(super) unsafe extern "C" fn blob(
    context: *mut sys::sqlite3_context,
    count: c_int,
    arguments: *mut *mut sys::sqlite3_value,
) {
    // SAFETY: SQLite passes `count` valid values, and copies the result.
    unsafe {
        let length = (count == 1).then(|| sys::sqlite3_value_int(*arguments).max(1) as usize);
        match length.and_then(|length| draw(context, length)) {
            Some(bytes) => sys::sqlite3_result_blob64(
                context,
                bytes.as_ptr().cast(),
                bytes.len() as u64,
                sys::SQLITE_TRANSIENT(),
            ),
            None => forbidden(context, count, arguments),
        }
    }
}

/// # Safety
///
/// `context` must be that of a running call, whose user data is the pointer from `define`.
unsafe fn draw(context: *mut sys::sqlite3_context, length: usize) -> Option<Vec<u8>> {
    // SAFETY: guaranteed by the caller.
    unsafe { hooks_at(sys::sqlite3_user_data(context)) }.random.as_mut().map(|random| random.draw(length))
}
