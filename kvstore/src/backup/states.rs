//! Converts between the groups' states and a backup.
//!
//! A restored group starts from a snapshot at slot 1, stored only on the node that bootstraps the cluster.
//! All other nodes fetch that snapshot, so they cannot diverge even if they were given different files.

use std::{
    io::{self, Read, Write},
    thread,
    time::UNIX_EPOCH,
};

use bytes::BytesMut;
use kvstore_engine::{
    BackupRecord, Functions, Kind, Machine, Shards, Store, ValueCache, changes, parts, session_limits,
    try_restore_record,
};
use paxos::{
    ChosenMembership, GroupId, Member, Membership, Slot, SnapshotError, SnapshotHeader, SnapshotStore,
    StateMachine, sessions::Sessions,
};

use super::{
    export::string_parts,
    format::{FileError, GroupHeader, Header, Reader, Record, Writer},
};
use crate::{rdb::part, settings::Setting};

/// The slot of a restored group's first snapshot.
const FIRST_SLOT: Slot = Slot(1);

/// A string longer than this is written in parts. Such strings exist only from cluster version 4 on, so older
/// releases can still read backups taken at earlier cluster versions.
const MAX_WHOLE_STRING_BYTES: usize = 16 << 20;

/// Reads and verifies a whole backup, and distributes its keys over the groups of `shards`.
pub fn read_states(backup: Reader<impl Read>, shards: Shards) -> Result<Vec<Store>, FileError> {
    read_states_through(None, backup, shards, None)?
}

/// Like [`read_states`], but values that do not fit `cache` go to its store. The outer error is that store's.
/// If `only` names a group, the keys of the others are skipped.
pub(crate) fn read_states_through(
    cache: Option<&ValueCache>,
    backup: Reader<impl Read>,
    shards: Shards,
    only: Option<usize>,
) -> io::Result<Result<Vec<Store>, FileError>> {
    let groups = &backup.header().groups;
    let clock = groups.iter().map(|group| group.clock).max().unwrap_or_default();
    // Keys keep their revisions and may change groups, so every group starts at the highest revision.
    let revision = groups.iter().map(|group| group.revision).max().unwrap_or_default();
    let mut states: Vec<Store> =
        (0..shards.groups()).map(|_| Store::for_restore(shards, clock, revision)).collect();
    if let Some(first) = states.first_mut() {
        first.restore_users(backup.header().users.clone());
        first.restore_settings(backup.settings().clone());
    }
    if let Some(cache) = cache {
        states.iter_mut().zip(0..).try_for_each(|(state, group)| state.spill_to(cache, group))?;
    }
    read_records(backup, shards, only, states)
}

fn read_records(
    mut backup: Reader<impl Read>,
    shards: Shards,
    only: Option<usize>,
    mut states: Vec<Store>,
) -> io::Result<Result<Vec<Store>, FileError>> {
    loop {
        let record = match backup.record() {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(add_functions(&backup, states)),
            Err(error) => return Ok(Err(error)),
        };
        let group = shards.group_of(record.key);
        if only.is_some_and(|only| only != group) {
            continue;
        }
        let state = &mut states[group];
        let Record { kind, database, revision, deadline, key, value, is_more } = record;
        let record = BackupRecord {
            kind,
            is_continuation: is_more,
            database,
            revision,
            expires_at: deadline,
            key,
            value,
        };
        if let Err(unsupported) = try_restore_record(state, &record)? {
            return Ok(Err(FileError::Newer(unsupported)));
        }
    }
}

fn add_functions(backup: &Reader<impl Read>, mut states: Vec<Store>) -> Result<Vec<Store>, FileError> {
    if !backup.libraries().is_empty() {
        let functions =
            Functions::from_sources(1, backup.libraries().iter().map(Vec::as_slice)).map_err(|error| {
                FileError::Newer(format!("a function library that cannot be loaded ({error})"))
            })?;
        states.iter_mut().for_each(|state| state.restore_functions(functions.clone()));
    }
    Ok(states)
}

