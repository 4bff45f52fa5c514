//! The commands of stored entries, for those who read the log without a replica.

use alloc::vec::Vec;

use crate::{
    core::batch,
    snapshot::Origins,
    state_machine::{ApplyCommand, packing::Packing},
    types::{Entry, EntryKind, Slot},
};

/// The commands of the entry at `slot`, unpacked, and without those that `origins` has seen in an earlier entry.
pub(crate) fn commands_of(
    slot: Slot,
    entry: &Entry,
    origins: &mut Origins,
    packing: Packing,
) -> Vec<ApplyCommand> {
    // A malformed batch is skipped by every replica.
    let batch = (entry.kind == EntryKind::Commands).then(|| batch::decode(&entry.payload));
    let Some(Ok(batch::Batch { ballot, commands })) = batch else { return Vec::new() };
    let new = commands.into_iter().filter(|command| origins.admit(command.id));
    packing.unpack(new.map(|batch::Command { id, payload }| ApplyCommand { slot, ballot, id, payload }))
}
