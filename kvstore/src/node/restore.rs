//! Loads a backup into the first member of a new cluster.

use std::{fs::File, io::BufReader, path::Path, time::Duration};

use kvstore_engine::{
    Machine, Shards, Store, ValueCache,
    eviction::{EvictionPolicy, EvictionSettings, UsageTracker},
};
use paxos::{Member, NodeId, Slot, SnapshotStore};
use paxos_server::common::{
    Program,
    node::{BackupIdentity, ConfigError, Manifest, StartError},
};

use super::{config::Config, error::Error};
use crate::{
    backup::{self, FileError, Reader},
    settings::size::Size,
};

fn open(file: &Path) -> Result<Reader<BufReader<File>>, String> {
    let opened = File::open(file).map_err(FileError::Io);
    opened
        .and_then(|opened| Reader::open(BufReader::with_capacity(256 << 10, opened)))
        .map_err(|error| error.to_string())
}

pub(crate) fn open_backup(file: &Path) -> Result<Reader<BufReader<File>>, Error> {
    Ok(open(file).map_err(|why| StartError::Backup(file.into(), why))?)
}

pub(super) fn identify(_: Program, file: &Path) -> Result<BackupIdentity, String> {
    let header = open(file)?.header().clone();
    Ok(BackupIdentity {
        id: header.id,
        groups: header.groups.len().clamp(1, Shards::MAX_GROUPS.into()) as u16,
    })
}

/// Loads the backup into the first member's snapshot store, through `cache` if values are kept on disk.
/// Nothing is stored unless the whole file is valid. Blocks.
pub(super) fn load(
    config: &Config,
    manifest: &Manifest,
    store: &dyn SnapshotStore,
    cache: Option<&ValueCache>,
) -> Result<(), Error> {
    let file =
        config.restore.as_ref().ok_or_else(|| ConfigError::RestoreInterrupted(config.data_dir.clone()))?;
    let reader = open_backup(file)?;
    let keys = reader.header().keys();
    tracing::info!(keys, taken_at = reader.header().taken_at, "restoring {}", file.display());
    let mut states = backup::read_states_through(cache, reader, Shards::new(manifest.groups))
        .map_err(|error| StartError::DirectoryIo("write to", config.data_dir.clone(), error))?
        .map_err(|error| StartError::Backup(file.clone(), error.to_string()))?;
    prevent_eviction(config, &mut states);
    let voter = Member::voter(NodeId(manifest.node), manifest.peer.clone());
    backup::save_initial_snapshots(store, &voter, states).map_err(StartError::Snapshots)?;
    tracing::info!(keys, "restored the backup");
    Ok(())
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
