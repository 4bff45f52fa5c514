//! Loads a backup or an archive into the first member of a new cluster. In a sharded one, that member loads only the
//! first group, and placement gives each of the others to one of the initial members.

use std::{slice, time::Duration};

use anyhow::{Context as _, bail};
use kvstore_engine::{
    Machine, Shards, Store, ValueCache,
    eviction::{EvictionPolicy, EvictionSettings, UsageTracker},
};
use paxos::{Slot, sessions::Sessions};
use paxos_server::{Failure, backup::Source, node::Opening};

use super::{config::Config, error::Cause, values::with_scratch_cache};
use crate::{
    backup::{self, Reader, Selection},
    platform::Startup,
    program::Result,
    server::TABLE,
    services::acl::{DEFAULT_USER, User},
    settings::size::Size,
};

/// Loads the backup into the snapshot store, if that is due. Nothing is stored unless all of it is valid. Blocks.
pub(super) fn load(config: &Config, opening: &mut Opening<'_>) -> Result<()> {
    let Opening { groups, is_sharded, snapshots, startup, .. } = *opening;
    let member = opening.member.clone();
    let save = |mut states: Vec<Store>| {
        states.truncate(if is_sharded { 1 } else { usize::MAX });
        startup.begin("saving the restored keys", 0);
        let keys: u64 = states.iter().map(|state| state.totals().keys).sum();
        prevent_eviction(config, &mut states);
        give_password(config, &mut states);
        backup::begin_history(&mut states, config.platform.unix_time());
        backup::save_snapshots(snapshots, &member, states).map_err(Failure::error)?;
        tracing::info!(keys, "restored the backup");
        Ok(())
    };
    let load =
        |source| with_states(config, source, Shards::new(groups), is_sharded.then_some(0), startup, save);
    if opening.restore(load)?.is_some() {
        opening.mark_stored();
    }
    Ok(())
}

/// Loads one group of the backup into an empty `machine`, unless it would need more than `free_bytes` for its keys to
/// be safe from eviction. Blocks.
pub(super) fn load_group(
    config: &Config,
    source: Source,
    shards: Shards,
    group: usize,
    machine: &mut Sessions<Machine>,
    policy: EvictionPolicy,
    free_bytes: u64,
) -> Result<()> {
    with_states(config, source, shards, Some(group), &Startup::default(), |mut states| {
        backup::begin_history(&mut states, config.platform.unix_time());
        let state = states.into_iter().nth(group).context("the cluster has no such group")?;
        let keys = state.totals().keys;
        let needed = used_memory(slice::from_ref(&state), policy);
        if policy.evicts() && needed > free_bytes {
            let needed = Size(needed);
            let free = Size(free_bytes);
            return Err(Failure::error(format!(
                "its restored keys use {needed}, but only {free} are free; raise maxmemory"
            )));
        }
        backup::restore_machine(machine, state).map_err(Failure::error)?;
        tracing::info!(group, keys, "restored a group from the backup");
        Ok(())
    })
}

/// Passes the states of all groups to `keep`, while their values may be in a temporary store. If `only` names a group,
/// the others have no keys.
fn with_states(
    config: &Config,
    source: Source,
    shards: Shards,
    only: Option<usize>,
    startup: &Startup,
    keep: impl FnOnce(Vec<Store>) -> Result<()>,
) -> Result<()> {
    let max_clock = config.restore_reset_time.then(|| config.platform.unix_time().as_millis() as u64);
    let selection = Selection { only, max_clock, omits_ttls: config.restore_without_ttls };
    let read = |cache: Option<&ValueCache>| match source {
        Source::Archive(archive) => backup::replay_states(&archive, cache, shards, selection, startup),
        Source::Backup(from) => {
            let reader = Reader::open(from)?;
            tracing::info!(
                keys = reader.header().keys(),
                taken_at = reader.header().taken_at,
                "reading the backup"
            );
            let states = backup::read_states_through(cache, reader, shards, selection);
            Ok(states.with_context(|| {
                format!("cannot write to the data directory {}", config.data_dir.display())
            })??)
        }
        _ => bail!("it is neither a backup nor an archive"),
    };
    let kept = with_scratch_cache(config, config.value_engine()?, |cache| keep(read(cache)?));
    kept.map_err(|error| Cause::Values(config.data_dir.clone(), error))?
}

/// Gives the restored default user this node's password, if it has one. A new one replaces those of the backup, which may
/// have been revoked since.
fn give_password(config: &Config, states: &mut [Store]) {
    let password = &config.server.access.password.0;
    let Some(first) = states.first_mut().filter(|_| !password.is_empty()) else { return };
    let users = first.users().to_map();
    let Some(stored) = users.get(DEFAULT_USER) else { return };
    let mut user = User::from_stored(&TABLE.catalog, DEFAULT_USER, stored);
    if !user.has_password(password) {
        user.set_plain_password(password);
        first.restore_users([(DEFAULT_USER.into(), user.to_stored())].into());
    }
}

/// Turns eviction off if the restored keys exceed the memory limit.
fn prevent_eviction(config: &Config, states: &mut [Store]) {
    let stored = |name| states.first()?.settings().get(name);
    let limit =
        stored("maxmemory").and_then(|limit| limit.parse().ok()).unwrap_or(config.server.room.max_memory);
    let policy =
        stored("maxmemory-policy").and_then(|name| name.parse().ok()).unwrap_or(config.max_memory_policy);
    if limit == 0 || !policy.evicts() {
        return;
    }
    let used = used_memory(states, policy);
    if let Some(first) = states.first_mut().filter(|_| used > limit) {
        tracing::warn!(
            "the restored keys use {}, but maxmemory is {}, so maxmemory-policy is now noeviction; raise maxmemory \
             or accept the eviction, then run: CONFIG SET maxmemory-policy {policy}",
            Size(used),
            Size(limit)
        );
        first.restore_settings([("maxmemory-policy".into(), EvictionPolicy::NoEviction.to_string())].into());
    }
}

/// The memory that will count toward the limit.
fn used_memory(states: &[Store], policy: EvictionPolicy) -> u64 {
    let tracker = UsageTracker::default();
    tracker.configure(EvictionSettings { policy, ..EvictionSettings::default() }, Duration::ZERO);
    let machines: Vec<_> =
        states.iter().map(|state| Machine::with_store(state.clone(), Slot::ZERO)).collect();
    machines.iter().for_each(|machine| machine.report_to(tracker.clone()));
    tracker.used_memory()
}
