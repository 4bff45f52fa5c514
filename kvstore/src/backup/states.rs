//! Converts between the groups' states and a backup.
//!
//! A restored group starts from a snapshot at slot 1, stored only on the node that bootstraps the cluster.
//! All other nodes fetch that snapshot, so they cannot diverge even if they were given different files.

use std::{
    io::{self, Read, Write},
    thread,
    time::Duration,
};

use bytes::BytesMut;
use kvstore_engine::{
    BackupRecord, Functions, Kind, Machine, Shards, Store, ValueCache, changes, extras, parts,
    session_limits, try_restore_record,
};
use paxos::{
    ChosenMembership, GroupId, Member, Membership, Slot, SnapshotError, SnapshotHeader, SnapshotStore,
    StateMachine, sessions::Sessions,
};

use super::{
    export::string_parts,
    format::{FileError, GroupHeader, Header, Reader, Record, Writer},
};
use crate::{
    rdb::part,
    resp::{self, Limits, Parser, is},
    settings::Setting,
};

/// The slot of a restored group's first snapshot.
const FIRST_SLOT: Slot = Slot(1);

/// A string longer than this is written in parts. Such strings exist only from cluster version 4 on, so older
/// releases can still read backups taken at earlier cluster versions.
const MAX_WHOLE_STRING_BYTES: usize = 16 << 20;

/// A restored cluster skips this many revisions, or more if that brings it to `REVISIONS_PER_MILLISECOND` since
/// `REVISION_EPOCH`. They stay below 10^14 until 2057, so Lua prints them exactly.
const MIN_REVISION_GAP: u64 = 1 << 32;
const REVISIONS_PER_MILLISECOND: u64 = 100;
/// The start of 2026.
const REVISION_EPOCH: Duration = Duration::from_hours(490_896);

/// What is read from a backup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Selection {
    /// The only group whose keys are needed, in a sharded cluster.
    pub(crate) only: Option<usize>,
    pub(crate) omits_ttls: bool,
    /// A later clock is set back to this time, together with all expiry times.
    pub(crate) max_clock: Option<u64>,
}

/// Reads and verifies a whole backup, and distributes its keys over the groups of `shards`. Values that do not
/// fit `cache` go to its store. The outer error is that store's.
pub(crate) fn read_states_through(
    cache: Option<&ValueCache>,
    backup: Reader<impl Read>,
    shards: Shards,
    selection: Selection,
) -> io::Result<Result<Vec<Store>, FileError>> {
    let groups = &backup.header().groups;
    let clock = groups.iter().map(|group| group.clock).max().unwrap_or_default();
    let setback = selection.max_clock.map_or(0, |max| clock.saturating_sub(max));
    // Keys keep their revisions and may change groups, so every group starts at the highest revision.
    let revision = groups.iter().map(|group| group.revision).max().unwrap_or_default();
    let mut states: Vec<Store> =
        (0..shards.groups()).map(|_| Store::for_restore(shards, clock - setback, revision)).collect();
    if let Some(first) = states.first_mut() {
        first.restore_users(backup.header().users.clone());
        first.restore_settings(backup.header().settings.clone());
    }
    if let Some(cache) = cache {
        states.iter_mut().zip(0..).try_for_each(|(state, group)| state.spill_to(cache, group))?;
    }
    read_records(backup, shards, selection, setback, states)
}

fn read_records(
    mut backup: Reader<impl Read>,
    shards: Shards,
    Selection { only, omits_ttls, .. }: Selection,
    setback: u64,
    mut states: Vec<Store>,
) -> io::Result<Result<Vec<Store>, FileError>> {
    let adjust = |time: u64| (!omits_ttls).then(|| time.saturating_sub(setback));
    // While a step is pending, streams use the date. A group's clock is one millisecond behind its time.
    let dates = backup.header().groups.iter().filter_map(|it| it.clock.checked_add(it.lag?)?.checked_add(1));
    let stream_time = dates.max().unwrap_or(0).saturating_sub(setback);
    loop {
        let record = match backup.record() {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(add_functions(&backup, states)),
            Err(error) => return Ok(Err(error)),
        };
        if only.is_some() && record.database > 0 {
            return Ok(Err(hidden_database(record.database).into()));
        }
        let group = shards.group_of(record.key);
        if only.is_some_and(|only| only != group) {
            continue;
        }
        let state = &mut states[group];
        let Record { kind, database, revision, deadline, key, value, is_more } = record;
        let fields = ((omits_ttls || setback > 0) && kind == Kind::Hash)
            .then(|| with_field_ttls(value, adjust))
            .flatten();
        let value = fields.as_deref().unwrap_or(value);
        let deadline = deadline.and_then(adjust);
        let record = BackupRecord {
            kind,
            is_continuation: is_more,
            database,
            revision,
            expires_at: deadline,
            stream_time,
            key,
            value,
        };
        if let Err(unsupported) = try_restore_record(state, &record)? {
            return Ok(Err(FileError::Newer(unsupported)));
        }
    }
}

