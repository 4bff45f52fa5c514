//! Former method names of [`Rig`].

use super::{DiskCopy, NodeCopy, Rig};
use crate::core::Config;

impl Rig {
    /// The former name of [`Self::with_storage_pinning`].
    #[deprecated(since = "0.2.1", note = "renamed to `with_storage_pinning`")]
    pub fn tending(nodes: u64, config: Config) -> Self {
        Self::with_storage_pinning(nodes, config)
    }

    /// The former name of [`Self::with_delayed_copies`].
    #[deprecated(since = "0.2.1", note = "renamed to `with_delayed_copies`")]
    pub fn copying(nodes: u64, config: Config) -> Self {
        Self::with_delayed_copies(nodes, config)
    }

    /// The former name of [`Self::roll_back_disk`].
    #[deprecated(since = "0.2.1", note = "renamed to `roll_back_disk`")]
    pub fn set_disk_back(&mut self, node: u64, to: &DiskCopy) {
        self.roll_back_disk(node, to);
    }

    /// The former name of [`Self::roll_back_disk_and_clock`].
    #[deprecated(since = "0.2.1", note = "renamed to `roll_back_disk_and_clock`")]
    pub fn set_disk_and_clock_back(&mut self, node: u64, to: &DiskCopy) {
        self.roll_back_disk_and_clock(node, to);
    }

    /// The former name of [`Self::roll_back_node`].
    #[deprecated(since = "0.2.1", note = "renamed to `roll_back_node`")]
    pub fn set_node_back(&mut self, node: u64, to: &NodeCopy) {
        self.roll_back_node(node, to);
    }

    /// The former name of [`Self::make_snapshots_unreadable`].
    #[deprecated(since = "0.2.1", note = "renamed to `make_snapshots_unreadable`")]
    pub fn spoil_snapshots(&mut self, node: u64) {
        self.make_snapshots_unreadable(node);
    }
}
