//! Removing a group at run time, and what keeps adding and removing the same group apart.

use std::{
    collections::BTreeMap,
    format,
    sync::{Arc, Mutex},
    vec,
};

use tokio::sync::oneshot;

use super::{
    Environment, Node, NodeError, lock,
    storage::{Done, Job, Write},
};
use crate::types::{GroupId, Incarnation, WriteOp};

/// Groups to which something is being done, or was done by half.
pub(super) type UnfinishedGroups = Arc<Mutex<BTreeMap<GroupId, Unfinished>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfinished {
    /// It is being added or removed.
    UnderWay,
    /// Its removal failed on the way. What this node has read of it is gone, but the store may still hold it: a replica
    /// that was started now would have forgotten its promises.
    HalfRemoved,
}

/// Marks a group that is being added or removed, so that nobody else does either meanwhile.
pub(super) struct Changing {
    changes: UnfinishedGroups,
    group: GroupId,
    /// A removal has begun and not succeeded yet: if this is dropped now, the group is left half removed.
    removing: bool,
}

impl Changing {
    pub(super) fn begin(
        changes: &UnfinishedGroups,
        group: GroupId,
        removing: bool,
    ) -> Result<Self, NodeError> {
        let mut all = lock(changes);
        match all.get(&group) {
            Some(Unfinished::UnderWay) => Err(NodeError::Configuration(format!(
                "group {group} is being added or removed right now; wait for that call to end"
            ))),
            Some(Unfinished::HalfRemoved) if !removing => Err(NodeError::Configuration(format!(
                "an earlier removal of group {group} failed on the way, so the store may still hold a part of it; call \
                 Node::remove_group once more and add the group when that has succeeded"
            ))),
            _ => {
                all.insert(group, Unfinished::UnderWay);
                Ok(Self { changes: changes.clone(), group, removing })
            }
        }
    }
}

impl Drop for Changing {
    fn drop(&mut self) {
        let mut changes = lock(&self.changes);
        if self.removing {
            changes.insert(self.group, Unfinished::HalfRemoved);
        } else {
            changes.remove(&self.group);
        }
    }
}

/// So many bits of a replica's incarnation tell how often its group was removed in that life of the node.
const REMOVAL_BITS: u32 = 16;

impl Node {
    /// The life of a replica that is started now. The log may hold commands of an earlier replica of this very node and
    /// life, which has been removed since: the numbers of the new one's commands must not be taken for those.
    pub(super) fn replica_incarnation(&self, group: GroupId) -> Result<Incarnation, NodeError> {
        let removals = lock(&self.removals).get(&group).copied().unwrap_or_default();
        if removals >> REMOVAL_BITS > 0 {
            return Err(NodeError::Configuration(format!(
                "group {group} was removed {removals} times since the node was started; restart the node to add it again"
            )));
        }
        Ok(Incarnation(self.incarnation.0 << REMOVAL_BITS | removals))
    }

    /// Ends a group on this node and deletes all that the store holds of it, whether it was added or not. Its handles
    /// answer that it was removed; open proposals end as truly as can be known; messages for it are dropped. On return
    /// the removal is durable, and the group may be added again: as a fresh one, that remembers nothing. A crash on the
    /// way leaves the group as it was, or removed, or without its snapshots: then it cannot be added before it is removed
    /// once more.
    ///
    /// The other members are not told: each node removes its own replica. While they keep the group, this node is to them
    /// a member that does not answer. If it is a voter there, make it none *first*, and do not add it again with the
    /// same membership: a voter that has forgotten its promises can break the group.
    ///
    /// Once begun it is carried through, also if the future is dropped.
    ///
    /// # Errors
    ///
    /// If the group is being added or removed by another call; if its snapshots cannot be removed, or the node has
    /// stopped: then the group may or may not be removed, is served no more, and cannot be added before it is removed once
    /// more.
    pub async fn remove_group(&self, group: GroupId) -> Result<(), NodeError> {
        self.environment.halt.check()?;
        let changing = Changing::begin(&self.changes, group, true)?;
        lock(&self.recovered).remove(&group);
        self.environment.routes.remove(group);
        let ended = lock(&self.groups).remove(&group).map(|served| served.ended);
        if ended.is_some() {
            *lock(&self.removals).entry(group).or_default() += 1;
        }
        let environment = self.environment.clone();
        let removal = tokio::spawn(async move {
            if let Some(ended) = ended {
                let _ = ended.await;
            }
            delete(&environment, group, changing).await
        });
        removal.await.map_err(|_| self.environment.stopped())?
    }
}

/// Deletes the snapshots and the log of a group that has ended.
async fn delete(environment: &Environment, group: GroupId, mut changing: Changing) -> Result<(), NodeError> {
    // First: a snapshot without its log would be believed.
    if let Some(snapshots) = &environment.snapshots {
        snapshots.try_run(move |store| store.remove_group(group)).await?;
    }
    let (done, removed) = oneshot::channel();
    let write = Write::new(group, vec![WriteOp::RemoveGroup { group }], true, Done::Removed(done));
    // All other writes of the group are in front of this one.
    environment.storage.send(Job::Write(vec![write]));
    removed.await.map_err(|_| environment.stopped())?;
    environment.update_peers(|book| book.forget(group));
    tracing::info!(%group, node = %environment.identity.node, "group removed");
    changing.removing = false;
    Ok(())
}
