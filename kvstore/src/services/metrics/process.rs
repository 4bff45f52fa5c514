//! The resource usage of this process, from Linux's `/proc`. Elsewhere these functions return `None`.

use rustix::process::{Resource, getrlimit};

/// The number of open file descriptors, and its limit.
pub(crate) fn open_files() -> Option<(usize, u64)> {
    // Reading the directory opens one more.
    let open = std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1);
    Some((open, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)))
}

/// User and system time together.
pub(crate) fn cpu_seconds() -> Option<f64> {
    user_and_system_seconds().map(|(user, system)| user + system)
}

pub(crate) fn user_and_system_seconds() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut seconds =
        || Some(fields.next()?.parse::<f64>().ok()? / rustix::param::clock_ticks_per_second() as f64);
    Some((seconds()?, seconds()?))
}

pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
