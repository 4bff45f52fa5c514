//! Stores the [`Tombstone`] of each group that the node has removed.
//!
//! They must be exactly as durable as the storage id, on any backend, so they are the entries of a reserved group:
//! CBOR, in the slot after the number of the removed group. Earlier releases never open that group.

use std::{collections::BTreeSet, format, vec, vec::Vec};

use tokio::sync::oneshot;

use super::{
    environment::Environment,
    error::NodeError,
    load::Range,
    storage::{Done, Job, TOMBSTONES, Write},
};
use crate::{
    core::Tombstone,
    storage::{Recovered, StorageError},
    support::unwind::lock,
    types::{Ballot, Entry, EntryKind, GroupId, Slot, WriteOp},
};

/// Removes the reserved group from `recovered`, and returns its occupied slots.
pub(super) fn take_from(recovered: &mut Recovered) -> BTreeSet<Slot> {
    let log = recovered.groups.remove(&TOMBSTONES).unwrap_or_default();
    log.index.into_keys().chain(log.damaged).collect()
}

pub(super) fn check_id(group: GroupId) -> Result<(), NodeError> {
    if group == TOMBSTONES {
        return Err(NodeError::Configuration(format!(
            "the group id {group} is reserved; choose another one"
        )));
    }
    Ok(())
}

fn slot_of(group: GroupId) -> Slot {
    Slot(group.0.into()).next()
}

/// The group's tombstone, which is empty if the group was never removed. `None` if it is damaged.
async fn read(environment: &Environment, group: GroupId) -> Result<Option<Tombstone>, NodeError> {
    let slot = slot_of(group);
    if !lock(&environment.tombstones).contains(&slot) {
        return Ok(Some(Tombstone::default()));
    }
    let range = Range { group: TOMBSTONES, first: slot, last: slot, max_bytes: usize::MAX };
    let loaded = environment.storage.read(Job::Load, range).await.ok_or_else(|| environment.stopped())?;
    Ok(loaded
        .entries
        .first()
        .and_then(|(_, stored)| ciborium::from_reader(&mut &stored.entry.payload[..]).ok()))
}

/// Fails if a removal has left a log behind. The log is deleted last, so without one the removal is complete.
pub(super) async fn check_removal(
    environment: &Environment,
    group: GroupId,
    has_log: bool,
) -> Result<(), NodeError> {
    match load(environment, group).await?.is_log_unusable {
        true if has_log => Err(half_removed(group)),
        true => end_removal(environment, group).await,
        false => Ok(()),
    }
}

pub(super) async fn end_removal(environment: &Environment, group: GroupId) -> Result<(), NodeError> {
    update(environment, group, |tombstone| tombstone.is_log_unusable = false).await
}

pub(super) async fn load(environment: &Environment, group: GroupId) -> Result<Tombstone, NodeError> {
    read(environment, group).await?.ok_or_else(|| {
        NodeError::Storage(StorageError::Corrupt(format!(
            "the record of an earlier removal of group {group} is damaged, so this node cannot know in which slots \
             it has voted; move its data directory away and let the node rejoin"
        )))
    })
}

pub(super) fn half_removed(group: GroupId) -> NodeError {
    NodeError::Configuration(format!(
        "an earlier removal of group {group} did not complete, so the store may still hold part of it; call \
         Node::remove_group again before adding the group"
    ))
}

/// Changes the tombstone durably. A damaged one stays damaged. The caller must have reserved the group.
pub(super) async fn update(
    environment: &Environment,
    group: GroupId,
    change: impl FnOnce(&mut Tombstone),
) -> Result<(), NodeError> {
    let Some(mut tombstone) = read(environment, group).await? else { return Ok(()) };
    let before = tombstone.clone();
    change(&mut tombstone);
    if tombstone == before {
        return Ok(());
    }
    write(environment, group, &tombstone).await.map_err(|_| environment.stopped())
}

/// Queues the write. The receiver completes when it is durable.
pub(super) fn write(
    environment: &Environment,
    group: GroupId,
    tombstone: &Tombstone,
) -> oneshot::Receiver<()> {
    let slot = slot_of(group);
    let mut payload = Vec::new();
    ciborium::into_writer(tombstone, &mut payload).expect("plain fields can be encoded into memory");
    let entry = Entry { kind: EntryKind::Commands, payload: payload.into() };
    let ops = vec![WriteOp::Accept { group: TOMBSTONES, slot, ballot: Ballot::ZERO, entry }];
    let (done, written) = oneshot::channel();
    lock(&environment.tombstones).insert(slot);
    environment.storage.send(Job::Write(vec![Write::new(TOMBSTONES, ops, true, Done::Written(done))]));
    written
}
