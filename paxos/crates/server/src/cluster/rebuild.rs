//! Rebuilds a quarantined node: it restarts, sets its data aside, and joins again as an empty node.
//!
//! The data is never deleted, because it may hold the only copy of some writes. A node that still keeps such data
//! is not rebuilt again.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{ClusterId, Group, Member, NodeId, directory, storage::Owner};
use tokio::time::sleep;

use super::{
    discovery::{PEER_TIMEOUT, probe},
    setup::Setup,
};
use crate::{
    admin::{GroupReport, LocalNode, MemberReport, Protocol, Report, witnesses},
    error::StartError,
    manifest::Manifest,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Its existence makes the next start move the data into it, and then rename it to [`KEPT`].
const PENDING: &str = "quarantined.partial";
const KEPT: &str = "quarantined";
/// The peer addresses of the other members, one per line. It moves with the data, and is deleted once it is used.
const SEEDS: &str = "quarantined.peers";

/// Returns once the node should restart to be rebuilt.
pub(super) async fn wait_until_due(
    setup: &Setup,
    local: &LocalNode,
    groups: impl Fn() -> Vec<Group>,
    protocol: &dyn Protocol,
) {
    let (config, kept) = (&setup.config, setup.config.data_dir.join(KEPT));
    let (cluster, line) = (local.0.owner.cluster, &local.0.activity.rebuild);
    if !local.is_sharded() && (config.automatic.voters.is_none() || !config.automatic.discovers()) {
        return std::future::pending().await;
    }
    let (id, shown) = (config.id, kept.display());
    loop {
        sleep(INTERVAL).await;
        let groups = groups();
        let is_quarantined = groups.iter().any(|group| group.metrics().quarantined.get() > 0);
        let obstacle = match (is_quarantined, kept.exists()) {
            (false, false) => {
                line.clear();
                continue;
            }
            (false, true) => {
                line.set(format!(
                    "node {id} was quarantined and rebuilt; inspect {shown}, and then delete it"
                ));
                continue;
            }
            (true, true) => format!("it still keeps earlier data in {shown}"),
            (true, false) if !is_dispensable(setup, cluster, &groups, protocol).await => {
                "the other voters do not form a healthy majority".into()
            }
            (true, false) => match schedule(&config.data_dir, &groups) {
                Ok(()) => return,
                Err(error) => format!("its data directory cannot be written: {error}"),
            },
        };
        line.set(format!("node {id} is quarantined, but is not rebuilt, because {obstacle}"));
    }
}

/// The other members with data of any of `groups`.
fn others(groups: &[Group]) -> BTreeMap<NodeId, String> {
    let of = |group: &Group| {
        let (own, members) = (group.node(), group.membership().borrow().members.clone());
        members.into_iter().filter(move |member| member.node != own && !member.is_witness())
    };
    groups.iter().rev().flat_map(of).map(|Member { node, address, .. }| (node, address)).collect()
}

/// Makes the next start set the data aside, and join through the present members.
fn schedule(root: &Path, groups: &[Group]) -> io::Result<()> {
    let mut seeds = directory::private().write(true).create(true).truncate(true).open(root.join(SEEDS))?;
    others(groups).values().try_for_each(|address| writeln!(seeds, "{address}"))?;
    seeds.sync_all()?;
    directory::create(&root.join(PENDING))
}

/// Whether the other members say that each group of this node has a majority in sync without it. A node that is
/// quarantined itself is not ready, so two of them never count on each other.
async fn is_dispensable(setup: &Setup, cluster: ClusterId, own: &[Group], protocol: &dyn Protocol) -> bool {
    let ask = async |(node, address): (NodeId, String)| {
        let (owner, introduction) = probe(setup, &address).await.ok()?;
        let report = protocol.status(&introduction.clients, PEER_TIMEOUT).await.ok()?.report;
        (owner == (Owner { cluster, node }) && report.node_id == node.0).then_some(report)
    };
    let reports = join_all(others(own).into_iter().map(ask)).await;
    let ready: Vec<&Report> = reports.iter().flatten().filter(|report| report.ready).collect();
    let groups = || ready.iter().flat_map(|report| &report.groups);
    let is_own = |group: &&GroupReport| group.members.iter().any(|member| member.id == setup.config.id);
    own.iter().all(|replica| groups().any(|group| group.group == replica.id().0))
        && groups().filter(is_own).all(|group| {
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

/// Makes a node whose data has been set aside join its cluster, whatever flags it was first started with.
pub(super) fn prepare_join(setup: &Setup) -> Result<(), StartError> {
    let (root, kept) = (&setup.config.data_dir, setup.config.data_dir.join(KEPT));
    let Ok(seeds) = fs::read_to_string(kept.join(SEEDS)) else { return Ok(()) };
    if !setup.config.automatic.discovers()
        && Manifest::read(setup.program, root)?.is_none()
        && let Some(old) = Manifest::read(setup.program, &kept)?
    {
        let (join, members) = (seeds.lines().map(Into::into).collect(), BTreeMap::new());
        setup.save(&Manifest { join, members, backup: None, tokens: Vec::new(), ..old.sharded_if(true) })?;
    }
    fs::remove_file(kept.join(SEEDS)).map_err(|error| StartError::DirectoryIo("write to", kept, error))
}
