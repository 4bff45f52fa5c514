//! Limits the freed memory that glibc's allocator keeps.

use std::{env, ffi::c_int, thread};

/// By default glibc gives nearly every thread an arena, which keeps as much memory as its busiest moment took. Large queries
/// run on many threads one after another, so a node kept several times what it had ever used at once.
///
/// Call it before any thread starts.
#[allow(unsafe_code, reason = "`mallopt` has no safe wrapper")]
pub(super) fn limit_to_cores() {
    if env::var_os("MALLOC_ARENA_MAX").is_none()
        && let Ok(Ok(cores)) = thread::available_parallelism().map(|cores| c_int::try_from(cores.get()))
    {
        // SAFETY: this only stores a number, under the allocator's lock.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, cores) };
    }
}
