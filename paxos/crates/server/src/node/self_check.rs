//! Has the library watch the paths of the node's state, and keeps the node's small files up to date. The library's scrub
//! reads the log and the snapshots.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use paxos::alarm::AlarmKind;
use tokio::time::sleep;

use super::{directory, layout::Layout};
use crate::{
    admin::{LocalNode, maintenance},
    cluster::Setup,
    manifest::Manifest,
};

const INTERVAL: Duration = Duration::from_secs(2);

/// Returns at once if the node stores nothing.
pub(super) async fn run(local: &LocalNode, setup: &Setup, layout: &Layout) {
    let Some(root) = local.context.data_dir.clone() else { return };
    loop {
        let node = local.clone();
        let root = root.clone();
        let layout = layout.clone();
        let check = move || is_in_place(&node, &layout, &root).then(|| repair_manifest(&node, &root).err());
        let Ok(checked) = setup.prober.platform.blocking(check).await else { return };
        if let Some(failure) = checked {
            let text = failure.map(|why| format!("it could not restart from its files: {why}"));
            local.set_alarm(AlarmKind::DirectoryLost, text);
            // After a failure, a restarted node learns the maintenance from its peers.
            let _ =
                maintenance::save(&local.context.consensus, &local.context.prober, &setup.config.data_dir)
                    .await;
        }
        sleep(INTERVAL).await;
    }
}

/// Also requires the paths that have got data since the last call, as that of the shards does on a new node. Blocks.
fn is_in_place(local: &LocalNode, layout: &Layout, root: &Path) -> bool {
    let Some(node) = local.context.consensus.upgrade().filter(|node| node.lost_path().is_none()) else {
        return false;
    };
    // A database creates and deletes its other files as it needs them.
    let is_lasting = |path: &PathBuf| path.is_dir() || path.extension().is_some_and(|it| it == "db");
    for path in directory::data(layout, root).into_iter().filter(is_lasting).chain([root.into()]) {
        // A simulated node has no such paths.
        let _ = node.require_path(&path);
    }
    true
}

/// Blocks.
fn repair_manifest(local: &LocalNode, root: &Path) -> Result<(), String> {
    let is_readable = matches!(Manifest::read(local.context.program, root), Ok(Some(_)));
    match local.update_manifest(|manifest| manifest) {
        // A full disk only postpones adding the checksum to an earlier release's file.
        _ if is_readable => {}
        Ok(()) => tracing::warn!("rewrote {}.json, which was lost or damaged", local.context.program),
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}
