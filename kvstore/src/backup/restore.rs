//! The state of a new cluster, made of a backup.
//!
//! Each group begins with a snapshot as of its first slot, in the store of the one node that founds the cluster. All others
//! get it from there: nodes that were given different files cannot be.

use std::io::Read;

use paxos::{
    ChosenMembership, GroupId, Member, Membership, Slot, SnapshotError, SnapshotHeader, SnapshotStore,
    StateMachine, sessions::Sessions,
};

use super::file::{FileError, Reader, Record};
use crate::{
    machine::{Kept, Machine, State, session_limits},
    shards::Shards,
};

/// What the groups have applied when they begin.
const BEGINNING: Slot = Slot(1);

/// The states of the groups among which the keys are dealt out so, made of a backup. All of it has been read and found to be
/// whole then.
pub fn states(mut backup: Reader<impl Read>, shards: Shards) -> Result<Vec<State>, FileError> {
    let groups = &backup.facts().groups;
    let clock = groups.iter().map(|group| group.clock).max().unwrap_or_default();
    // Keys keep their revisions, and those of several groups may come together.
    let revision = groups.iter().map(|group| group.revision).max().unwrap_or_default();
    let mut states: Vec<State> =
        (0..shards.groups()).map(|_| State::beginning(shards, clock, revision)).collect();
    if let Some(first) = states.first_mut() {
        first.put_users_back(backup.facts().users.clone());
    }
    while let Some(record) = backup.record()? {
        let state = &mut states[shards.group_of(record.key)];
        let Record { kind, database, revision, deadline, key, value, .. } = record;
        let kept = Kept { kind, database, revision, deadline, key, value };
        state.put_back(&kept).map_err(FileError::Newer)?;
    }
    Ok(states)
}

/// Founds the groups of a new cluster: keeps the snapshots with which they begin. `founder` is their only voter then.
/// Whatever the store has of these groups is removed before.
pub fn found(store: &dyn SnapshotStore, founder: &Member, states: Vec<State>) -> Result<(), SnapshotError> {
    for (group, state) in (0..).map(GroupId).zip(states) {
        store.remove_group(group)?;
        let header = SnapshotHeader {
            group,
            upto: BEGINNING,
            membership: ChosenMembership::first(Membership::new([founder.clone()])),
            ..SnapshotHeader::default()
        };
        let machine = Sessions::with_limits(Machine::holding(state, BEGINNING), session_limits());
        let source = machine.snapshot().map_err(|error| SnapshotError::Source(error.to_string()))?;
        drop(machine);
        store.save(&header, source)?;
    }
    Ok(())
}
