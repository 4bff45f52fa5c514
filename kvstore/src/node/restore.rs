//! Loads a backup or an archive into the first member of a new cluster. In a sharded one, that member loads only the
//! first group, and placement gives each of the others to one of the initial members.

use std::{io::Read, slice, time::Duration};

use kvstore_engine::{
    Machine, Shards, Store, ValueCache, changes,
    eviction::{EvictionPolicy, EvictionSettings, UsageTracker},
};
use paxos::{Member, NodeId, Slot, SnapshotStore, placement::HostError, sessions::Sessions};
use paxos_server::common::{
    Program,
    node::{BackupIdentity, ConfigError, Manifest, StartError},
    restore::{Progress, Source},
};

use super::{config::Config, error::Error};
use crate::{
    backup::{self, Reader},
    platform::Startup,
    program::KVSTORE,
    settings::size::Size,
};

pub(super) fn identify(_: Program, from: &mut dyn Read) -> anyhow::Result<BackupIdentity> {
    let header = Reader::open(from)?.header().clone();
    Ok(BackupIdentity {
        id: header.id,
        groups: header.groups.len().clamp(1, Shards::MAX_GROUPS.into()) as u16,
    })
}

/// Loads the backup into the first member's snapshot store, through `cache` if values are kept on disk.
/// Nothing is stored unless all of it is valid. Blocks.
pub(super) fn load(
    config: &Config,
    manifest: &Manifest,
    store: &dyn SnapshotStore,
    cache: Option<&ValueCache>,
    startup: &Startup,
) -> Result<(), Error> {
    let mut states = read(config, manifest, manifest.is_sharded().then_some(0), cache, startup)?;
    states.truncate(if manifest.is_sharded() { 1 } else { usize::MAX });
    startup.begin("saving the restored keys", 0);
    let keys: u64 = states.iter().map(|state| state.totals().keys).sum();
    prevent_eviction(config, &mut states);
    let voter = Member::voter(NodeId(manifest.node), manifest.peer.clone());
    backup::save_initial_snapshots(store, &voter, states).map_err(StartError::Snapshots)?;
    tracing::info!(keys, "restored the backup");
    Ok(())
}

/// Loads one group of the backup into an empty `machine`, unless it would need more than `free_bytes` for its keys to
/// be safe from eviction. Blocks.
pub(super) fn load_group(
    config: &Config,
    manifest: &Manifest,
    (group, machine): (usize, &mut Sessions<Machine>),
    (policy, free_bytes): (EvictionPolicy, u64),
    cache: Option<&ValueCache>,
) -> Result<(), HostError> {
    let mut states = read(config, manifest, Some(group), cache, &Startup::default())?;
    changes::restart(&mut states, config.platform.unix_time().as_millis() as u64);
    let state = states.into_iter().nth(group).ok_or("the cluster has no such group")?;
    let (keys, needed) = (state.totals().keys, used_memory(slice::from_ref(&state), policy));
    if policy.evicts() && needed > free_bytes {
        let (needed, free) = (Size(needed), Size(free_bytes));
        return Err(
            format!("its restored keys use {needed}, but only {free} are free; raise maxmemory").into()
        );
    }
    backup::restore_machine(machine, state)?;
    tracing::info!(group, keys, "restored a group from the backup");
    Ok(())
}

/// The states of all groups. If `only` names one, the others have no keys.
fn read(
    config: &Config,
    manifest: &Manifest,
    only: Option<usize>,
    cache: Option<&ValueCache>,
    startup: &Startup,
) -> Result<Vec<Store>, Error> {
    let file =
        config.restore.as_ref().ok_or_else(|| ConfigError::RestoreInterrupted(config.data_dir.clone()))?;
    let unusable = |error: anyhow::Error| StartError::restoring(file, &error);
    let shards = Shards::new(manifest.groups);
    Ok(match Source::open(KVSTORE, &config.node(), file).map_err(unusable)? {
        Source::Archive(archive) => {
            tracing::info!(to = %config.restore_to, "restoring {}", file.display());
            backup::replay_states(&archive, cache, shards, only, startup).map_err(unusable)?
        }
        Source::Backup(from, bytes) => {
            let from = Progress::begin(startup, "restoring the backup", bytes).reading(from);
            let reader = Reader::open(from).map_err(|error| unusable(error.into()))?;
            let header = reader.header();
            tracing::info!(keys = header.keys(), taken_at = header.taken_at, "restoring {}", file.display());
            backup::read_states_through(cache, reader, shards, only)
                .map_err(|error| StartError::DirectoryIo("write to", config.data_dir.clone(), error))?
                .map_err(|error| unusable(error.into()))?
        }
    })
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
