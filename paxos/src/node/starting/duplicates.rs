//! Reports processes that claim a member's id: copies of its disk, and nodes of other clusters.

use std::{format, sync::Arc, vec::Vec};

use super::super::{environment::Environment, running::Node};
use crate::{cluster::identity::Stranger, transport::Duplicate};

impl Node {
    /// The processes seen in the last minute that run on a copy of some node's disk, typically a backup that
    /// was restored while the original is still running. Their connections are refused, so they do no harm. A
    /// node that finds that it is such a copy halts.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.environment.transport.doubles()
    }

    /// The nodes of other clusters with the same cluster id that have contacted this one in the last minute.
    /// They are ignored; see `paxos/book/internals/protocol.md#identity`.
    pub fn strangers(&self) -> Vec<Stranger> {
        self.environment.liveness.strangers()
    }
}

/// Halts the node if it runs on a copy of its disk while the original is running. The transport has already
/// stopped sending by then.
pub(super) async fn watch(environment: Arc<Environment>) {
    let own = environment.identity.node;
    loop {
        tokio::time::sleep(environment.config.replica.election_timeout).await;
        let duplicates = environment.transport.doubles();
        if let Some(duplicate) = duplicates.iter().find(|duplicate| duplicate.is_here) {
            return environment.halt.halt(&format!(
                "this process runs on a copy of the disk of node {own}, which is still running at \
                 {original}. To replace that node, stop it first. To test the copy, start it where it \
                 cannot reach the cluster; starting a second cluster from it alongside the first is not \
                 supported",
                original = duplicate.original
            ));
        }
    }
}
