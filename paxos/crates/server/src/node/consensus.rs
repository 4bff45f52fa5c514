//! Opens the log and the snapshots, and starts and stops the consensus node on them.

use std::{path::Path, sync::Arc, time::Duration};

use paxos::{
    Group, MemorySnapshots, Node, SnapshotStore, Storage, StorageError, Transport,
    core::{Config, Lease},
    internal::{distort_monotonic_clock, tasks::join_all},
    storage::Owner,
};

use crate::{
    cluster::{Setup, find_peers},
    config::NodeConfig,
    error::StartError,
    manifest::Manifest,
    platform::Startup,
};

/// The clock drift that lease reads tolerate, in thousandths.
const MAX_DRIFT_PERMILLE: u32 = 10;
/// How long the other nodes and their clients get to learn of a new leader.
const REDIRECT_DELAY: Duration = Duration::from_millis(200);
/// How long handing over leadership and closing the store may take.
/// Includes the final checkpoints.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// A snapshot is taken at the latest when the log has grown by the disk's size divided by this.
const SNAPSHOT_DIVISOR: u64 = 8;
/// The log that is retained after a snapshot is limited to the disk's size divided by this.
const RETENTION_DIVISOR: u64 = 32;
const MIN_SNAPSHOT_BYTES: u64 = 256 << 10;
/// The default of `--archive-log-bytes`, which is limited to the disk's size divided by `ARCHIVE_DIVISOR`.
const ARCHIVE_LOG_BYTES: u64 = 512 << 20;
const ARCHIVE_DIVISOR: u64 = 16;
/// An entry counts as at least this many bytes of that, since the log's index is in memory.
const MIN_ARCHIVE_ENTRY_BYTES: u64 = 1 << 10;

pub(crate) struct Stores {
    log: Box<dyn Storage>,
    pub snapshots: Box<dyn SnapshotStore>,
}

/// Creates and locks `log_dir` and the snapshots' directory. Blocks.
pub(crate) fn open(
    setup: &Setup,
    log_dir: &Path,
    owner: Owner,
    startup: &Startup,
) -> Result<Stores, StartError> {
    let config = &setup.config;
    let platform = &setup.prober.platform;
    startup.begin("opening the log", 0);
    let log = platform.open_log(config.storage, log_dir, owner).map_err(|error| match error {
        StorageError::Io { .. } => StartError::StorageIo(error),
        _ => StartError::Storage(error),
    })?;
    let keep = usize::from(config.snapshot_keep);
    if !config.storage.is_durable() {
        tracing::warn!("storage is {}: everything on this node is lost when it stops", config.storage);
        return Ok(Stores { log, snapshots: Box::new(MemorySnapshots::new().keep(keep)) });
    }
    let snapshots = platform.open_snapshots(&config.data_dir.join("snapshots"), keep, startup.clone());
    Ok(Stores { log, snapshots: snapshots.map_err(StartError::Snapshots)? })
}

/// The library's settings for a node with this many groups.
pub(super) fn settings(Setup { config, prober, .. }: &Setup, groups: u16) -> paxos::node::Config {
    let mut settings = consensus_config(config, groups);
    let disk_bytes = prober.platform.disk_space(&config.data_dir).map(|disk| disk.total);
    if let Some(disk_bytes) = disk_bytes {
        fit_to_disk(&mut settings.replica, disk_bytes, groups);
    }
    if config.archive.url.is_some() {
        retain_for_archive(&mut settings.replica, config, disk_bytes, groups);
    }
    settings
}

/// Starts a node without groups.
pub(super) async fn spawn(
    setup: &Setup,
    manifest: &Manifest,
    stores: Stores,
    transport: Box<dyn Transport>,
    mut settings: paxos::node::Config,
) -> Result<Node, StartError> {
    let prober = setup.prober.clone();
    let platform = Arc::clone(&setup.prober.platform);
    platform.adapt(&mut settings);
    let seeds = Arc::new(manifest.seeds());
    let owner = manifest.owner();
    let builder = Node::builder(stores.log, transport).config(settings).discovery(move || {
        let seeds = Arc::clone(&seeds);
        let prober = prober.clone();
        async move { find_peers(&prober, &seeds, owner).await }
    });
    let builder = match platform.simulated_monotonic_clock() {
        Some(origin) => {
            let platform = platform.clone();
            distort_monotonic_clock(builder, move |real| {
                platform.simulated_monotonic_clock().map_or(real, |now| now.saturating_sub(origin))
            })
        }
        None => builder,
    };
    let builder = builder.strict_bootstrap().wall_clock(move || platform.wall_clock());
    let builder = if setup.is_witness { builder.witness() } else { builder };
    let node = builder.snapshots(stores.snapshots).throttle_snapshots_only_under_load().spawn().await;
    node.map_err(StartError::Consensus)
}

/// Transfers this node's leaderships while its ports are still open, so that no client is sent to a closed one.
pub(crate) async fn hand_over(consensus: &Node, timeout: Duration) {
    let led = consensus.groups().into_iter().filter(Group::is_leader);
    let retired = tokio::time::timeout(timeout, join_all(led.map(|group| group.retire()))).await;
    if retired.unwrap_or_default().iter().any(Result::is_ok) {
        tokio::time::sleep(REDIRECT_DELAY).await;
    }
}

