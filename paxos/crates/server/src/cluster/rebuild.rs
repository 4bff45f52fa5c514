//! Rebuilds a quarantined node: it restarts, sets its data aside, and joins again as an empty node.
//!
//! The data is never deleted, because it may hold the only copy of some writes. A node that still keeps such data
//! is not rebuilt again.

use std::{fs, io, time::Duration};

use paxos::{ClusterId, Group, Member, directory, storage::Owner};
use tokio::time::sleep;

use super::{
    discovery::{PEER_TIMEOUT, probe},
    setup::Setup,
};
use crate::{
    admin::{Line, MemberReport, Protocol, Report, witnesses},
    error::StartError,
    manifest::Manifest,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Its existence makes the next start move the data into it, and then rename it to [`KEPT`].
const PENDING: &str = "quarantined.partial";
const KEPT: &str = "quarantined";

/// Returns once the node should restart to be rebuilt.
pub(super) async fn wait_until_due(
    setup: &Setup,
    cluster: ClusterId,
    groups: impl Fn() -> Vec<Group>,
    protocol: &dyn Protocol,
    line: &Line,
) {
    let (config, kept) = (&setup.config, setup.config.data_dir.join(KEPT));
    if config.automatic.voters.is_none() || !config.automatic.discovers() {
        return std::future::pending().await;
    }
    let (id, shown) = (config.id, kept.display());
    loop {
        sleep(INTERVAL).await;
        let obstacle =
            match (groups().iter().find(|group| group.metrics().quarantined.get() > 0), kept.exists()) {
                (None, false) => {
                    line.clear();
                    continue;
                }
                (None, true) => {
                    line.set(format!(
                        "node {id} was quarantined and rebuilt; inspect {shown}, and then delete it"
                    ));
                    continue;
                }
                (Some(_), true) => format!("it still keeps earlier data in {shown}"),
                (Some(group), false) if !is_dispensable(setup, cluster, group, protocol).await => {
                    "the other voters do not form a healthy majority".into()
                }
                (Some(_), false) => match directory::create(&config.data_dir.join(PENDING)) {
                    Ok(()) => return,
                    Err(error) => format!("its data directory cannot be written: {error}"),
                },
            };
        line.set(format!("node {id} is quarantined, but is not rebuilt, because {obstacle}"));
    }
}

/// Whether the other members say that each group has a majority in sync without this node.
async fn is_dispensable(setup: &Setup, cluster: ClusterId, group: &Group, protocol: &dyn Protocol) -> bool {
    let (members, mut reports) = (group.membership().borrow().members.clone(), Vec::new());
    for Member { node, address, .. } in
        members.into_iter().filter(|member| member.node != group.node() && !member.is_witness())
    {
        if let Ok((owner, introduction)) = probe(setup, &address).await
            && owner == (Owner { cluster, node })
            && let Ok(full) = protocol.status(&introduction.clients, PEER_TIMEOUT).await
            && full.report.node_id == node.0
        {
            reports.push(full.report);
        }
    }
    let ready: Vec<&Report> = reports.iter().filter(|report| report.ready).collect();
    !ready.is_empty()
        && ready.iter().flat_map(|report| &report.groups).all(|group| {
            let voters = || group.members.iter().filter(|member| member.votes());
            let is_ready = |voter: &&MemberReport| {
                if voter.is_witness() {
                    voter.id != setup.config.id
                        && voter.alive == Some(true)
                        && !witnesses::is_behind(&ready, voter.id)
                } else {
                    ready.iter().any(|report| report.node_id == voter.id)
                }
            };
            voters().filter(is_ready).count() > voters().count() / 2
        })
}

/// Finishes a pending rebuild. The manifest moves last, so that the directory never has data without one.
pub(super) fn set_data_aside(setup: &Setup) -> Result<(), StartError> {
    let root = &setup.config.data_dir;
    let (pending, manifest) = (root.join(PENDING), Manifest::path(setup.program, root));
    if !pending.is_dir() {
        return Ok(());
    }
    let move_all = || {
        let mut entries = fs::read_dir(root)?.collect::<io::Result<Vec<_>>>()?;
        entries.retain(|entry| [PENDING, "lock", "lost+found"].iter().all(|name| entry.file_name() != *name));
        entries.sort_by_key(|entry| entry.path() == manifest);
        for entry in entries {
            fs::rename(entry.path(), pending.join(entry.file_name()))?;
            directory::sync(&pending).and_then(|()| directory::sync(root))?;
        }
        fs::rename(&pending, root.join(KEPT)).and_then(|()| directory::sync(root))
    };
    move_all().map_err(|error| StartError::DirectoryIo("set aside the contents of", root.clone(), error))?;
    tracing::warn!("the quarantined data is now in {}", root.join(KEPT).display());
    Ok(())
}
