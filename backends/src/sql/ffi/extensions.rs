//! Lets SQLite call the functions and collations of a service.

use std::{
    cmp::Ordering,
    ffi::{CString, c_int, c_void},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    slice,
    sync::Arc,
};

use libsqlite3_sys as sys;
use sqlx::sqlite::LockedSqliteHandle;

use super::{check, value};
use crate::sql::{Value, digest};

pub(in crate::sql) type ServiceFunction = Arc<dyn Fn(&[Value]) -> Result<Value, String> + Send + Sync>;
pub(in crate::sql) type Collation = Arc<dyn Fn(&str, &str) -> Ordering + Send + Sync>;

pub(in crate::sql) fn define_function(
    connection: &mut LockedSqliteHandle<'_>,
    name: &str,
    arguments: u8,
    function: ServiceFunction,
) -> io::Result<()> {
    let db = connection.as_raw_handle().as_ptr();
    let c_name = CString::new(name)?;
    let flags = sys::SQLITE_UTF8 | sys::SQLITE_DETERMINISTIC | sys::SQLITE_INNOCUOUS;
    let data = Box::into_raw(Box::new(function)).cast();
    // SAFETY: `db` is open and locked, and SQLite copies the name and owns `data`, even after an error.
    let code = unsafe {
        let name = c_name.as_ptr();
        let release = release::<ServiceFunction>;
        sys::sqlite3_create_function_v2(
            db,
            name,
            arguments.into(),
            flags,
            data,
            Some(call),
            None,
            None,
            Some(release),
        )
    };
    check(code).map_err(|error| io::Error::other(format!("cannot define the function {name}: {error}")))
}

pub(in crate::sql) fn define_collation(
    connection: &mut LockedSqliteHandle<'_>,
    name: &str,
    collation: Collation,
) -> io::Result<()> {
    let db = connection.as_raw_handle().as_ptr();
    let c_name = CString::new(name)?;
    let data = Box::into_raw(Box::new(collation)).cast();
    // SAFETY: `db` is open and locked, and SQLite copies the name. It owns `data` unless there is an error.
    unsafe {
        let utf8 = sys::SQLITE_UTF8;
        let destroy = release::<Collation>;
        let code =
            sys::sqlite3_create_collation_v2(db, c_name.as_ptr(), utf8, data, Some(compare), Some(destroy));
        check(code).map_err(|error| {
            destroy(data);
            io::Error::other(format!("cannot define the collation {name}: {error}"))
        })
    }
}

unsafe extern "C" fn release<T>(data: *mut c_void) {
    // SAFETY: this is called once, with a pointer from `Box::<T>::into_raw`.
    drop(unsafe { Box::from_raw(data.cast::<T>()) });
}

unsafe extern "C" fn call(
    context: *mut sys::sqlite3_context,
    count: c_int,
    raw: *mut *mut sys::sqlite3_value,
) {
    // SAFETY: SQLite passes `count` values that are valid during the call, and the user data is the pointer
    // from `define_function`. SQLite copies the result.
    unsafe {
        let function = &*sys::sqlite3_user_data(context).cast::<ServiceFunction>();
        let arguments: Option<Vec<_>> =
            (0..count as usize).map(|at| value(*raw.add(at)).map(owned)).collect();
        let Some(arguments) = arguments else { return sys::sqlite3_result_error_nomem(context) };
        let fail = |why: &str| {
            sys::sqlite3_result_error(
                context,
                why.as_ptr().cast(),
                why.len().try_into().unwrap_or(c_int::MAX),
            );
        };
        let copy = sys::SQLITE_TRANSIENT();
        match catch_unwind(AssertUnwindSafe(|| function(&arguments))) {
            Ok(Ok(Value::Null)) => sys::sqlite3_result_null(context),
            Ok(Ok(Value::Integer(integer))) => sys::sqlite3_result_int64(context, integer),
            Ok(Ok(Value::Real(real))) => sys::sqlite3_result_double(context, real),
            Ok(Ok(Value::Text(text))) => {
                let utf8 = sys::SQLITE_UTF8 as u8;
                sys::sqlite3_result_text64(context, text.as_ptr().cast(), text.len() as u64, copy, utf8);
            }
            Ok(Ok(Value::Blob(blob))) => {
                sys::sqlite3_result_blob64(context, blob.as_ptr().cast(), blob.len() as u64, copy);
            }
            Ok(Err(why)) => fail(&why),
            Err(_) => {
                fail("a function of the service panicked");
                sys::sqlite3_result_error_code(context, sys::SQLITE_INTERNAL);
            }
        }
    }
}

fn owned(value: digest::Value<'_>) -> Value {
    match value {
        digest::Value::Null => Value::Null,
        digest::Value::Integer(integer) => Value::Integer(integer),
        digest::Value::Real(real) => Value::Real(real),
        digest::Value::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        digest::Value::Blob(blob) => Value::Blob(blob.to_vec()),
    }
}

unsafe extern "C" fn compare(
    collation: *mut c_void,
    left_length: c_int,
    left: *const c_void,
    right_length: c_int,
    right: *const c_void,
) -> c_int {
    // SAFETY: `collation` is the pointer from `define_collation`, and both strings are valid during the call.
    unsafe {
        let text = |start: *const c_void, length| match length {
            0 => "".into(),
            _ => String::from_utf8_lossy(slice::from_raw_parts(start.cast(), length as usize)),
        };
        (*collation.cast::<Collation>())(&text(left, left_length), &text(right, right_length)) as c_int
    }
}
