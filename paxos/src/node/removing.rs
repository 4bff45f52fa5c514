//! Removes groups at run time.

use std::{format, pin::pin, time::Duration, vec};

use tokio::{sync::oneshot, time::timeout};

use super::{
    changing::Changing,
    environment::Environment,
    error::NodeError,
    load::Range,
    running::{Node, Served},
    storage::{Done, Job, Write},
    tombstones,
};
use crate::{
    core::{DurableState, Tombstone},
    host::store,
    recovery::poison,
    snapshot::{SnapshotError, SnapshotHeader, SnapshotStore},
    storage::RecoveredGroup,
    support::unwind::lock,
    types::{GroupId, GroupIdentity, Incarnation, Membership, Slot, WriteOp},
};

/// The low bits of a replica's incarnation, which count its group's removals since the node started.
const REMOVAL_BITS: u32 = 16;

/// The tombstone is written first, because only a snapshot may have the group's identity after a crash. On a full disk,
/// however, that write needs the snapshots' space.
const MAX_TOMBSTONE_WAIT: Duration = Duration::from_secs(1);

/// A removal whose disk or state machine hangs delays a shutdown by this much.
const MAX_SHUTDOWN_WAIT: Duration = Duration::from_secs(10);

impl Node {
    /// The incarnation for a new replica. The log may hold commands from a replica that this same process has
    /// since removed, and the new replica's proposal ids must not collide with those.
    pub(super) fn replica_incarnation(&self, group: GroupId) -> Result<Incarnation, NodeError> {
        let removals = lock(&self.removals).get(&group).copied().unwrap_or(0);
        if removals >> REMOVAL_BITS > 0 {
            return Err(NodeError::Configuration(format!(
                "group {group} was removed {removals} times since the node was started; restart the node to \
                 add it again"
            )));
        }
        Ok(Incarnation(self.incarnation.0 << REMOVAL_BITS | removals))
    }

    /// Stops a group on this node and deletes its log and snapshots, whether or not it was added.
    ///
    /// Its handles then report that it was removed, pending proposals fail (with a definite error where
    /// possible), and its messages are dropped. On return the removal is durable, and the group can be added
    /// again, starting empty. After a crash during removal, remove the group again: it may be intact, removed,
    /// or partly deleted, in which case adding it fails.
    ///
    /// Other members are not notified, and see this node as unresponsive; each node removes its own replica.
    /// If this node is a voter, demote it or remove it from the membership first, or the group tolerates one failure
    /// fewer.
    ///
    /// The store keeps a *tombstone* of about 100 bytes, with the replica's promise and last slot. A later replica of
    /// the same group takes no part in elections until it has caught up with that slot, so the forgotten votes cannot
    /// fork the log. Return with [`join_group`](Self::join_group).
    ///
    /// [`add_group`](Self::add_group) instead creates a new group with the same id, once all its initial voters are up
    /// and empty, **even if the old group is still running on other nodes.** The two groups then reject each other as
    /// [strangers](Self::strangers), so first remove the old one from every member, including learners. `add_group`
    /// returns to the old group only through an initial voter that still has it.
    ///
    /// Once started, the removal completes even if the future is dropped, and [`shutdown`](Self::shutdown) waits for it.
    /// If the group has ever skipped a command, nothing is deleted while the disk is too full for the tombstone.
    ///
    /// # Errors
    ///
    /// Fails if another call is adding or removing the group. Also fails if the snapshots cannot be deleted
    /// or the node has stopped. The group is then stopped but may be only partly deleted, and must be removed
    /// again before it can be added.
    pub async fn remove_group(&self, group: GroupId) -> Result<(), NodeError> {
        self.environment.halt.check()?;
        let changing = Changing::begin(&self.changes, group, true)?;
        let stored = lock(&self.recovered).remove(&group).unwrap_or_default();
        self.environment.routes.remove(group);
        let served = lock(&self.groups).remove(&group);
        if served.is_some() {
            *lock(&self.removals).entry(group).or_default() += 1;
        }
        let environment = self.environment.clone();
        let removal = async move {
            let (identity, extent, had_skips) = if let Some(Served { handle, ended, .. }) = served {
                let _ = ended.await;
                let guard = handle.0.guard.clone();
                environment.blocking(move || guard.close()).await;
                let extent = handle.0.extent.get().copied().ok_or_else(|| environment.stopped())?;
                (handle.identity(), extent, handle.0.guard.gate.has_decisions())
            } else {
                let identity = stored_identity(&environment, group, &stored).await;
                (identity, stored_extent(&stored), may_have_stored_skips(&environment, group).await)
            };
            // Unlike a lost identity, a lost skip has no safe default, so this write must precede any deletion.
            if had_skips {
                tombstones::update(&environment, group, Tombstone::forget_skips).await?;
            }
            let record = |tombstone: &mut Tombstone| {
                tombstone.add(identity, extent);
                tombstone.is_log_unusable |= extent.slot > Slot::ZERO;
            };
            delete(&environment, group, changing, record).await
        };
        let (done, removed) = oneshot::channel();
        {
            let mut tasks = lock(&self.removal_tasks);
            while tasks.try_join_next().is_some() {}
            tasks.spawn(async move {
                let unreported = done.send(removal.await).err().unwrap_or(Ok(()));
                unreported
                    .inspect_err(|error| tracing::error!(%group, %error, "the removal of a group has failed"))
            });
        }
        removed.await.map_err(|_| self.environment.stopped())?
    }

