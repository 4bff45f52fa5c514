//! How much disk space a node needs to keep running.

use std::path::Path;

use kvstore_engine::Totals;
use paxos_backends::Backend;

/// Space for writes in flight when the disk fills up, and for the deletes after that.
const MAX_MARGIN_BYTES: u64 = 256 << 20;
/// On a small disk the margin is its size divided by this.
const MARGIN_DIVISOR: u64 = 20;
/// The largest overhead per key in a snapshot.
const SNAPSHOT_BYTES_PER_KEY: u64 = 32;

/// The space that must stay free: what the backend needs to work, the next snapshot (without which the log
/// cannot be trimmed), and a margin.
pub(super) fn reserve(backend: Backend, data_dir: &Path, disk_bytes: u64, data: Totals) -> u64 {
    let margin = MAX_MARGIN_BYTES.min(disk_bytes / MARGIN_DIVISOR);
    backend.working_bytes(data_dir) + data.bytes + data.keys * SNAPSHOT_BYTES_PER_KEY + margin
}

#[cfg(test)]
mod tests {
    use super::*;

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
