//! Starting a new group from existing state.

use std::{boxed::Box, format, string::String, sync::Arc, vec};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::super::{
    error::NodeError,
    group::Group,
    running::Node,
    storage::{Done, Job, Write},
    tombstones,
};
use crate::{
    core::Tombstone,
    host::{
        AnyMachine,
        store::{self, Cancel},
    },
    recovery::state::{LogState, OpenError, Opened},
    snapshot::{Found, SnapshotHeader, SnapshotStore, checkpoint},
    state_machine::{Chosen, MachineError, Provenance, StateMachine},
    storage::RecoveredGroup,
    support::unwind::lock,
    types::{Ballot, ChosenMembership, GroupId, GroupIdentity, HardState, Member, Membership, WriteOp},
};

/// A second is about the gap that a new member leaves between rounds, and rounds stay exact in JSON.
const ROUNDS_PER_MILLISECOND: u64 = 1 << 10;

impl Node {
    /// Starts a new group from the state that `machine` already holds: the database of a service that was not
    /// replicated so far, a backup, or state loaded into memory.
    ///
    /// This node, reachable at `address`, becomes the only member, and the log begins after that state, so
    /// every later member receives the state as a snapshot. Start the others with empty machines and
    /// [`join_group`](Self::join_group), and add them with [`Group::change_membership`]. Restart this node
    /// with `join_group` too.
    ///
    /// Call it on one node only. To restore a backup, first stop all members of the old group and move their
    /// data directories and databases away. The group gets a new identity
    /// (`paxos/book/internals/protocol.md#identity`), so members of an earlier bootstrap remain a separate
    /// group, and are reported as [strangers](Self::strangers). Snapshots of the group that are left in the store
    /// are deleted.
    ///
    /// Slot numbers continue from the machine's last slot. Ballots start at a round that is derived from the wall
    /// clock, so that as fencing tokens they exceed those of the old group. That holds unless the clock is behind
    /// that of an earlier bootstrap, or the old group has added more than one member per second since then.
    ///
    /// # Errors
    ///
    /// If the node has no snapshot store, if its log already knows the group, or if the state cannot be
    /// saved. After an error or a crash, either the group has been created or the call can be repeated.
    pub async fn bootstrap_group<M: StateMachine>(
        &self,
        group: GroupId,
        address: impl Into<String>,
        machine: M,
    ) -> Result<Group, NodeError> {
        self.create_group(group, address.into(), Box::new(machine)).await
    }

    pub(crate) fn create_group(
        &self,
        group: GroupId,
        address: String,
        machine: Box<dyn AnyMachine>,
    ) -> BoxFuture<'_, Result<Group, NodeError>> {
        Box::pin(async move {
            self.check_machine(group, &*machine)?;
            let (_changing, recovered) = self.reserve_group(group).await?;
            if !LogState::of(&recovered).is_empty {
                return Err(NodeError::Configuration(format!(
                    "group {group} cannot be bootstrapped: this node already has a log for it. Restart it with \
                 Node::join_group, or move the data directory away to start a new group"
                )));
            }
            if self.environment.snapshots.is_none() {
                return Err(NodeError::Configuration(format!(
                    "group {group} cannot be bootstrapped without a snapshot store; give the node one with \
                 Node::builder(..).snapshots(..)"
                )));
            }
            let identity = self.environment.identity;
            // The slot after the machine's last one stands in for the log entry of the initial membership.
            let upto = machine.reaches().next();
            let mut membership = Membership::new([Member::voter(identity.node, address)]);
            if self.environment.config.replica.pin_storages {
                // Without an identity, the replica would obey the members of an earlier bootstrap until it leads.
                membership.identify(GroupIdentity::new(
                    self.seed(group),
                    identity.storage,
                    self.replica_incarnation(group)?,
                ));
            }
            let header = SnapshotHeader {
                group,
                upto,
                membership: ChosenMembership {
                    at: upto,
                    ballot: Ballot::ZERO,
                    membership: membership.clone(),
                },
                // The hash differs between bootstraps, so that their logs are never mistaken for each other. It
                // must not be zero, which means unknown.
                hash: identity.storage.0 | 1,
                ..SnapshotHeader::default()
            };
            let own = Provenance::new(identity, group);
            let (machine, opened) = self
                .prepare_machine(group, machine, move |store, machine| {
                    store.map_or_else(
                        || Ok(Opened::default()),
                        |store| save_first(store, own, header, machine),
                    )
                })
                .await?;

            tombstones::update(&self.environment, group, Tombstone::drop_unidentified).await?;
            // The group exists once this write is durable.
            let round =
                (self.liveness().wall_clock().as_millis() as u64).saturating_mul(ROUNDS_PER_MILLISECOND);
            let promised = Ballot { round, ..Ballot::ZERO };
            let hard_state = HardState { promised, chosen: upto, membership: upto, ..HardState::default() };
            let recovered =
                Arc::new(RecoveredGroup { hard_state, trimmed: upto, ..RecoveredGroup::default() });
            lock(&self.recovered).insert(group, recovered.clone());
            let ops = vec![WriteOp::HardState { group, state: hard_state }, WriteOp::Trim { group, upto }];
            let (done, written) = oneshot::channel();
            self.environment.storage.send(Job::Write(vec![Write::new(
                group,
                ops,
                true,
                Done::Written(done),
            )]));
            written.await.map_err(|_| self.environment.stopped())?;
            tracing::info!(%group, node = %identity.node, slot = %upto, "group bootstrapped from existing state");
            self.start_replica(group, membership, &recovered, machine, opened).await
        })
    }
}

/// Advances the machine to the header's slot, and saves the checkpoint or snapshot after which the log
/// begins.
fn save_first(
    store: &dyn SnapshotStore,
    own: Provenance,
    header: SnapshotHeader,
    machine: &mut dyn StateMachine,
) -> Result<Opened, OpenError> {
    let upto = header.upto;
    // Snapshots without a log are left over from another group with this id, or from an interrupted
    // bootstrap.
    store.remove_group(header.group)?;
    machine.apply(Chosen { upto, commands: &[] }, &mut vec![])?;
    let applied = machine.applied();
    if applied != upto {
        let why = format!("applied() is {applied} after a run up to slot {upto}; it must be that slot");
        return Err(MachineError::new(why).into());
    }
    if let Some(database) = machine.persistent() {
        database.set_provenance(own)?;
    }
    let is_checkpoint = store.checkpoints().is_some() && machine.persistent().is_some();
    if is_checkpoint {
        store::save_checkpoint(store, &header, checkpoint::start(machine, own)?, Cancel::default())?;
    } else {
        store::save(store, &header, machine.snapshot()?, Cancel::default())?;
    }
    let found = Found { newest: Some(header), ..Found::default() };
    Ok(Opened { found, is_checkpoint, ..Opened::default() })
}
