//! Checks that the node's data directory is still there, and keeps its small files up to date. The library's scrub
//! reads the log and the snapshots.

use std::{path::PathBuf, time::Duration};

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
    let mut needed = directory::data(layout, &root);
    // A database creates and deletes its other files as it needs them.
    needed.retain(|path| path.is_dir() || path.extension().is_some_and(|it| it == "db"));
    needed.insert(0, root);
    loop {
        let node = local.clone();
        let needed = needed.clone();
        let Ok(found) = setup.prober.platform.blocking(move || check(&node, &needed).err()).await else {
            return;
        };
        let advice = "If this lasts, save a backup, then rebuild the node";
        let text = found.map(|why| format!("it could not restart from its files: {why}. {advice}"));
        local.set_alarm(AlarmKind::DirectoryLost, text);
        // After a failure, a restarted node learns the maintenance from its peers.
        let _ =
            maintenance::save(&local.context.consensus, &local.context.prober, &setup.config.data_dir).await;
        sleep(INTERVAL).await;
    }
}

/// `needed` begins with the data directory. Blocks.
fn check(local: &LocalNode, needed: &[PathBuf]) -> Result<(), String> {
    if let Some(lost) = needed.iter().find(|path| !path.exists()) {
        return Err(format!("{} has been deleted or unmounted", lost.display()));
    }
    let is_readable =
        needed.first().is_some_and(|root| matches!(Manifest::read(local.context.program, root), Ok(Some(_))));
    match local.update_manifest(|manifest| manifest) {
        // A full disk only postpones adding the checksum to an earlier release's file.
        _ if is_readable => {}
        Ok(()) => tracing::warn!("rewrote {}.json, which was lost or damaged", local.context.program),
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}