    /// Waits for the removals whose futures were dropped.
    pub(super) async fn finish_removals(&self) -> Result<(), NodeError> {
        let mut tasks = std::mem::take(&mut *lock(&self.removal_tasks));
        let all = async {
            let mut outcome = Ok(());
            while let Some(removed) = tasks.join_next().await {
                outcome = outcome.and(removed.unwrap_or_else(|_| Err(self.environment.stopped())));
            }
            outcome
        };
        if let Ok(outcome) = timeout(MAX_SHUTDOWN_WAIT, all).await {
            return outcome;
        }
        tasks.shutdown().await;
        Err(NodeError::Stopped(format!(
            "the removal of a group did not complete within {MAX_SHUTDOWN_WAIT:?}; call Node::remove_group again after \
             the restart"
        )))
    }
}

fn stored_extent(log: &RecoveredGroup) -> DurableState {
    let records = log.index.keys().next_back().into_iter().chain(&log.damaged);
    DurableState {
        slot: records.copied().fold(log.hard_state.chosen, Slot::max),
        promised: log.hard_state.promised,
    }
}

/// The identity of a group that has not been added, unless its membership cannot be read.
async fn stored_identity(
    environment: &Environment,
    group: GroupId,
    log: &RecoveredGroup,
) -> Option<GroupIdentity> {
    let at = log.hard_state.membership;
    if at > log.trimmed {
        let range = Range { group, first: at, last: at, max_bytes: usize::MAX };
        let loaded = environment.storage.read(Job::Load, range).await?;
        return Membership::from_entry(&loaded.entries.first()?.1.entry)?.identity();
    }
    let snapshots = environment.snapshots.clone().filter(|_| at > Slot::ZERO)?;
    let header = environment.blocking(move || store::call(|| newest_header(&*snapshots, group))).await?;
    header.ok()??.membership.membership.identity()
}

/// Whether a group that has not been added knows of a skipped command, or its records cannot be read.
async fn may_have_stored_skips(environment: &Environment, group: GroupId) -> bool {
    let Some(snapshots) = environment.snapshots.clone() else { return false };
    let has_skips = move || {
        let (_, skips) = poison::load(&*snapshots, group)?;
        let header = newest_header(&*snapshots, group)?;
        Ok(!skips.decided.is_empty() || header.is_some_and(|header| !header.skipped.is_empty()))
    };
    !matches!(environment.blocking(move || store::call(has_skips)).await, Some(Ok(false)))
}

fn newest_header(
    snapshots: &dyn SnapshotStore,
    group: GroupId,
) -> Result<Option<SnapshotHeader>, SnapshotError> {
    match snapshots.checkpoints().map(|it| it.open_checkpoint(group)) {
        Some(Ok(Some((header, _)))) => Ok(Some(header)),
        _ => snapshots.newest(group).map(|found| found.newest),
    }
}

async fn delete_snapshots(environment: &Environment, group: GroupId) -> Result<(), NodeError> {
    let Some(snapshots) = environment.snapshots.clone() else { return Ok(()) };
    let removed = environment.blocking(move || store::call(|| snapshots.remove_group(group))).await;
    Ok(removed.ok_or_else(|| environment.stopped())??)
}

/// Replaces the snapshots and the log of a group that has ended by a tombstone.
async fn delete(
    environment: &Environment,
    group: GroupId,
    changing: Changing,
    record: impl FnOnce(&mut Tombstone),
) -> Result<(), NodeError> {
    let mut recording = pin!(tombstones::update(environment, group, record));
    let recorded = timeout(MAX_TOMBSTONE_WAIT, &mut recording).await;
    // Delete the snapshots before the log: a snapshot left without its log would be trusted at the next start.
    let deleted = delete_snapshots(environment, group).await;
    match recorded {
        Ok(recorded) => recorded?,
        Err(_) => recording.await?,
    }
    deleted?;
    let (done, removed) = oneshot::channel();
    let write = Write::new(group, vec![WriteOp::RemoveGroup { group }], true, Done::Removed(done));
    // All other writes of the group are already queued ahead of this one.
    environment.storage.send(Job::Write(vec![write]));
    removed.await.map_err(|_| environment.stopped())?;
    tombstones::end_removal(environment, group).await?;
    environment.update_peers(|book| book.leave(group));
    tracing::info!(%group, node = %environment.identity.node, "group removed");
    changing.removed();
    Ok(())
}
