//! The nodes that a leader notifies as soon as a command is chosen.

use std::vec::Vec;

use tokio::time::Instant;

use crate::{support::SmallMap, types::NodeId};

#[derive(Debug, Default)]
pub(super) struct Awaiting {
    /// Whether this node asks its peers for that.
    pub(super) is_asking: bool,
    /// From `GroupExt::notify_promptly`.
    pub(super) named: Vec<NodeId>,
    /// The peers that have asked, each with the time until which that counts.
    pub(super) asking: SmallMap<NodeId, Instant>,
}

impl Awaiting {
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.named.iter().chain(self.asking.keys()).copied().collect()
    }
}
