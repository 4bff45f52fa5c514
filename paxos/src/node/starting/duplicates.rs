//! Copies of nodes' disks that run beside the nodes.

use std::{format, sync::Arc, vec::Vec};

use super::super::{Environment, Node};
use crate::transport::Duplicate;

impl Node {
    /// Processes that run on copies of the nodes' disks, and call this node or are found by it: a restored backup, as a rule,
    /// that was started beside the original. They are refused, and do no harm; those that have not been seen for a minute are
    /// left out. A node that is such a copy itself halts.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.environment.transport.doubles()
    }

    #[doc(hidden)] // renamed to `duplicates`
    pub fn doubles(&self) -> Vec<Duplicate> {
        self.duplicates()
    }
}

/// Halts the node if it turns out to run on a copy of its disk, while the original runs too. The transport is silent by then.
pub(super) async fn watch(environment: Arc<Environment>) {
    let own = environment.identity.node;
    loop {
        tokio::time::sleep(environment.config.replica.election_timeout).await;
        let duplicates = environment.transport.doubles();
        if let Some(duplicate) = duplicates.iter().find(|duplicate| duplicate.is_here) {
            return environment.halt.halt(&format!(
                "this process runs on a copy of the disk of node {own}, which runs at {original}, where the members look for \
                 it. If that one is to go, stop it first. To try the copy, start it where it cannot reach that cluster; to \
                 make another cluster of it beside that one is not possible yet",
                original = duplicate.original
            ));
        }
    }
}
