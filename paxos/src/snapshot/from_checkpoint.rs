//! Turns a checkpoint into a full snapshot.

use super::{SnapshotError, SnapshotStore, checkpoint};
use crate::{
    state_machine::{MachineError, Persistent, StateMachine},
    types::{GroupId, Slot},
};

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum ReopenError {
    Snapshot(#[from] SnapshotError),
    Machine(#[from] MachineError),
}

/// Saves the state of a [`Persistent`] machine as a full snapshot, so that the group can start with an
/// in-memory machine instead. Call it while the group is stopped, with a machine that has just been opened.
///
/// Returns `true` if the database is no longer needed. A database that is ahead of the group's checkpoint is
/// still needed, because the snapshot's header is known only for the checkpoint's slot. In that case, run the
/// group with the database again, and call `Group::save_snapshot` before stopping it.
pub fn save_from_checkpoint(
    store: &dyn SnapshotStore,
    group: GroupId,
    machine: &mut impl StateMachine,
) -> Result<bool, SnapshotError> {
    let reaches = machine.reaches();
    if store.newest(group)?.newest.map_or(Slot::ZERO, |header| header.upto) >= reaches {
        return Ok(true);
    }
    let own = machine.persistent().and_then(Persistent::provenance).filter(|own| own.group == group);
    let (Some(own), Some(checkpoints)) = (own, store.checkpoints()) else { return Ok(false) };
    let header = checkpoint::reopen(checkpoints, own, Slot::ZERO, machine).map_err(|error| match error {
        ReopenError::Snapshot(error) => error,
        ReopenError::Machine(error) => SnapshotError::Source(alloc::format!("{error}")),
    })?;
    let Some(header) = header.filter(|header| header.upto == reaches) else { return Ok(false) };
    store.save(&header, machine.snapshot().map_err(|error| SnapshotError::Source(error.why))?)?;
    // Verify the snapshot, because the caller will delete the database, which is the only other copy.
    match store.newest(group)?.newest {
        Some(saved) if saved == header => Ok(true),
        _ => Err(SnapshotError::Missing { group, upto: reaches }),
    }
}
