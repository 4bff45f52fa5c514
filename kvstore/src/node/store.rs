//! Opens the log and the snapshots, and starts the consensus node on them.

use std::sync::Arc;

use paxos::{SnapshotStore, Transport};
use paxos_server::common::node::{Manifest, Setup, StartError, consensus};

use super::{
    config::Config,
    error::{Cause, Error},
    restore,
    values::{self, Machines},
};
use crate::platform::Startup;

/// Starts the consensus node, and opens the state machines for its groups.
pub(super) async fn open(
    config: &Config,
    manifest: &Manifest,
    transport: Box<dyn Transport>,
    setup: &Setup,
    startup: &Arc<Startup>,
) -> Result<(paxos::Node, Machines), Error> {
    let open = {
        let (config, setup, manifest, startup) =
            (config.clone(), setup.clone(), manifest.clone(), Arc::clone(startup));
        move || -> Result<_, Error> {
            let stores = consensus::open(&setup, &config.data_dir, manifest.owner(), &startup)?;
            let machines = prepare_machines(&config, &manifest, &*stores.snapshots, &startup)?;
            startup.begin("reading the log", 0);
            Ok((stores, machines))
        }
    };
    let (stores, machines) = config.platform.blocking(open).await.map_err(StartError::StartupAborted)??;
    let node = consensus::spawn(setup, manifest, stores, transport, |settings| {
        settings.replica.balance_leaders = config.balance_leaders && manifest.groups > 1;
        if let Ok(Some(limit)) = config.platform.memory_limit() {
            fit_queues(settings, limit);
        }
    });
    Ok((node.await?, machines))
}

/// A replica that falls behind large writes fills all these queues at once.
fn fit_queues(settings: &mut paxos::node::Config, cgroup_bytes: u64) {
    let (share, replica) =
        (usize::try_from(cgroup_bytes / 64).unwrap_or(usize::MAX).max(4 << 20), &mut settings.replica);
    for bytes in [
        &mut settings.max_inbox_bytes,
        &mut settings.max_unapplied_bytes,
        &mut settings.max_write_bytes,
        &mut replica.max_window_bytes,
        &mut replica.max_peer_inflight_bytes,
        &mut replica.max_cache_bytes,
    ] {
        *bytes = share.min(*bytes);
    }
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
    if config.storage.is_durable() {
        startup.begin("preparing the value store", 0);
        values::convert(config, engine, manifest, snapshots).map_err(failed)?;
    }
    if manifest.must_load_backup() {
        startup.begin("restoring the backup", 0);
        values::with_scratch_cache(config, engine, |cache| {
            restore::load(config, manifest, snapshots, cache, startup)
        })
        .map_err(failed)??;
    }
    startup.begin("loading the keys of the value store", 0);
    Ok(values::open_machines(config, engine, manifest.groups).map_err(failed)?)
}
