//! The memory limit of the process's control group, as set by a container runtime or systemd.

use std::{fs, path::Path};

/// Version 1 of cgroups reports a number near 2^63 instead of `max`.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The memory that a node needs however few keys it has: the program, cached log entries, client buffers and
/// partly used huge pages.
const BASE_BYTES: u64 = 128 << 20;

/// The bytes above which the kernel kills this process; `None` if there is no limit.
pub(crate) fn memory_limit() -> Option<u64> {
    lowest_limit(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// The `--max-memory` that fits a cgroup. A third of the remainder is left for fragmentation, and for the old
/// values that a snapshot retains.
pub(crate) fn max_memory_within(limit: u64) -> u64 {
    (limit.saturating_sub(BASE_BYTES) / 3 * 2).max(limit / 8)
}

/// The resident memory of this process that the kernel cannot reclaim.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split_ascii_whitespace().skip(1).map(|field| field.parse::<u64>().ok());
    let (resident, file_backed) = (pages.next()??, pages.next()??);
    Some(resident.saturating_sub(file_backed) * rustix::param::page_size() as u64)
}

/// The limits of all ancestors apply. In a container, `root` may be the cgroup itself.
fn lowest_limit(memberships: &str, root: &Path) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let read =
            |cgroup: &Path| fs::read_to_string(mount.join(cgroup).join(file)).ok()?.trim().parse().ok();
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    memberships.lines().filter_map(limit).min().filter(|limit: &u64| *limit < UNLIMITED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        for (memberships, files, expected) in [
            ("0::/\n", &[("memory.max", "1000\n")][..], Some(1_000)),
            ("0::/a/b\n", &[("a/memory.max", "1000\n"), ("a/b/memory.max", "2000\n")], Some(1_000)),
            ("0::/a/b\n", &[("a/memory.max", "max\n"), ("a/b/memory.max", "2000\n")], Some(2_000)),
            ("0::/a\n", &[("a/memory.max", "max\n")], None),
            (
                "5:cpu:/x\n4:memory:/docker/1\n0::/\n",
                &[("memory/memory.limit_in_bytes", "3000\n")],
                Some(3_000),
            ),
            ("4:memory:/\n", &[("memory/memory.limit_in_bytes", "9223372036854771712\n")], None),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (file, content) in files {
                let path = root.path().join(file);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, content).unwrap();
            }
            assert_eq!(lowest_limit(memberships, root.path()), expected, "{memberships}");
        }
    }

    #[test]
    fn the_derived_limit_leaves_headroom() {
        assert_eq!([64, 416, 3_200].map(|limit| max_memory_within(limit << 20) >> 20), [8, 192, 2_048]);
    }
}
