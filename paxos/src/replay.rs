//! The state that a node has stored, without the node: for what is left of a group when most of its nodes are gone.
//!
//! [`replay`] brings a machine as far as one store reaches: to the newest whole snapshot, and then through the log behind it.
//! No quorum is asked, so nobody can say which of the last entries were chosen; see [`Replayed`].

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

use crate::{
    core::batch,
    persistent::Persistent,
    recovery,
    snapshot::{SnapshotError, SnapshotHeader, SnapshotStore},
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine},
    storage::{RecoveredGroup, Storage, StorageError},
    types::{Accepted, EntryKind, GroupId, Slot},
};

/// How much of the log is read at once.
const MAX_READ_BYTES: usize = 4 << 20;

/// How far a machine has been brought.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The machine holds the effects of all slots up to this one.
    pub upto: Slot,
    /// The store knows that all slots up to this one were chosen. Behind it are entries that this node has accepted: as a
    /// rule they were chosen too. If one was not, the state has commands that nobody was told of; and if the group had
    /// chosen something else there without this node, that is missing.
    pub chosen: Slot,
    /// The last slot that the store has an entry for.
    pub last: Slot,
    /// Why the machine could not be brought there: an entry is missing or damaged, and none behind it makes sense without it.
    pub gap: Option<String>,
}

/// Why a machine cannot be brought anywhere.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The snapshots cannot be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The machine takes the snapshot or a command for garbage.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The log does not reach back to a whole snapshot.
    #[error("the log begins behind slot {trimmed}, and there is no whole snapshot that reaches there")]
    NoBeginning {
        /// Everything up to this slot is gone from the log.
        trimmed: Slot,
    },
}

/// Brings a machine that has applied nothing as far as a store reaches. `recovered` is what [`Storage::recover`] has told of
/// the group. A [`Persistent`](crate::Persistent) machine is given with the node's database, and continues from there.
pub async fn replay(
    storage: &mut impl Storage,
    snapshots: &impl SnapshotStore,
    group: GroupId,
    recovered: &RecoveredGroup,
    machine: &mut impl StateMachine,
) -> Result<Replayed, ReplayError> {
    let newest = start(snapshots, group, recovered.trimmed, machine)?;
    let (mut upto, mut origins) = (newest.upto, newest.origins);
    let last = recovered.index.keys().next_back().copied().unwrap_or_default().max(upto);
    let mut gap = None;
    while upto < last {
        let next = upto.next();
        let mut read = storage.read(group, next..last.next(), MAX_READ_BYTES).await;
        if matches!(read, Err(StorageError::Corrupt(_))) {
            // The damaged entry may be far behind the next one.
            read = storage.read(group, next..next.next(), MAX_READ_BYTES).await;
        }
        let entries = match read {
            Ok(entries) => entries,
            Err(error) => {
                gap = Some(error.to_string());
                break;
            }
        };
        let before = upto;
        for (slot, Accepted { entry, .. }) in entries {
            if slot != upto.next() {
                break;
            }
            let mut commands = Vec::new();
            // A malformed batch is skipped by every replica.
            if entry.kind == EntryKind::Commands
                && let Ok(batch) = batch::decode(&entry.payload)
            {
                let first_time = batch.commands.into_iter().filter(|command| origins.admit(command.id));
                commands.extend(first_time.map(|command| ApplyCommand {
                    slot,
                    ballot: batch.ballot,
                    id: command.id,
                    payload: command.payload,
                }));
            }
            if slot > machine.applied() {
                machine.apply(Chosen { upto: slot, commands: &commands }, &mut Vec::new())?;
            }
            upto = slot;
        }
        if upto == before {
            gap = Some(alloc::format!("the entry at slot {} is missing", upto.next()));
            break;
        }
    }
    Ok(Replayed { upto: upto.max(machine.reaches()), chosen: recovered.hard_state.chosen, last, gap })
}

/// Brings the machine to the checkpoint or snapshot behind which the log continues, and returns its header.
fn start(
    snapshots: &impl SnapshotStore,
    group: GroupId,
    trimmed: Slot,
    machine: &mut impl StateMachine,
) -> Result<SnapshotHeader, ReplayError> {
    let provenance = machine.persistent().and_then(Persistent::provenance);
    if let Some(own) = provenance.filter(|provenance| provenance.group == group)
        && let Some(checkpoints) = snapshots.checkpoints()
        && let Some(header) = recovery::reopen::<ReplayError>(checkpoints, own, trimmed, machine)?
    {
        return Ok(header);
    }
    let newest = snapshots.newest(group)?.newest.unwrap_or_default();
    if newest.upto < trimmed {
        return Err(ReplayError::NoBeginning { trimmed });
    }
    if newest.upto > machine.applied() {
        machine.restore(newest.upto, &mut *snapshots.open(group, newest.upto)?)?;
    }
    Ok(newest)
}