pub(super) fn hidden_database(database: u8) -> io::Error {
    io::Error::other(format!(
        "it has keys in database {database}, and a sharded cluster has only database 0; restore it without --sharded, \
         move or delete those keys, and then shard the cluster"
    ))
}

/// The commands that build a hash, with other expiry times or without them. `None` if they are malformed.
fn with_field_ttls(commands: &[u8], adjust: impl Fn(u64) -> Option<u64>) -> Option<BytesMut> {
    let mut buffer = commands.to_vec();
    let mut parser = Parser::new(Limits::NONE);
    let mut kept = BytesMut::new();
    parser.parse(&mut buffer).ok()?;
    for args in (0..parser.len()).map(|index| parser.command(index, &buffer)) {
        let words: Vec<_> = args.from(0).collect();
        match &words[..] {
            [name, key, time, fields @ ..] if is(name, "HPEXPIREAT") => {
                if let Some(time) = adjust(str::from_utf8(time).ok()?.parse().ok()?) {
                    resp::write::command(
                        &mut kept,
                        &[&[name, key, time.to_string().as_bytes()], fields].concat(),
                    );
                }
            }
            words => resp::write::command(&mut kept, words),
        }
    }
    Some(kept)
}

/// Keeps the revisions and the change streams' positions of the old cluster from being used again. `now` is the Unix time.
pub(crate) fn begin_history(states: &mut [Store], now: Duration) {
    let by_clock = now.saturating_sub(REVISION_EPOCH).as_millis() as u64 * REVISIONS_PER_MILLISECOND;
    for state in &mut *states {
        state.skip_to_revision(by_clock.max(state.revision().saturating_add(MIN_REVISION_GAP)));
    }
    changes::restart(states, now.as_millis() as u64);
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

/// Replaces the snapshots in `store` with one per state, in which `voter` is the only member. The states'
/// [history must have begun](begin_history).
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
    let frozen = frozen.map_err(io::Error::other)?;
    let (mut from, mut to) = io::pipe()?;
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
        let revision = state.revision();
        let clock = state.clock();
        let lag = Some(state.clock_offset()).filter(|offset| *offset < 0).map(i64::unsigned_abs);
        GroupHeader { group: group as u32, slot: applied.0, revision, clock, lag, keys, bytes }
    };
    header.groups = groups.iter().enumerate().map(of).collect();
    // Users are stored in the first group.
    header.users = groups.first().map_or_default(|(_, first)| first.users().to_map());
}

/// Writes a complete backup of `groups`, in order. Each has one of the `verifiers`, which checks its values.
pub(crate) fn write(
    to: impl Write,
    header: &Header,
    groups: Vec<(Slot, Store)>,
    verifiers: Vec<impl Fn(&kvstore_engine::Record) -> io::Result<()>>,
) -> io::Result<()> {
    let mut file = begin(to, header, groups.first().map_or(&Store::default(), |(_, first)| first))?;
    for ((_, state), verify) in groups.into_iter().zip(verifiers) {
        write_state(&mut file, state, verify)?;
    }
    file.end()
}

/// Writes what precedes the keys. The other groups have only copies of the `first` group's libraries.
pub(super) fn begin<W: Write>(to: W, header: &Header, first: &Store) -> io::Result<Writer<W>> {
    let mut settings = first.settings().to_map();
    settings.retain(|name, _| !Setting::is_reset_marker(name));
    let mut file = Writer::new(to, &Header { settings, ..header.clone() })?;
    first.functions().sources().try_for_each(|source| file.library(source))?;
    Ok(file)
}

pub(super) fn write_state(
    file: &mut Writer<impl Write>,
    state: Store,
    verify: impl Fn(&kvstore_engine::Record) -> io::Result<()>,
) -> io::Result<()> {
    let mut commands = BytesMut::new();
    // A restored cluster starts at the date, which takes a step that is pending here.
    let postponement = state.postponement();
    state.try_drain_records(|database, stored| {
        verify(stored)?;
        let later = postponement(stored);
        let record = Record {
            kind: stored.kind(),
            is_more: false,
            database,
            revision: stored.revision(),
            deadline: stored.expires_at().map(|time| time.saturating_add(later)),
            key: stored.key(),
            value: &[],
        };
        let len = stored.string_len();
        if record.kind != Kind::String {
            let parts = Box::new(parts(stored).map(move |part| part.expiring_earlier(-later.cast_signed())));
            for (number, batch) in extras(stored).commands(record.key, parts).enumerate() {
                commands.clear();
                part::encode_commands(batch, &mut commands);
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
