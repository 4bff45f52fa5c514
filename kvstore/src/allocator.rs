//! The global allocator, and a thread that returns free memory to the operating system. mimalloc suits the
//! workload because most allocations are freed by another thread.

use std::{
    ffi::c_long,
    thread,
    time::{Duration, Instant},
};

use mimalloc::sys::{mi_option_purge_delay, mi_option_set_default};

use crate::cgroup::{anonymous_bytes, memory_limit};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often free memory is returned, unless the process is close to its cgroup's limit. Under load, most of it
/// is reused sooner.
const PERIOD: Duration = Duration::from_secs(1);

/// How often [`wait_for_memory_pressure`] looks at the resident memory.
const PRESSURE_INTERVAL: Duration = Duration::from_millis(20);

/// Starts a thread that periodically returns free memory to the operating system.
///
/// By default, mimalloc purges on whichever thread frees memory, so clients would stall after millions of
/// keys expire. It also purges nothing while the process is idle, and can miss concurrent frees.
#[allow(unsafe_code, reason = "the safe setter would override `MIMALLOC_PURGE_DELAY`")]
pub(crate) fn return_memory() {
    let purge = || loop {
        wait_for_memory_pressure(PERIOD);
        mimalloc::collect(true);
    };
    if thread::Builder::new().name("memory".into()).spawn(purge).is_ok() {
        // A delay this long ensures that our thread purges before mimalloc does so on its own.
        let delay = 60 * PERIOD.as_millis() as c_long;
        // SAFETY: this only stores a number, and ignores unknown options.
        unsafe { mi_option_set_default(mi_option_purge_delay, delay) }
    }
}

/// Sleeps for `timeout`, or until this process is within a quarter of its cgroup's limit, plus 40 MiB.
fn wait_for_memory_pressure(timeout: Duration) {
    match memory_limit() {
        Some(limit) => wait_until_above((limit / 4 * 3).saturating_sub(40 << 20), timeout, anonymous_bytes),
        None => thread::sleep(timeout),
    }
}

fn wait_until_above(threshold: u64, timeout: Duration, mut resident: impl FnMut() -> Option<u64>) {
    let started = Instant::now();
    while started.elapsed() < timeout {
        thread::sleep(PRESSURE_INTERVAL);
        if resident().is_some_and(|bytes| bytes > threshold) {
            return;
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;

    /// The resident set size, in pages.
    fn resident() -> usize {
        let statm = fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse().unwrap()
    }

    #[test]
    fn memory_pressure_ends_the_wait() {
        let mut readings = [Some(10), None, Some(11), Some(12)].into_iter();
        wait_until_above(10, Duration::MAX, || readings.next().unwrap());
        assert_eq!(readings.next(), Some(Some(12)));
    }

    #[test]
    fn an_idle_process_returns_free_memory() {
        return_memory();
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), 60_000);
        let values: Vec<_> = (0..100_000).map(|_| vec![1_u8; 1_000]).collect();
        let before = resident();
        drop(values);
        let started = Instant::now();
        while resident() > before / 2 {
            assert!(started.elapsed() < Duration::from_mins(1), "{} of {before} pages are left", resident());
            thread::sleep(Duration::from_millis(50));
        }
    }
}
