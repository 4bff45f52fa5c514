//! Starting a log at a [fence](crate::fence).

use std::{sync::Arc, vec};

use tokio::sync::oneshot;

use super::super::{
    error::NodeError,
    running::Node,
    storage::{Done, Job, Write},
};
use crate::{
    fence::Fence,
    host::unwind::lock,
    recovery::LogState,
    types::{GroupId, WriteOp},
};

impl Node {
    /// Starts the log of `group` at `fence`, unless the node has one. The group must be joined next.
    pub(crate) async fn fence_group(&self, group: GroupId, fence: Fence) -> Result<(), NodeError> {
        let (_changing, recovered) = self.reserve_group(group)?;
        if !LogState::of(&recovered).is_empty {
            return Ok(());
        }
        let log = fence.log();
        let ops = vec![
            WriteOp::HardState { group, state: log.hard_state },
            WriteOp::Trim { group, upto: log.trimmed },
        ];
        lock(&self.recovered).insert(group, Arc::new(log));
        let (done, written) = oneshot::channel();
        self.environment.storage.send(Job::Write(vec![Write::new(group, ops, true, Done::Written(done))]));
        written.await.map_err(|_| self.environment.stopped())
    }
}
