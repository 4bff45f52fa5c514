//! Lets an initial member that has never voted start over with corrected settings.
//!
//! The ids in `--cluster`, and in an unnamed cluster the addresses, determine the cluster id, which the log
//! and the state record. So a correction replaces both, and the node continues as if its directory had been
//! empty.
//!
//! - The directory never votes twice: its log has no promise and no entry, and the new log has another id.
//! - The other members may have bootstrapped without this node's vote. The node waits while one of them runs.
//! - They may also be down, so the new list must keep a member of each of their majorities. That member has
//!   voted and refuses the list, and a first election needs every initial member.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use paxos::{
    StorageError,
    internal::{
        directory,
        tasks::{join_all, spawn_blocking},
    },
    storage::{Owner, RecoveredGroup},
};
use tokio::runtime::Handle;

use super::super::{
    bootstrap::{self, Origin},
    discovery::{self, RETRY_DELAY},
    rebuild::KEPT,
    setup::Setup,
};
use crate::{
    error::StartError,
    manifest::{Manifest, begin_first_start, is_first_start},
    platform::Startup,
};

/// Gets a numbered folder for each correction. Only the log is known to be empty, so nothing is deleted.
const UNUSED: &str = "unused";

/// Replaces the manifest and the stores if the settings correct them. `state` names the application's entries
/// of the data directory. In any other case, the checks of the manifest report the difference.
pub(super) async fn apply(
    setup: &Setup,
    log: &Path,
    state: &[String],
    startup: &Startup,
) -> Result<(), StartError> {
    let root = &setup.config.data_dir;
    let Some((stored, new)) = plan(setup) else { return Ok(()) };
    if !has_never_voted(setup, log, stored.owner()).await {
        return Ok(());
    }
    let failed = |error| StartError::DirectoryIo("write to", root.clone(), error);
    directory::create(log).map_err(failed)?;
    let _lock = directory::lock(log).map_err(|error| failed(error.into()))?;
    wait_for_others(setup, &stored, &new, startup).await;
    // From here on the log may be missing, and an interrupted correction continues at the next start.
    begin_first_start(root)?;
    let folder = set_aside(root, log, &stored.storage, state).map_err(failed)?;
    new.write(setup.program, root)?;
    tracing::warn!(
        "this node has never voted, so it uses the corrected settings; its earlier files in {} can be deleted",
        folder.display()
    );
    Ok(())
}

/// The stored manifest and its replacement, if the settings name another node or cluster, and may be a
/// correction.
fn plan(setup: &Setup) -> Option<(Manifest, Manifest)> {
    let config = &setup.config;
    let Ok(Origin::Bootstrap(members)) = Origin::of(setup) else { return None };
    let stored = Manifest::read(setup.program, &config.data_dir).ok()??;
    // A setting that is omitted keeps its stored value, as at any later start.
    let name = config.cluster_name.clone().or_else(|| stored.name.clone());
    let groups = setup.groups.unwrap_or(stored.groups);
    let cluster = bootstrap::cluster_id(setup.program, name.as_deref(), members, groups);
    let new = Manifest { cluster, name, groups, ..bootstrap::initial_member(setup, members) };
    // A node that the list has omitted has become a joiner. So has a rebuilt one, whose list may be outdated.
    let was_omitted =
        members.contains_key(&config.id) && config.join.is_empty() && !config.data_dir.join(KEPT).exists();
    let is_from_list =
        (!stored.members.is_empty() || was_omitted) && stored.backup.is_none() && stored.tokens.is_empty();
    let has_same_stores = (&stored.storage, stored.witness) == (&new.storage, new.witness);
    let is_correction = is_from_list
        && has_same_stores
        && new.owner() != stored.owner()
        && meets_every_majority(&others(&stored), &others(&new));
    is_correction.then_some((stored, new))
}

fn others(manifest: &Manifest) -> BTreeMap<u64, String> {
    let mut members = manifest.members.clone();
    members.remove(&manifest.node);
    members
}

/// Whether `new` has a member of each majority that `old` could form. Neither list includes this node. A
/// member is recognized by its id or by its address, since either may be the mistyped part.
fn meets_every_majority(old: &BTreeMap<u64, String>, new: &BTreeMap<u64, String>) -> bool {
    let is_kept = |id, address| new.contains_key(id) || new.values().any(|it| it == address);
    let dropped = old.iter().filter(|(id, address)| !is_kept(id, *address)).count();
    let voters = old.len() + 1;
    dropped <= voters / 2
}

