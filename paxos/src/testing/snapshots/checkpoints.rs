//! The checks for [`CheckpointStore`]. They pass for a store that does not implement it.

use std::{boxed::Box, format, vec::Vec};

use super::{
    failure::{Failure, Outcome},
    fixture::{A, B, Failing, Fixture, State, header, holds, holds_nothing, save, state},
};
use crate::{
    snapshot::{CheckpointStore, SnapshotError, SnapshotStore},
    types::{GroupId, Slot},
};

fn checkpoints(store: &dyn SnapshotStore) -> Outcome<&dyn CheckpointStore> {
    store.checkpoints().ok_or_else(|| Failure("checkpoints() returned Some before, but None now".into()))
}

fn save_checkpoint(store: &dyn SnapshotStore, group: GroupId, upto: u64, bytes: usize) -> Outcome {
    let source = Box::new(State(state(group, upto, bytes)));
    Ok(checkpoints(store)?.save_checkpoint(&header(group, upto), source)?)
}

/// Checks the slot and size of the group's checkpoint, and its contents, before and after a restart.
fn has_checkpoint(fixture: &mut Fixture<'_>, group: GroupId, expected: Option<(u64, usize)>) -> Outcome {
    let expected = expected.map(|(upto, bytes)| (header(group, upto), state(group, upto, bytes)));
    for when in ["before", "after"] {
        let mut found = None;
        if let Some((header, mut reader)) = checkpoints(fixture.store())?.open_checkpoint(group)? {
            let mut bytes = Vec::new();
            reader.read_to_end(&mut bytes)?;
            found = Some((header, bytes));
        }
        let [is, should_be] = [&found, &expected].map(|checkpoint| {
            checkpoint.as_ref().map(|(header, bytes)| format!("slot {}, {} bytes", header.upto, bytes.len()))
        });
        ensure!(
            found == expected,
            "{when} a restart, the checkpoint ({is:?}) is not the one saved ({should_be:?})"
        );
        fixture.reopen()?;
    }
    Ok(())
}

pub(super) fn a_checkpoint_replaces_the_previous_one_whatever_its_slot(fixture: &mut Fixture<'_>) -> Outcome {
    if fixture.store().checkpoints().is_none() {
        return Ok(());
    }
    has_checkpoint(fixture, A, None)?;
    for (upto, bytes) in [(5, 0), (9, 200_000), (9, 10), (3, 1)] {
        save_checkpoint(fixture.store(), A, upto, bytes)?;
        has_checkpoint(fixture, A, Some((upto, bytes)))?;
    }
    Ok(())
}

pub(super) fn a_failed_checkpoint_leaves_the_previous_one(fixture: &mut Fixture<'_>) -> Outcome {
    let Some(store) = fixture.store().checkpoints() else { return Ok(()) };
    save_checkpoint(fixture.store(), A, 5, 100)?;
    let failed = store.save_checkpoint(&header(A, 9), Box::new(Failing));
    ensure!(matches!(failed, Err(SnapshotError::Source(_))), "a failing source returned {failed:?}");
    has_checkpoint(fixture, A, Some((5, 100)))
}

pub(super) fn a_checkpoint_is_never_served_as_a_snapshot(fixture: &mut Fixture<'_>) -> Outcome {
    if fixture.store().checkpoints().is_none() {
        return Ok(());
    }
    save_checkpoint(fixture.store(), A, 5, 100)?;
    fixture.reopen()?;
    holds_nothing(fixture.store(), A)?;
    ensure!(fixture.store().open(A, Slot(5)).is_err(), "open returns a checkpoint");
    ensure!(fixture.store().read_chunk(A, Slot(5), 0, 10).is_err(), "read_chunk returns a checkpoint");
    for upto in 5..=8 {
        save(fixture.store(), A, upto, 1_000)?;
        holds(fixture.store(), A, upto, 1_000)?;
    }
    has_checkpoint(fixture, A, Some((5, 100)))
}

pub(super) fn removing_snapshots_spares_newer_ones_and_the_checkpoint(fixture: &mut Fixture<'_>) -> Outcome {
    let store = fixture.store();
    let Some(checkpoints) = store.checkpoints() else { return Ok(()) };
    checkpoints.remove_snapshots(A, Slot::MAX)?;
    save(store, A, 5, 100)?;
    save(store, A, 6, 100)?;
    save(store, B, 1, 100)?;
    save_checkpoint(store, A, 5, 10)?;
    checkpoints.remove_snapshots(A, Slot(5))?;
    ensure!(store.open(A, Slot(5)).is_err(), "the snapshot at slot 5 was not removed");
    holds(store, A, 6, 100)?;
    checkpoints.remove_snapshots(A, Slot::MAX)?;
    holds_nothing(store, A)?;
    holds(store, B, 1, 100)?;
    has_checkpoint(fixture, A, Some((5, 10)))
}

pub(super) fn removing_a_group_removes_only_its_checkpoint(fixture: &mut Fixture<'_>) -> Outcome {
    if fixture.store().checkpoints().is_none() {
        return Ok(());
    }
    save_checkpoint(fixture.store(), A, 5, 100)?;
    save_checkpoint(fixture.store(), B, 7, 200)?;
    fixture.store().remove_group(A)?;
    has_checkpoint(fixture, A, None)?;
    has_checkpoint(fixture, B, Some((7, 200)))
}
