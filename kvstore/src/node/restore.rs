//! Bootstraps a cluster from a backup.
//!
//! All initial members may be started with the same settings. The one with the lowest id loads the backup and
//! starts alone, under a new random cluster id. The others join it and become voters once they have caught
//! up. Their copies of the file therefore cannot cause divergence, and nodes of the old cluster are rejected.

use std::{fs::File, io::BufReader, path::Path, time::Duration};

use kvstore_engine::{
    Machine, Shards, Store, ValueCache,
    eviction::{EvictionPolicy, EvictionSettings, UsageTracker},
};
use paxos::{ClusterId, Member, NodeId, Slot, SnapshotStore};

use super::{
    config::Config,
    discovery::{Introduction, RETRY_DELAY, probe},
    error::{Cause, ConfigError, Error, PeerError},
    manifest::{Manifest, RestoreState},
};
use crate::{
    backup::{self, FileError, Reader},
    platform::Prober,
    settings::size::Size,
};

pub(crate) fn open_backup(file: &Path) -> Result<Reader<BufReader<File>>, Error> {
    let opened = File::open(file).map_err(FileError::Io);
    let reader = opened.and_then(|opened| Reader::open(BufReader::with_capacity(256 << 10, opened)));
    Ok(reader.map_err(|error| Cause::Backup(file.into(), error))?)
}

/// Adapts the manifest of an initial member to a cluster that is restored from `file`.
pub(super) async fn new_manifest(
    config: &Config,
    prober: &Prober,
    file: &Path,
    mut manifest: Manifest,
) -> Result<Manifest, Error> {
    let header = open_backup(file)?.header().clone();
    if let Some((first, address)) = manifest.members.first_key_value().filter(|(id, _)| **id != config.id) {
        let (cluster, introduction) = wait_for_first_member(prober, *first, address).await?;
        if introduction.backup.as_ref() != Some(&header.id) {
            return Err(Cause::OtherBackup(*first, address.clone()).into());
        }
        introduction.check_groups(config.groups)?;
        (manifest.cluster, manifest.groups, manifest.join) =
            (cluster, introduction.groups, vec![address.clone()]);
    } else {
        // A first member that has lost its disk must not restore the old backup again and serve it alone.
        for (node, address) in manifest.members.iter().skip(1) {
            let answer = probe(prober, address).await;
            if answer.is_ok_and(|(_, introduction)| introduction.backup.as_ref() == Some(&header.id)) {
                return Err(ConfigError::AlreadyRestored(*node, address.clone()).into());
            }
        }
        let groups = header.groups.len().clamp(1, Shards::MAX_GROUPS.into()) as u16;
        (manifest.cluster, manifest.groups) =
            (ClusterId(fastrand::u64(1..)), config.groups.unwrap_or(groups));
    }
    Ok(Manifest { backup: Some(RestoreState { id: header.id, done: false }), ..manifest })
}

async fn wait_for_first_member(
    prober: &Prober,
    node: u64,
    address: &str,
) -> Result<(ClusterId, Introduction), Error> {
    let mut logged = None;
    loop {
        match probe(prober, address).await {
            Ok((owner, introduction)) => return Ok((owner.cluster, introduction)),
            Err(PeerError::Io(error)) if logged.replace(error.kind()) != Some(error.kind()) => {
                tracing::info!(why = %error, "waiting for node {node}, which restores the backup");
            }
            Err(PeerError::Io(_)) => {}
            Err(error) => return Err(Cause::Peer(node, address.into(), error).into()),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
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
        .map_err(|error| Cause::DirectoryIo("write to", config.data_dir.clone(), error))?
        .map_err(|error| Cause::Backup(file.clone(), error))?;
    prevent_eviction(config, &mut states);
    let voter = Member::voter(NodeId(manifest.node), manifest.peer.clone());
    backup::save_initial_snapshots(store, &voter, states).map_err(Cause::Snapshots)?;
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