async fn has_never_voted(setup: &Setup, log: &Path, owner: Owner) -> bool {
    let setup = setup.clone();
    let log = log.to_owned();
    let runtime = Handle::current();
    let check = move || match setup.prober.platform.has_log(&log) {
        Some(true) => runtime
            .block_on(is_empty(&setup, &log, owner))
            .inspect_err(|error| tracing::warn!(%error, "cannot check whether this node has voted"))
            .unwrap_or(false),
        Some(false) => is_first_start(&setup.config.data_dir),
        None => false,
    };
    spawn_blocking(check).await.unwrap_or(false)
}

/// Blocks.
async fn is_empty(setup: &Setup, log: &Path, owner: Owner) -> Result<bool, StorageError> {
    let mut log = setup.prober.platform.open_log(setup.config.storage, log, owner)?;
    let recovered = log.recover().await?;
    log.close().await?;
    Ok(recovered.findings.is_empty() && recovered.groups.values().all(|it| *it == RecoveredGroup::default()))
}

/// Returns once no member runs with other settings. This node does not listen meanwhile, so it holds up no
/// other.
async fn wait_for_others(setup: &Setup, stored: &Manifest, new: &Manifest, startup: &Startup) {
    let mut logged = String::new();
    while let Some((id, address)) = find_uncorrected(setup, stored, new).await {
        let activity = format!(
            "waiting for node {id} at {address}, which runs with another --cluster, --cluster-id or --groups. Restart \
             it with the corrected settings. If its cluster already serves, give this node that cluster's settings"
        );
        if activity != logged {
            tracing::warn!("this node is {activity}");
            startup.begin(&activity, 0);
            logged = activity;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn find_uncorrected(
    Setup { prober, .. }: &Setup,
    stored: &Manifest,
    new: &Manifest,
) -> Option<(u64, String)> {
    let in_old_cluster = async |(id, address): (u64, String)| {
        let Owner { cluster, .. } = discovery::identify(prober, &address).await?;
        (cluster == stored.cluster && cluster != new.cluster).then_some((id, address))
    };
    match join_all(others(stored).into_iter().map(in_old_cluster)).await.into_iter().flatten().next() {
        None => discovery::member_of_other_cluster(prober, new).await,
        found => found,
    }
}

/// Moves the stores to a new folder, which it returns. The operator may keep other files in the data
/// directory.
fn set_aside(root: &Path, log: &Path, engine: &str, state: &[String]) -> io::Result<PathBuf> {
    let mut number = 1;
    while root.join(UNUSED).join(number.to_string()).exists() {
        number += 1;
    }
    let folder = root.join(UNUSED).join(number.to_string());
    directory::create(&folder)?;
    let mut entries: Vec<_> = state.iter().map(|name| root.join(name)).collect();
    // Without `identity` there is no log, so the next start does not open the rest of one.
    entries.extend([root.join("snapshots"), log.join("identity"), directory::of_plugin(log, engine)]);
    for entry in fs::read_dir(log)? {
        let name = entry?.file_name();
        if name == engine || name.to_string_lossy().starts_with(&format!("{engine}.db")) {
            entries.push(log.join(name));
        }
    }
    for entry in entries.iter().filter(|entry| entry.exists()) {
        directory::move_entry(entry, &folder.join(entry.file_name().unwrap_or_default()))?;
        directory::sync(&folder)?;
        directory::sync(entry.parent().unwrap_or(root))?;
    }
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_keeps_a_member_of_every_majority_of_the_other_nodes() {
        let list = |text: &str| {
            let members = text.split_terminator(',').map(|member| member.split_once('=').unwrap());
            members.map(|(id, address)| (id.parse().unwrap(), address.into())).collect()
        };
        for (old, new, expected) in [
            ("", "2=b,3=c", true),
            ("2=b", "", true),
            ("2=b,3=x", "2=b,3=c", true),
            ("2=x,3=y", "2=b,3=c", true),
            ("22=b,33=c", "2=b,3=c", true),
            ("2=b,3=c", "2=b", true),
            ("2=b,3=c", "", false),
            ("2=b,3=c", "4=d,5=e", false),
            ("2=b,3=c,4=d,5=e", "2=b,3=c", true),
            ("2=b,3=c,4=d,5=e", "2=b,6=f", false),
        ] {
            assert_eq!(meets_every_majority(&list(old), &list(new)), expected, "{old} to {new}");
        }
    }
}
