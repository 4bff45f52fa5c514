//! The resource usage of this process, from Linux's `/proc`. Elsewhere these functions return `None`.

use paxos::metrics::{Exposition, Kind};
use rustix::process::{Resource, getrlimit, setrlimit};

/// The number of open file descriptors, and its limit.
fn open_files() -> Option<(usize, u64)> {
    // Reading the directory opens one more.
    let open = std::fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1);
    Some((open, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)))
}

/// The user and the system time of this process. `None` except on Linux.
pub fn cpu_seconds() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut seconds =
        || Some(fields.next()?.parse::<f64>().ok()? / rustix::param::clock_ticks_per_second() as f64);
    Some((seconds()?, seconds()?))
}

/// The resident memory of this process. `None` except on Linux.
pub fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Appends Prometheus' standard metrics of this process, as a node's `/metrics` does.
pub(crate) fn expose_process(to: &mut Exposition) {
    if let Some((open, limit)) = open_files() {
        to.family("process_open_fds", Kind::Gauge, "Open file descriptors");
        to.value(&[], open);
        to.family("process_max_fds", Kind::Gauge, "Limit on open file descriptors");
        to.value(&[], limit);
    }
    if let Some(((user, system), resident_bytes)) = cpu_seconds().zip(resident_bytes()) {
        to.family("process_cpu_seconds_total", Kind::Counter, "CPU time used");
        to.value(&[], user + system);
        to.family("process_resident_memory_bytes", Kind::Gauge, "Resident memory");
        to.value(&[], resident_bytes);
    }
}

/// Raises the soft limit on open files to the first of `targets` that is allowed, or to the hard limit.
pub fn raise_open_files(targets: impl IntoIterator<Item = u64>) {
    let mut limit = getrlimit(Resource::Nofile);
    // The kernel may reject a value that the hard limit allows.
    for target in targets {
        if getrlimit(Resource::Nofile).current.is_some_and(|current| current < target) {
            limit.current = Some(limit.maximum.map_or(target, |maximum| maximum.min(target)));
            let _ = setrlimit(Resource::Nofile, limit);
        }
    }
}
