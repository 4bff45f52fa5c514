//! The memory limit of the process's control group, as set by a container runtime or systemd.
//!
//! The program compiles this file too, for its allocator, so it must import nothing from the library.
//!
//! With a value cache, the node also disables transparent huge pages for its process, because they would add up to
//! 100 MB.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

/// Version 1 of cgroups reports a number near 2^63 instead of `max`.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The bytes above which the kernel kills or throttles this process; `None` if there is no limit.
pub(crate) fn read_memory_limit() -> io::Result<Option<u64>> {
    lowest_limit(&fs::read_to_string("/proc/self/cgroup")?, Path::new("/sys/fs/cgroup"))
}

/// Like [`read_memory_limit`], but an error counts as no limit.
pub(crate) fn memory_limit() -> Option<u64> {
    read_memory_limit().ok().flatten()
}

/// The resident memory of this process that the kernel cannot reclaim.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split_ascii_whitespace().skip(1).map(|field| field.parse::<u64>().ok());
    let resident = pages.next()??;
    let file_backed = pages.next()??;
    Some(resident.saturating_sub(file_backed) * rustix::param::page_size() as u64)
}

/// The limits of all ancestors apply. In a container, `root` may be the cgroup itself.
fn lowest_limit(memberships: &str, root: &Path) -> io::Result<Option<u64>> {
    let mut lowest = UNLIMITED_BYTES;
    for (controllers, path) in memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
    {
        let (mount, files): (_, &[&str]) = match controllers {
            // Above `memory.high`, which is systemd's `MemoryHigh`, a process without swap nearly stops.
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for cgroup in Path::new(path.trim_start_matches('/')).ancestors() {
            for file in files {
                lowest = lowest.min(read_limit(&mount.join(cgroup).join(file))?);
            }
        }
    }
    Ok(Some(lowest).filter(|limit| *limit < UNLIMITED_BYTES))
}

fn read_limit(file: &Path) -> io::Result<u64> {
    match fs::read_to_string(file) {
        Ok(text) if text.trim() == "max" => Ok(UNLIMITED_BYTES),
        Ok(text) => text.trim().parse().map_err(io::Error::other),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(UNLIMITED_BYTES)
        }
        Err(error) => Err(error),
    }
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
            ("0::/a\n", &[("a/memory.max", "2000\n"), ("a/memory.high", "1500\n")], Some(1_500)),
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
            assert_eq!(lowest_limit(memberships, root.path()).unwrap(), expected, "{memberships}");
        }
    }

    #[test]
    fn an_unreadable_limit_is_an_error_rather_than_no_limit() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("memory.max"), "").unwrap();
        assert!(lowest_limit("0::/\n", root.path()).is_err());
    }
}