/// Hands over leadership and closes the stores. Errors are logged, since every acknowledged write is durable
/// already.
pub(crate) async fn close(mut consensus: Arc<Node>) {
    let close = async {
        // A request for status or metrics may hold a reference for a moment.
        loop {
            match Arc::try_unwrap(consensus) {
                Ok(consensus) => return consensus.shutdown().await,
                Err(shared) => consensus = shared,
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    match tokio::time::timeout(CLOSE_TIMEOUT, close).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "the node did not close cleanly"),
        Err(_) => tracing::error!("the node took too long to close"),
    }
}

/// On a small disk, takes snapshots and trims the log earlier, so that the log uses only a fraction of it. A
/// [`Server`](crate::Server) does this by itself.
fn fit_to_disk(config: &mut Config, disk_bytes: u64, groups: u16) {
    let share = |divisor: u64| (disk_bytes / divisor / u64::from(groups.max(1))).max(MIN_SNAPSHOT_BYTES);
    // A value of 0 disables the trigger, and stays 0.
    config.snapshot_bytes = config.snapshot_bytes.min(share(SNAPSHOT_DIVISOR));
    config.keep_bytes = config.keep_bytes.min(share(RETENTION_DIVISOR));
}

/// Lengthens the retained tail on every node, because any of them may have to continue the archive.
fn retain_for_archive(replica: &mut Config, config: &NodeConfig, disk_bytes: Option<u64>, groups: u16) {
    let default = if config.storage.is_durable() {
        ARCHIVE_LOG_BYTES.min(disk_bytes.unwrap_or(u64::MAX) / ARCHIVE_DIVISOR)
    } else {
        0
    };
    let bytes = config.archive.log_bytes.unwrap_or(default) / u64::from(groups.max(1));
    replica.keep_bytes = replica.keep_bytes.max(bytes);
    replica.keep_entries = replica.keep_entries.max(bytes / MIN_ARCHIVE_ENTRY_BYTES);
}

fn consensus_config(config: &NodeConfig, groups: u16) -> paxos::node::Config {
    let mut node = paxos::node::Config {
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        scrub_interval: config.scrub_interval,
        read_timeout: config.request_timeout(),
        change_timeout: config.request_timeout(),
        ..Default::default()
    };
    let replica = &mut node.replica;
    replica.election_timeout = config.election_timeout;
    replica.heartbeat_interval = config.heartbeat_interval;
    replica.balance_leaders = false;
    let lease = Lease { duration: config.election_timeout, max_drift_permille: MAX_DRIFT_PERMILLE };
    replica.lease = config.lease_reads.then_some(lease);
    // The groups share the node's budget, with a floor so that they do not take snapshots constantly.
    let share = |total: u64, floor: u64| (total / u64::from(groups.max(1))).max(floor);
    replica.snapshot_entries = config.snapshot_entries.unwrap_or(share(100_000, 10_000));
    replica.snapshot_bytes = config.snapshot_bytes.unwrap_or(share(256 << 20, 16 << 20));
    replica.keep_entries = config.snapshot_tail.unwrap_or(share(10_000, 1_000));
    replica.keep_bytes = share(64 << 20, 4 << 20);
    replica.max_cache_bytes = share(16 << 20, 256 << 10) as usize;
    node
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_share_the_log_budget_unless_it_is_configured() {
        let budget = |snapshot_entries, groups| {
            let replica =
                consensus_config(&NodeConfig { snapshot_entries, ..NodeConfig::new(1, "") }, groups).replica;
            (replica.snapshot_entries, replica.snapshot_bytes, replica.keep_entries)
        };
        assert_eq!(budget(None, 1), (100_000, 256 << 20, 10_000));
        assert_eq!(budget(None, 4), (25_000, 64 << 20, 2_500));
        assert_eq!(budget(None, 100), (10_000, 16 << 20, 1_000));
        assert_eq!(budget(Some(0), 100).0, 0, "zero disables the limit");
        assert_eq!(budget(Some(50), 100).0, 50);
    }

    #[test]
    fn the_log_uses_only_a_fraction_of_a_small_disk() {
        let fitted = |disk_bytes, groups, snapshot_bytes| {
            let mut config = Config { snapshot_bytes, ..Config::default() };
            fit_to_disk(&mut config, disk_bytes, groups);
            (config.snapshot_bytes, config.keep_bytes)
        };
        assert_eq!(fitted(100 << 30, 1, 256 << 20), (256 << 20, 64 << 20), "unchanged on a large disk");
        assert_eq!(fitted(64 << 20, 1, 256 << 20), (8 << 20, 2 << 20));
        assert_eq!(fitted(64 << 20, 4, 256 << 20), (2 << 20, 512 << 10));
        assert_eq!(fitted(64 << 20, 1, 0).0, 0, "a disabled trigger stays disabled");
    }
}
