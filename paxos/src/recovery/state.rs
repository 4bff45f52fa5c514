//! Matches a state machine with its log when a group starts: decides whether the machine's own state can be
//! trusted, and reopens it from a checkpoint or restores it from a snapshot. Everything here may block.

use alloc::{format, string::String};
use std::io::Read;

use crate::{
    snapshot::{Found, SnapshotError, SnapshotStore, checkpoint::try_reopen},
    state_machine::{MachineError, Provenance, StateMachine},
    storage::RecoveredGroup,
    types::{ChosenMembership, Slot},
};

/// Ends every message that rejects a database.
pub(crate) const BOOTSTRAP_ADVICE: &str = "To start a new group from this state, call \
    Node::bootstrap_group on one node with an empty data directory, and let the others join with empty \
    state. To take the group's state instead, move the database away and start the node again";

/// A summary of a group's stored log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogState {
    /// The store has no record of the group.
    pub(crate) is_empty: bool,
    pub(crate) trimmed: Slot,
}

impl LogState {
    pub(crate) fn of(recovered: &RecoveredGroup) -> Self {
        Self { is_empty: *recovered == RecoveredGroup::default(), trimmed: recovered.trimmed }
    }
}

/// Where a replica starts.
#[derive(Debug, Default)]
pub(crate) struct Opened {
    /// The checkpoint or snapshot that the machine has reached, and the damaged ones that were skipped.
    pub(crate) found: Found,
    pub(crate) is_checkpoint: bool,
    /// Set if the machine's state, which reaches this slot, came from another log of the group. The machine
    /// must not be queried or given commands until a peer's snapshot has replaced that state.
    pub(crate) distrusted: Option<Slot>,
    /// The database's slot if it records that it was written from this log, and otherwise zero.
    pub(crate) applied_earlier: Slot,
    /// The membership in this log's checkpoint. It is valid even if the database is behind the checkpoint.
    pub(crate) checkpointed: Option<ChosenMembership>,
}

