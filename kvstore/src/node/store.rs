//! Opens the log and the snapshots, and starts the consensus node on them.

use std::sync::Arc;

use paxos::{MemorySnapshots, SnapshotStore, StorageError, Transport, core::Lease};
use paxos_backends::Backend;

use super::{
    config::Config,
    discovery,
    error::{Cause, Error},
    manifest::Manifest,
    restore,
    values::{self, Machines},
};
use crate::{
    coordinator::fit_log_to_disk,
    platform::{Prober, Startup},
};

/// The clock drift that lease reads tolerate, in thousandths.
const MAX_DRIFT_PERMILLE: u32 = 10;

/// Starts the consensus node, and opens the state machines for its groups.
pub(super) async fn open(
    config: &Config,
    manifest: &Manifest,
    transport: Box<dyn Transport>,
    prober: Prober,
    startup: &Arc<Startup>,
) -> Result<(paxos::Node, Machines), Error> {
    let owner = manifest.owner();
    let open = {
        let (config, manifest, startup) = (config.clone(), manifest.clone(), Arc::clone(startup));
        move || -> Result<_, Error> {
            startup.begin("opening the log", 0);
            // This creates and locks the data directory.
            let storage = config.platform.open_log(config.storage, &config.data_dir, owner).map_err(
                |error| match error {
                    StorageError::Io { .. } => Cause::StorageIo(error),
                    _ => Cause::Storage(error),
                },
            )?;
            let snapshots = open_snapshots(&config, &startup)?;
            let machines = prepare_machines(&config, &manifest, &*snapshots, &startup)?;
            startup.begin("reading the log", 0);
            Ok((storage, snapshots, machines))
        }
    };
    let (storage, snapshots, machines) =
        config.platform.blocking(open).await.map_err(Cause::StartupAborted)??;
    let mut settings = consensus_config(config, manifest.groups);
    fit_log_to_disk(&mut settings.replica, config.platform.disk_space(&config.data_dir), manifest.groups);
    config.platform.adapt(&mut settings);
    let (seeds, platform) = (Arc::new(manifest.seeds()), Arc::clone(&config.platform));
    let builder = paxos::Node::builder(storage, transport).config(settings).discovery(move || {
        let (seeds, prober) = (Arc::clone(&seeds), prober.clone());
        async move { discovery::find_peers(&prober, &seeds, owner).await }
    });
    let builder = builder.strict_bootstrap().wall_clock(move || platform.wall_clock());
    let node = builder.snapshots(snapshots).throttle_snapshots_only_under_load().spawn().await;
    Ok((node.map_err(Cause::Consensus)?, machines))
}

fn open_snapshots(config: &Config, startup: &Arc<Startup>) -> Result<Box<dyn SnapshotStore>, Cause> {
    let keep = usize::from(config.snapshot_keep);
    if config.storage == Backend::Memory {
        tracing::warn!("storage is memory: everything on this node is lost when it stops");
        return Ok(Box::new(MemorySnapshots::new().keep(keep)));
    }
    let directory = config.data_dir.join("snapshots");
    config.platform.open_snapshots(&directory, keep, Arc::clone(startup)).map_err(Cause::Snapshots)
}

/// Opens the state machines, after applying a change of `--value-cache` and loading the backup if the
/// manifest requires it. Blocks.
fn prepare_machines(
    config: &Config,
    manifest: &Manifest,
    snapshots: &dyn SnapshotStore,
    startup: &Startup,
) -> Result<Machines, Error> {
    let engine = config.value_engine()?;
    let failed = |error| Cause::Values(config.data_dir.clone(), error);
    if config.storage != Backend::Memory {
        startup.begin("preparing the value store", 0);
        values::convert(config, engine, manifest.groups, snapshots).map_err(failed)?;
    }
    if manifest.must_load_backup() {
        startup.begin("restoring the backup", 0);
        values::with_scratch_cache(config, engine, |cache| restore::load(config, manifest, snapshots, cache))
            .map_err(failed)??;
    }
    startup.begin("loading the keys of the value store", 0);
    Ok(values::open_machines(config, engine, manifest.groups).map_err(failed)?)
}

fn consensus_config(config: &Config, groups: u16) -> paxos::node::Config {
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
    replica.balance_leaders = config.balance_leaders && groups > 1;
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
                consensus_config(&Config { snapshot_entries, ..Config::new(1, "") }, groups).replica;
            (replica.snapshot_entries, replica.snapshot_bytes, replica.keep_entries)
        };
        assert_eq!(budget(None, 1), (100_000, 256 << 20, 10_000));
        assert_eq!(budget(None, 4), (25_000, 64 << 20, 2_500));
        assert_eq!(budget(None, 100), (10_000, 16 << 20, 1_000));
        assert_eq!(budget(Some(0), 100).0, 0, "zero disables the limit");
        assert_eq!(budget(Some(50), 100).0, 50);
    }
}
