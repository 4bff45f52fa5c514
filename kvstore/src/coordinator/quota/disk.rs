//! How much disk space a node needs to keep running.

use std::path::Path;

use kvstore_engine::Totals;
use paxos::{core::Config, directory::DiskSpace};
use paxos_backends::Backend;

/// Space for writes in flight when the disk fills up, and for the deletes after that.
const MAX_MARGIN_BYTES: u64 = 256 << 20;
/// On a small disk the margin is its size divided by this.
const MARGIN_DIVISOR: u64 = 20;
/// The largest overhead per key in a snapshot.
const SNAPSHOT_BYTES_PER_KEY: u64 = 32;

/// A snapshot is taken at the latest when the log has grown by the disk's size divided by this.
const SNAPSHOT_DIVISOR: u64 = 8;
/// The log that is retained after a snapshot is limited to the disk's size divided by this.
const RETENTION_DIVISOR: u64 = 32;
const MIN_SNAPSHOT_BYTES: u64 = 256 << 10;

/// The space that must stay free: what the backend needs to work, the next snapshot (without which the log
/// cannot be trimmed), and a margin.
pub(super) fn reserve(backend: Backend, data_dir: &Path, disk_bytes: u64, data: Totals) -> u64 {
    let margin = MAX_MARGIN_BYTES.min(disk_bytes / MARGIN_DIVISOR);
    backend.working_bytes(data_dir) + data.bytes + data.keys * SNAPSHOT_BYTES_PER_KEY + margin
}

/// On a small disk, takes snapshots and trims the log earlier, so that the log uses only a fraction of it.
pub(crate) fn fit_log_to_disk(config: &mut Config, disk: Option<DiskSpace>, groups: u16) {
    if let Some(disk) = disk {
        fit(config, disk.total, groups);
    }
}

fn fit(config: &mut Config, disk_bytes: u64, groups: u16) {
    let share = |divisor: u64| (disk_bytes / divisor / u64::from(groups.max(1))).max(MIN_SNAPSHOT_BYTES);
    // A value of 0 disables the trigger, and stays 0.
    config.snapshot_bytes = config.snapshot_bytes.min(share(SNAPSHOT_DIVISOR));
    config.keep_bytes = config.keep_bytes.min(share(RETENTION_DIVISOR));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_uses_only_a_fraction_of_a_small_disk() {
        let fitted = |disk_bytes, groups, snapshot_bytes| {
            let mut config = Config { snapshot_bytes, ..Config::default() };
            fit(&mut config, disk_bytes, groups);
            (config.snapshot_bytes, config.keep_bytes)
        };
        assert_eq!(fitted(100 << 30, 1, 256 << 20), (256 << 20, 64 << 20), "unchanged on a large disk");
        assert_eq!(fitted(64 << 20, 1, 256 << 20), (8 << 20, 2 << 20));
        assert_eq!(fitted(64 << 20, 4, 256 << 20), (2 << 20, 512 << 10));
        assert_eq!(fitted(64 << 20, 1, 0).0, 0, "a disabled trigger stays disabled");
    }

    #[test]
    fn the_reserve_includes_the_next_snapshot() {
        let data_dir = tempfile::tempdir().unwrap();
        let reserve = |disk_bytes, bytes| {
            reserve(
                Backend::Wal,
                data_dir.path(),
                disk_bytes,
                Totals { keys: 10, bytes, ..Totals::default() },
            )
        };
        assert_eq!(reserve(1 << 30, 5 << 20) - reserve(1 << 30, 0), 5 << 20);
        assert!(reserve(24 << 20, 0) < 4 << 20, "a small disk is usable");
        assert!(reserve(1 << 40, 0) < 1 << 30, "a large disk is usable");
    }
}
