//! Waiting for a condition without assuming how long it takes.

use std::time::{Duration, Instant};

/// How long a test waits for anything before it fails; far more than should be needed.
pub const TIMEOUT: Duration = Duration::from_mins(1);

/// Retries `attempt` until it succeeds, for at most [`TIMEOUT`].
#[track_caller]
pub fn eventually<T, E: std::fmt::Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) if Instant::now() > deadline => panic!("{what}: {error:?}"),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

/// Repeats `check` until `period` has passed, to show that a shorter timeout of the program has no effect.
pub fn throughout(period: Duration, mut check: impl FnMut()) {
    let end = Instant::now() + period;
    while Instant::now() < end {
        std::thread::sleep(period / 10);
        check();
    }
}
