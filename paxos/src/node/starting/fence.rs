//! Starting a log at a [fence](crate::recovery::fence).

use std::{format, sync::Arc, vec};

use tokio::sync::oneshot;

use super::super::{
    error::NodeError,
    group::Group,
    running::Node,
    storage::{Done, Job, Write},
};
use crate::{
    recovery::{fence::Fence, state::LogState},
    state_machine::StateMachine,
    support::unwind::lock,
    types::{GroupId, Slot},
};

impl Node {
    /// Joins a group that this node has [removed](Self::remove_group), with a fence from
    /// [`Group::fence_for`] on a member. The replica never votes in the slots for which it has forgotten its votes,
    /// and gets them in a snapshot instead. The fence is durable on return, so restart the node with
    /// [`join_group`](Self::join_group).
    ///
    /// `join_group` alone is safe too, unless a release before 0.2.4 has removed the group.
    ///
    /// # Errors
    ///
    /// As for `join_group`. Also fails if the node has no snapshot store, or `machine` is not empty.
    pub async fn rejoin_group<M: StateMachine>(
        &self,
        group: GroupId,
        fence: Fence,
        machine: M,
    ) -> Result<Group, NodeError> {
        if self.environment.snapshots.is_none() || machine.reaches() > Slot::ZERO {
            return Err(NodeError::Configuration(format!(
                "rejoining group {group} needs a snapshot store (Node::builder(..).snapshots(..)) and an empty state \
                 machine; restart a replica that has already rejoined with Node::join_group"
            )));
        }
        self.fence_group(group, fence).await?;
        self.join_group(group, machine).await
    }

    /// Starts the log of `group` at `fence`, unless the node has one. The group must be joined next.
    pub(crate) async fn fence_group(&self, group: GroupId, fence: Fence) -> Result<(), NodeError> {
        let (_changing, recovered) = self.reserve_group(group).await?;
        if !LogState::of(&recovered).is_empty {
            return Ok(());
        }
        let ops = fence.writes(group);
        lock(&self.recovered).insert(group, Arc::new(fence.log()));
        let (done, written) = oneshot::channel();
        self.environment.storage.send(Job::Write(vec![Write::new(group, ops, true, Done::Written(done))]));
        written.await.map_err(|_| self.environment.stopped())
    }
}
