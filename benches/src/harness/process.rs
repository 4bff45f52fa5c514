//! The resources that this process uses, over all of its threads.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

/// A counter is `None` if the platform does not report it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) cpu: Option<Duration>,
    /// Bytes sent to block devices, excluding the filesystem's journal.
    pub(super) written: Option<u64>,
}

impl Usage {
    pub(super) fn now() -> Self {
        Self { cpu: cpu_time(), written: written_bytes() }
    }

    /// The usage since `self` was taken.
    pub(super) fn elapsed(self) -> Self {
        let now = Self::now();
        Self {
            cpu: now.cpu.zip(self.cpu).map(|(now, then)| now.saturating_sub(then)),
            written: now.written.zip(self.written).map(|(now, then)| now - then),
        }
    }
}

/// Waits for background threads: until the process writes nothing and uses less than 5% of a core for 25 ms.
/// Gives up after two seconds, and returns whether the process is idle.
pub(crate) fn wait_until_idle() -> bool {
    const WINDOW: Duration = Duration::from_millis(25);
    let deadline = Instant::now() + Duration::from_secs(2);
    while Instant::now() < deadline {
        let before = Usage::now();
        thread::sleep(WINDOW);
        let Usage { cpu, written } = before.elapsed();
        if cpu.is_none_or(|cpu| cpu < WINDOW / 20) && written.is_none_or(|bytes| bytes == 0) {
            return true;
        }
    }
    false
}

fn cpu_time() -> Option<Duration> {
    cfg_select! {
        any(target_os = "linux", target_os = "macos", target_os = "freebsd") => {
            rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into().ok()
        }
        _ => None,
    }
}

fn written_bytes() -> Option<u64> {
    let counters = fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}
