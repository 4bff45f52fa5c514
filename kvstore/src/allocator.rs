//! The allocator of the program, and the thread that gives memory back to the system. Most of what is allocated for a command is let go
//! by another thread.

#![allow(unsafe_code, reason = "the allocator's settings have no safe interface")]

use std::{
    ffi::{c_int, c_long},
    thread,
    time::Duration,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
    fn mi_collect(force: bool);
}

/// `mi_option_purge_delay`, in milliseconds.
const PURGE_DELAY: c_int = 15;

/// How often memory goes back to the system. Under load most of it is used again before that.
const PERIOD: Duration = Duration::from_secs(1);

/// Has a thread of its own give memory back to the system, for as long as the program runs.
///
/// The allocator would have whoever lets something go return what all have let go: after millions of keys have expired, clients would
/// wait for that. It would return nothing while nobody lets anything go, and sometimes forget what two threads let go at once.
pub(crate) fn return_memory() {
    let give_back = || loop {
        thread::sleep(PERIOD);
        // SAFETY: it may be called at any time, by any thread.
        unsafe { mi_collect(true) }
    };
    if thread::Builder::new().name("memory".into()).spawn(give_back).is_ok() {
        // Later than this thread ever is.
        let delay = 60 * PERIOD.as_millis() as c_long;
        // SAFETY: this stores a number, and ignores options that are not there.
        unsafe { mi_option_set_default(PURGE_DELAY, delay) }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{fs, time::Instant};

    use super::*;

    unsafe extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
    }

    /// Pages of memory that this process has.
    fn resident() -> usize {
        let statm = fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse().unwrap()
    }

    #[test]
    fn memory_returns_though_nobody_lets_anything_go() {
        // SAFETY: this reads a number.
        let delay = || unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 1_000, "the default; else it is another option");
        return_memory();
        assert_eq!(delay(), 60_000);
        let values: Vec<_> = (0..100_000).map(|_| vec![1_u8; 1_000]).collect();
        let before = resident();
        drop(values);
        let begun = Instant::now();
        while resident() > before / 2 {
            assert!(begun.elapsed() < Duration::from_mins(1), "{} of {before} pages are left", resident());
            thread::sleep(Duration::from_millis(50));
        }
    }
}
