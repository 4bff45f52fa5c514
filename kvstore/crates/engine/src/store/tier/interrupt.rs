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

struct Abandoned;

#[derive(Clone, Copy)]
enum Mode {
    Waiting,
    NotWaiting,
    /// Like `NotWaiting`, for a trial run whose result is discarded. Holds the number of blobs that it may
    /// still use.
    Trial(usize),
    /// Like `Waiting`, for a run whose result is discarded. Holds the bytes that it may still load.
    Prefetch(usize),
    /// Like `Waiting`, for a check that reports a failed read itself.
    Checking,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Waiting) };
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
    run_in(Mode::NotWaiting, read)
}

/// Whether `read` would have to wait for the disk, or needs more than `max_blobs` blobs. The cache does not
/// count these accesses as uses.
pub(crate) fn would_wait<T>(max_blobs: usize, read: impl FnOnce() -> T) -> bool {
    run_in(Mode::Trial(max_blobs), read).is_none()
}

/// Runs `work`, and abandons it once it has loaded `max_bytes` of values. A store that it modifies must be
/// discarded.
pub(crate) fn load_at_most(max_bytes: usize, work: impl FnOnce()) {
    run_in(Mode::Prefetch(max_bytes), work);
}

/// Like [`catch_disk_errors`], but a failed read does not halt the group: no command needs that value yet, and this may be
/// the only copy of all others. `read` must not modify a store.
pub(crate) fn checking<T>(read: impl FnOnce() -> T) -> io::Result<T> {
    let before = MODE.replace(Mode::Checking);
    let result = catch_unwind(AssertUnwindSafe(|| catch_disk_errors(read)));
    MODE.set(before);
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// True inside [`checking`].
pub(super) fn is_checking() -> bool {
    matches!(MODE.get(), Mode::Checking)
}

fn run_in<T>(mode: Mode, read: impl FnOnce() -> T) -> Option<T> {
    let before = MODE.replace(mode);
    let result = catch_unwind(AssertUnwindSafe(read));
    MODE.set(before);
    match result {
        Ok(result) => Some(result),
        Err(payload) if payload.is::<Abandoned>() => None,
        Err(other) => resume_unwind(other),
    }
}

/// True inside [`would_wait`].
pub(crate) fn is_trial() -> bool {
    matches!(MODE.get(), Mode::Trial(_))
}

/// Counts the use of a blob against the limit of [`would_wait`] or [`load_at_most`], and unwinds to that call
/// if it is exceeded.
pub(super) fn count_blob(bytes: usize) {
    let left = match MODE.get() {
        Mode::Trial(left) => left.checked_sub(1).map(Mode::Trial),
        Mode::Prefetch(left) => (left > 0).then(|| Mode::Prefetch(left.saturating_sub(bytes))),
        Mode::Waiting | Mode::NotWaiting | Mode::Checking => return,
    };
    MODE.set(left.unwrap_or_else(|| resume_unwind(Box::new(Abandoned))));
}

/// False inside [`without_waiting`] and [`would_wait`].
pub(super) fn may_wait() -> bool {
    matches!(MODE.get(), Mode::Waiting | Mode::Prefetch(_) | Mode::Checking)
}

/// Unwinds to the enclosing [`without_waiting`] or [`would_wait`], if there is one.
pub(super) fn before_waiting() {
    if !may_wait() {
        resume_unwind(Box::new(Abandoned));
    }
}

/// Unwinds to the enclosing [`catch_disk_errors`].
pub(super) fn fail(error: io::Error) -> ! {
    resume_unwind(Box::new(Failed(error)))
}