/// Replaces the snapshots in `store` with one per state, in which `voter` is the only member.
pub fn save_initial_snapshots(
    store: &dyn SnapshotStore,
    voter: &Member,
    mut states: Vec<Store>,
) -> Result<(), SnapshotError> {
    changes::restart(&mut states, UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    save_snapshots(store, voter, states)
}

/// Like [`save_initial_snapshots`], for states whose change streams have been restarted.
pub(crate) fn save_snapshots(
    store: &dyn SnapshotStore,
    voter: &Member,
    states: Vec<Store>,
) -> Result<(), SnapshotError> {
    for (group, state) in (0..).map(GroupId).zip(states) {
        store.remove_group(group)?;
        let header = SnapshotHeader {
            group,
            upto: FIRST_SLOT,
            membership: ChosenMembership::first(Membership::new([voter.clone()])),
            ..SnapshotHeader::default()
        };
        let machine = Sessions::with_limits(Machine::with_store(state, FIRST_SLOT), session_limits());
        let source = machine.snapshot().map_err(|error| SnapshotError::Source(error.to_string()))?;
        drop(machine);
        store.save(&header, source)?;
    }
    Ok(())
}

/// Moves `state` into an empty machine, which may keep its values on disk.
pub(crate) fn restore_machine(machine: &mut Sessions<Machine>, state: Store) -> io::Result<()> {
    let frozen = Sessions::with_limits(Machine::with_store(state, FIRST_SLOT), session_limits()).snapshot();
    let (frozen, (mut from, mut to)) = (frozen.map_err(io::Error::other)?, io::pipe()?);
    thread::scope(|scope| {
        let writer = thread::Builder::new().spawn_scoped(scope, move || frozen.write_to(&mut to))?;
        let restored = machine.restore(FIRST_SLOT, &mut from).map_err(io::Error::other);
        drop(from);
        match writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            // A broken pipe only means that the reader has failed.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => restored,
        }
    })
}

/// Fills in the groups and users of `header`.
pub(crate) fn describe(header: &mut Header, groups: &[(Slot, Store)]) {
    let of = |(group, (applied, state)): (usize, &(Slot, Store))| {
        let (keys, bytes) = state.live_keys_and_bytes();
        let (revision, clock) = (state.revision(), state.clock());
        GroupHeader { group: group as u32, slot: applied.0, revision, clock, keys, bytes }
    };
    header.groups = groups.iter().enumerate().map(of).collect();
    // Users are stored in the first group.
    header.users = groups.first().map(|(_, first)| first.users().to_map()).unwrap_or_default();
}

/// Writes a complete backup of `groups`, in order.
pub(crate) fn write(to: impl Write, header: &Header, groups: Vec<(Slot, Store)>) -> io::Result<()> {
    let mut file = begin(to, header, groups.first().map_or(&Store::default(), |(_, first)| first))?;
    for (_, state) in groups {
        write_state(&mut file, state)?;
    }
    file.end()
}

/// Writes what precedes the keys. The other groups have only copies of the `first` group's libraries.
pub(super) fn begin<W: Write>(to: W, header: &Header, first: &Store) -> io::Result<Writer<W>> {
    let mut settings = first.settings().to_map();
    settings.retain(|name, _| !Setting::is_reset_marker(name));
    let mut file = Writer::with_settings(to, header, settings)?;
    first.functions().sources().try_for_each(|source| file.library(source))?;
    Ok(file)
}

pub(super) fn write_state(file: &mut Writer<impl Write>, state: Store) -> io::Result<()> {
    let mut commands = BytesMut::new();
    state.try_drain_records(|database, stored| {
        let record = Record {
            kind: stored.kind(),
            is_more: false,
            database,
            revision: stored.revision(),
            deadline: stored.expires_at(),
            key: stored.key(),
            value: &[],
        };
        let len = stored.string_len();
        if record.kind != Kind::String {
            for (number, part) in parts(stored).enumerate() {
                commands.clear();
                part::encode([&part], record.key, &mut commands);
                file.record(&Record { is_more: number > 0, value: &commands, ..record })?;
            }
        } else if len <= MAX_WHOLE_STRING_BYTES {
            file.record(&Record { value: &stored.read_string(0..len), ..record })?;
        } else {
            file.record(&record)?;
            for part in string_parts(record.key, len, |range| stored.read_string(range)) {
                file.record(&Record { is_more: true, value: &part, ..record })?;
            }
        }
        Ok(())
    })
}