impl Opened {
    /// The membership that was chosen at `at`, if the checkpoint has it and the log no longer does.
    pub(crate) fn trimmed_membership(&self, at: Slot, trimmed: Slot) -> Option<ChosenMembership> {
        self.checkpointed.clone().filter(|chosen| chosen.at == at && Slot::ZERO < at && at <= trimmed)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// The database does not belong to the group. It has not been changed.
    #[error("{0}")]
    Foreign(String),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Machine(#[from] MachineError),
}

/// Prepares a machine for the log identified by `own`.
pub(crate) fn open(
    store: Option<&dyn SnapshotStore>,
    own: Provenance,
    log: LogState,
    machine: &mut dyn StateMachine,
) -> Result<Opened, OpenError> {
    if own.identity.storage.is_witness()
        && let Some(checkpoints) = store.and_then(SnapshotStore::checkpoints)
        && checkpoints.open_checkpoint(own.group)?.is_some()
    {
        return Err(OpenError::Foreign(format!(
            "group {} has state on this node; start a witness with empty stores",
            own.group
        )));
    }
    let reaches = machine.reaches();
    let Some(database) = machine.persistent() else {
        return open_snapshot(store, own, Found::default(), machine);
    };
    let stored = database.provenance();
    if let Some(other) = stored.filter(|stored| !stored.is_same_group(own)) {
        return Err(foreign(own, &describe(other)));
    }
    // A database that has a log but no provenance was written before its machine became `Persistent`.
    let is_trusted = reaches == Slot::ZERO || (!log.is_empty && stored.is_none_or(|stored| stored == own));
    if !is_trusted {
        return open_distrusted(store, own, log, machine);
    }
    database.set_provenance(own)?;
    let mut checkpoint = None;
    let mut checkpointed = None;
    let mut found = Found::default();
    if let Some(checkpoints) = store.and_then(SnapshotStore::checkpoints) {
        match try_reopen(checkpoints, own, log.trimmed, machine) {
            Ok(Some((header, is_usable))) => {
                checkpointed = Some(header.membership.clone());
                checkpoint = is_usable.then_some(header);
            }
            Ok(None) => {}
            Err(OpenError::Snapshot(SnapshotError::Damaged { upto, detail, .. })) => {
                found.damaged.push((upto, detail));
            }
            Err(error) => return Err(error),
        }
        if let Some(header) = &checkpoint {
            // Full snapshots exist only for transfers, which do not survive a restart. Keep any that is newer
            // than the checkpoint: the crash happened while it was being installed, or before the next
            // checkpoint.
            checkpoints.remove_snapshots(own.group, header.upto)?;
        }
    }
    let applied_earlier = if stored == Some(own) { reaches } else { Slot::ZERO };
    let mut opened = Opened { applied_earlier, checkpointed, ..open_snapshot(store, own, found, machine)? };
    if opened.found.newest.is_none() {
        opened.is_checkpoint = checkpoint.is_some();
        opened.found.newest = checkpoint;
    }
    Ok(opened)
}

/// Restores a machine that is behind the newest full snapshot.
fn open_snapshot(
    store: Option<&dyn SnapshotStore>,
    own: Provenance,
    mut found: Found,
    machine: &mut dyn StateMachine,
) -> Result<Opened, OpenError> {
    if let Some(store) = store {
        let Found { newest, damaged } = store.newest(own.group)?;
        if let Some(header) = newest.as_ref().filter(|header| machine.applied() < header.upto) {
            restore_from(store, own, header.upto, machine)?;
        }
        found.newest = newest;
        found.damaged.extend(damaged);
    }
    Ok(Opened { found, ..Opened::default() })
}

/// Handles a database of this group that was not written from this log.
fn open_distrusted(
    store: Option<&dyn SnapshotStore>,
    own: Provenance,
    log: LogState,
    machine: &mut dyn StateMachine,
) -> Result<Opened, OpenError> {
    let reaches = machine.reaches();
    let Some(store) = store else {
        return Err(foreign(own, "was written from another log, and the node has no snapshot store"));
    };
    // If a snapshot is at or above the database's slot, a crash interrupted its installation.
    let found = store.newest(own.group)?;
    if let Some(header) = found.newest.as_ref().filter(|header| header.upto >= reaches) {
        restore_from(store, own, header.upto, machine)?;
        return Ok(Opened { found, ..Opened::default() });
    }
    if let Some(database) = machine.persistent() {
        let stored = database.provenance();
        if log.is_empty && stored.is_none_or(|stored| stored.identity.node != own.identity.node) {
            let what =
                format!("is at slot {reaches}, but it was not written on this node and the log is empty");
            return Err(foreign(own, &what));
        }
        if stored == Some(own) {
            // The group was removed from this disk. Detach the database, or the next start would find a
            // non-empty log with a matching provenance and trust it.
            database.set_provenance(own.detached())?;
        }
    }
    Ok(Opened { found: Found { newest: None, ..found }, distrusted: Some(reaches), ..Opened::default() })
}

fn describe(other: Provenance) -> String {
    if other == Provenance::IMPORTED {
        return "holds data that was not written by this group".into();
    }
    format!("was written by group {} of cluster {}", other.group, other.identity.cluster)
}

/// Rejects a database; `what` continues the sentence "the database ...".
pub(crate) fn foreign(own: Provenance, what: &str) -> OpenError {
    let group = own.group;
    let cluster = own.identity.cluster;
    OpenError::Foreign(format!(
        "the database given to group {group} of cluster {cluster} {what}. {BOOTSTRAP_ADVICE}"
    ))
}

fn restore_from(
    store: &dyn SnapshotStore,
    own: Provenance,
    upto: Slot,
    machine: &mut dyn StateMachine,
) -> Result<(), MachineError> {
    let group = own.group;
    let from = store.open(group, upto).map_err(|error| MachineError::new(format!("{error}")));
    from.and_then(|mut from| restore(machine, own, upto, &mut from)).map_err(|error| {
        error.context(format_args!("group {group} could not be restored from its snapshot at slot {upto}"))
    })
}

/// Replaces the machine's state by a snapshot, and ties the result to this log.
pub(crate) fn restore(
    machine: &mut dyn StateMachine,
    own: Provenance,
    upto: Slot,
    from: &mut dyn Read,
) -> Result<(), MachineError> {
    machine.restore(upto, from)?;
    let applied = machine.applied();
    if applied != upto {
        return Err(MachineError::new(format!(
            "applied() is {applied} after restoring slot {upto}; it must be that slot"
        )));
    }
    machine.persistent().map_or(Ok(()), |database| database.set_provenance(own))
}
