//! The node's emergency stop.

use std::{string::String, sync::Arc};

use tokio::sync::watch;

use super::error::NodeError;
use crate::metrics::NodeMetrics;

/// The first reason is kept, and every group sees it before its next iteration.
#[derive(Clone)]
pub(super) struct Halt {
    pub(super) reason: watch::Sender<Option<String>>,
    pub(super) metrics: Arc<NodeMetrics>,
}

impl Halt {
    pub(super) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Fails if the node has halted.
    pub(super) fn check(&self) -> Result<(), NodeError> {
        self.reason().map_or(Ok(()), |why| Err(NodeError::Stopped(why)))
    }

    pub(super) fn halt(&self, why: &str) {
        let first = self.reason.send_if_modified(|reason| {
            let first = reason.is_none();
            reason.get_or_insert_with(|| why.into());
            first
        });
        if first {
            self.metrics.halted.set(1);
            tracing::error!(why, "node halted and no longer votes; fix the cause and restart it");
        }
    }
}
