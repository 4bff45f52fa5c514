//! The health of the local disk, as far as a replica can tell from its own reads and writes.

use core::time::Duration;

use super::Base;
use crate::types::Time;

/// The least time without progress that counts as a stall. A short election timeout says that the network is
/// fast, not that the disk is.
const MIN_STALL: Duration = Duration::from_secs(1);

impl Base {
    /// Whether so many bytes await a sync that this node must stop accepting entries. Bounds memory use; a
    /// quorum with faster disks proceeds without this node.
    pub(super) fn disk_lags(&self) -> bool {
        self.log.pending_bytes() >= self.config.max_window_bytes
    }

    /// For how long a read or write may be pending before the disk counts as stalled.
    pub(super) fn stall_timeout(&self) -> Duration {
        (self.config.election_timeout * 2).max(MIN_STALL)
    }

    /// When the disk counts as stalled, unless it makes progress first. `None` if nothing is pending.
    ///
    /// A read counts too: a leader that cannot apply stops admitting commands, and then has nothing to write.
    pub(super) fn disk_stalls_at(&self) -> Option<Time> {
        let since = self.log.gate.waiting_since().into_iter().chain(self.loading.waiting_since()).min()?;
        Some(since.plus(self.stall_timeout()))
    }

    /// See [`Replica::is_disk_stalled`](super::Replica::is_disk_stalled).
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.disk_stalls_at().is_some_and(|at| at <= self.now)
    }
}
