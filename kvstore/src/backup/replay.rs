//! The state machines on which an archive is replayed.

use std::{
    io::{self, BufReader, BufWriter},
    thread,
};

use anyhow::Context as _;
use kvstore_engine::{
    ClusterVersion, Keyspace, Machine, ReplyBudget, Shards, Store, ValueCache, events::Feed, session_limits,
};
use paxos::{GroupId, Slot, StateMachine, sessions::Sessions};
use paxos_server::backup::Archive;

use super::{
    format::{Header, Reader},
    states::{Selection, describe, hidden_database, read_states_through, write},
};
use crate::platform::Startup;

/// Opens the machines on which an archive is replayed. `cache` is backed by a temporary store; without it, all values
/// stay in memory.
pub(crate) fn replay_machines(
    cache: Option<ValueCache>,
) -> impl Fn(GroupId) -> io::Result<Sessions<Machine>> {
    // Nothing reads it. It is shared, so that its bound holds for all groups together.
    let feed = Feed::default();
    move |GroupId(group)| {
        // The groups of the new cluster use the lower numbers in the same store.
        let share = group.saturating_add(Shards::MAX_GROUPS.into());
        let machine = match &cache {
            Some(cache) => cache.erase(share).and_then(|()| Machine::open(cache, share, feed.clone()))?,
            None => Machine::with_feed(feed.clone()),
        };
        Ok(Sessions::with_limits(machine.with_reply_budget(ReplyBudget::OFFLINE), session_limits()))
    }
}

/// Replays an archive, and returns the states that a backup taken at that point would restore to `shards`. Blocks.
pub(crate) fn replay_states(
    restore: &Archive,
    cache: Option<&ValueCache>,
    shards: Shards,
    selection: Selection,
    startup: &Startup,
) -> anyhow::Result<Vec<Store>> {
    let archived = Shards::new(restore.groups().try_into()?);
    let wanted = selection.only.map(|only| shards.slots(only));
    let is_selected = |GroupId(group)| {
        let slots = archived.slots(group as usize);
        // The first group has the settings and the libraries.
        group == 0
            || wanted.as_ref().is_none_or(|wanted| slots.start < wanted.end && wanted.start < slots.end)
    };
    let mut groups = vec![(Slot::ZERO, Store::for_restore(shards, 0, 0)); restore.groups()];
    for (GroupId(group), machine) in restore.replay(replay_machines(cache.cloned()), is_selected, startup)? {
        let group = groups.get_mut(group as usize).context("the archive's groups are not consecutive")?;
        *group = (machine.applied(), machine.machine().store().clone());
    }
    if groups.len() != shards.groups()
        || selection.omits_ttls
        || selection.max_clock.is_some()
        || groups.iter().any(|(_, old)| old.version() < ClusterVersion::V5)
    {
        return through_backup(groups, cache, shards, selection, startup);
    }
    let is_hidden =
        |(database, keys): &(u8, &Keyspace)| selection.only.is_some() && *database > 0 && !keys.is_empty();
    if let Some((database, _)) = groups.iter().flat_map(|(_, old)| old.databases()).find(is_hidden) {
        return Err(hidden_database(database).into());
    }
    // The keys keep their groups and their encoding, so they need not be copied.
    let mut keys = vec![Store::default(); groups.len()];
    groups.iter_mut().zip(&mut keys).for_each(|((_, old), keys)| old.swap_keys(keys));
    let mut states = through_backup(groups, None, shards, selection, startup)?;
    states.iter_mut().zip(&mut keys).for_each(|(new, keys)| new.swap_keys(keys));
    Ok(states)
}

/// A backup omits what belongs to the old cluster, such as addresses and a running import. Its writer frees each
/// key as it goes, so the data is in memory only once.
fn through_backup(
    groups: Vec<(Slot, Store)>,
    cache: Option<&ValueCache>,
    shards: Shards,
    selection: Selection,
    startup: &Startup,
) -> anyhow::Result<Vec<Store>> {
    let mut header = Header::default();
    describe(&mut header, &groups);
    let verifiers = vec![|_: &kvstore_engine::Record| Ok(()); groups.len()];
    let (from, to) = io::pipe()?;
    let from = startup.track("copying the keys to the new groups", header.bytes(), from);
    thread::scope(|scope| {
        let writer = thread::Builder::new()
            .spawn_scoped(scope, || write(BufWriter::new(to), &header, groups, verifiers))?;
        let read = Reader::open(BufReader::new(from))
            .map(|backup| read_states_through(cache, backup, shards, selection));
        match writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            // A broken pipe only means that the reader has failed.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(read???),
        }
    })
}
