//! Abandons a command that cannot get a value from the disk.
//!
//! Commands borrow values as plain slices and have no error path for reading them. A failed read therefore
//! unwinds to the caller of the command, so that no handler or script can turn it into a reply. It does not
//! invoke the panic hook.

use std::{
    cell::Cell,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

struct Failed(io::Error);

struct WouldWait;

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// Runs `work`, and returns an error if it failed to read or write a value on disk.
///
/// Without this, such a failure unwinds the thread like a panic. A store that `work` was modifying must not
/// be used after an error.
pub fn catch_disk_errors<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| match payload.downcast::<Failed>() {
        Ok(failed) => failed.0,
        Err(other) => resume_unwind(other),
    })
}

/// Runs `read`, and abandons it at the first value that is not in memory. It must not modify a store.
pub(crate) fn without_waiting<T>(read: impl FnOnce() -> T) -> Option<T> {
    let before = MAY_WAIT.replace(false);
    let result = catch_unwind(AssertUnwindSafe(read));
    MAY_WAIT.set(before);
    match result {
        Ok(result) => Some(result),
        Err(payload) if payload.is::<WouldWait>() => None,
        Err(other) => resume_unwind(other),
    }
}

/// False inside [`without_waiting`].
pub(super) fn may_wait() -> bool {
    MAY_WAIT.get()
}

/// Unwinds to the enclosing [`without_waiting`], if there is one.
pub(super) fn before_waiting() {
    if !may_wait() {
        resume_unwind(Box::new(WouldWait));
    }
}

/// Unwinds to the enclosing [`catch_disk_errors`].
pub(super) fn fail(error: io::Error) -> ! {
    resume_unwind(Box::new(Failed(error)))
}
