//! Takes a state machine's checkpoint, and reopens the machine from it.

use alloc::boxed::Box;
use std::io::{self, Read, Write};

use super::{CheckpointStore, SnapshotError, SnapshotHeader};
use crate::{
    state_machine::{FileCheck, MachineError, Provenance, SnapshotSource, StateMachine},
    types::Slot,
};

/// Starts a checkpoint. Its data is prefixed with the provenance, because a checkpoint may outlive the log
/// that it was taken for.
pub(crate) fn start(
    machine: &mut dyn StateMachine,
    own: Provenance,
) -> Result<Box<dyn SnapshotSource>, MachineError> {
    let database =
        machine.persistent().ok_or_else(|| MachineError::new("the state machine is no longer persistent"))?;
    Ok(Box::new(Stamped { own, source: database.checkpoint()?, check: database.file_check() }))
}

struct Stamped {
    own: Provenance,
    source: Box<dyn SnapshotSource>,
    check: Option<Box<dyn FileCheck>>,
}

impl SnapshotSource for Stamped {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.own.to_bytes())?;
        self.source.write_to(to)?;
        // The log must not be trimmed for a state that was synced to a deleted file.
        self.check.map_or(Ok(()), |files| files.check())
    }
}

/// Reopens the machine from the checkpoint. Returns its header if the replica can start from it: it belongs
/// to this log, the log continues from it, and the database has reached it.
pub(crate) fn reopen<E: From<SnapshotError> + From<MachineError>>(
    checkpoints: &dyn CheckpointStore,
    own: Provenance,
    trimmed: Slot,
    machine: &mut dyn StateMachine,
) -> Result<Option<SnapshotHeader>, E> {
    let reopened = try_reopen::<E>(checkpoints, own, trimmed, machine)?;
    Ok(reopened.and_then(|(header, is_usable)| is_usable.then_some(header)))
}

/// Like [`reopen`], but returns the header of any checkpoint of this log, and whether the replica can start
/// from it.
pub(crate) fn try_reopen<E: From<SnapshotError> + From<MachineError>>(
    checkpoints: &dyn CheckpointStore,
    own: Provenance,
    trimmed: Slot,
    machine: &mut dyn StateMachine,
) -> Result<Option<(SnapshotHeader, bool)>, E> {
    let (Some(database), Some((header, mut from))) =
        (machine.persistent(), checkpoints.open_checkpoint(own.group)?)
    else {
        return Ok(None);
    };
    let mut provenance = [0; Provenance::BYTES];
    from.read_exact(&mut provenance).map_err(|error| SnapshotError::io("reading a checkpoint", error))?;
    let group = own.group;
    let upto = header.upto;
    if provenance != own.to_bytes() {
        return Ok(None);
    }
    if upto < trimmed {
        return Ok(Some((header, false)));
    }
    database.reopen(upto, &mut from).map_err(|error| {
        error.context(format_args!("group {group} could not be reopened from its checkpoint at slot {upto}"))
    })?;
    Ok(Some((header, machine.applied() >= upto)))
}
