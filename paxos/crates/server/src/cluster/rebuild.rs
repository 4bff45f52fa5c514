//! Rebuilds a quarantined node: it restarts, sets its data aside, and joins again as an empty node.
//!
//! The data is never deleted, because it may hold the only copy of some writes. A node that still keeps such data
//! is not rebuilt again.

use std::{collections::BTreeMap, fs, io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use paxos::{
    ClusterId, Group, Member, NodeId,
    internal::{SmallMap, directory, tasks::join_all},
    storage::Owner,
};
use tokio::time::sleep;

use super::{
    discovery::{PEER_TIMEOUT, probe},
    setup::Setup,
};
use crate::{
    admin::{Diagnosis, GroupReport, LocalNode, MemberReport, Protocol, Report, witnesses},
    error::StartError,
    last_start,
    manifest::Manifest,
    state_file,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Its existence makes the next start move the data into it, and then rename it to [`KEPT`].
const PENDING: &str = "quarantined.partial";
pub(crate) const KEPT: &str = "quarantined";
/// The peer addresses of the other members, one per line. It moves with the data, and is deleted once it is used.
const SEEDS: &str = "quarantined.peers";

/// Returns once the node should restart to be rebuilt.
pub(super) async fn wait_until_due(
    setup: &Setup,
    local: &LocalNode,
    groups: impl Fn() -> Vec<Group>,
    protocol: &dyn Protocol,
) {
    let config = &setup.config;
    let kept = setup.config.data_dir.join(KEPT);
    let cluster = local.context.owner.cluster;
    let line = &local.context.activity.rebuild;
    let is_automatic = config.automatic.voters.is_some() && config.automatic.discovers();
    let id = config.id;
    let shown = kept.display();
    loop {
        sleep(INTERVAL).await;
        let groups = groups();
        let is_quarantined = groups.iter().any(|group| group.metrics().quarantined.get() > 0);
        let peers =
            if is_quarantined { ask_peers(setup, cluster, &groups, protocol).await } else { Vec::new() };
        // A quarantined replica applies nothing, so this node may never have seen the placement map.
        if !(is_automatic || local.is_sharded() || peers.iter().any(|peer| peer.placement.is_some())) {
            continue;
        }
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
            (true, false) if !is_dispensable(setup, &groups, &peers) => {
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
fn others(groups: &[Group]) -> SmallMap<NodeId, String> {
    let of = |group: &Group| {
        let own = group.node();
        let members = group.membership().borrow().members.clone();
        members.into_iter().filter(move |member| member.node != own && !member.is_witness())
    };
    groups.iter().rev().flat_map(of).map(|Member { node, address, .. }| (node, address)).collect()
}

/// Makes the next start set the data aside, and join through the present members.
fn schedule(root: &Path, groups: &[Group]) -> io::Result<()> {
    let copied = bytes_on_other_disks(root, root.metadata()?.dev());
    if directory::disk_space(root).is_some_and(|disk| disk.free < 2 * copied) {
        return Err(io::Error::other(format!(
            "it lacks the space for a copy of {copied} bytes on other disks"
        )));
    }
    state_file::write(&root.join(SEEDS), &others(groups).into_values().collect::<Vec<_>>().join("\n"))?;
    directory::create(&root.join(PENDING))
}

fn bytes_on_other_disks(path: &Path, device: u64) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_on_other_disks(&entry.path(), device)).sum(),
        Err(_) => path.metadata().ok().filter(|file| file.dev() != device).map_or(0, |file| file.len()),
    }
}

async fn ask_peers(setup: &Setup, cluster: ClusterId, own: &[Group], protocol: &dyn Protocol) -> Vec<Report> {
    let ask = async |(node, address): (NodeId, String)| {
        let (owner, introduction) = probe(setup, &address).await.ok()?;
        let report = protocol.status(&introduction.clients, PEER_TIMEOUT).await.ok()?;
        (owner == (Owner { cluster, node }) && report.node_id == node.0).then_some(report)
    };
    join_all(others(own).into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Whether the other members say that each group of this node has a majority in sync without it. A node that is
/// quarantined itself is not ready, so two of them never count on each other.
fn is_dispensable(setup: &Setup, own: &[Group], peers: &[Report]) -> bool {
    let ready = peers.iter().filter(|report| report.ready);
    let ready: Vec<_> = ready.map(Diagnosis::of).collect();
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

/// Whether the next start sets the data aside, or continues to.
pub(crate) fn is_being_rebuilt(root: &Path) -> bool {
    root.join(PENDING).is_dir()
}

/// Finishes a pending rebuild. The manifest moves last, so that the directory never has data without one.
pub(super) fn set_data_aside(setup: &Setup) -> Result<(), StartError> {
    let root = &setup.config.data_dir;
    let pending = root.join(PENDING);
    let manifest = Manifest::path(setup.program, root);
    if !pending.is_dir() {
        return Ok(());
    }
    let move_all = || {
        let mut entries = fs::read_dir(root)?.collect::<io::Result<Vec<_>>>()?;
        entries.retain(|entry| {
            [PENDING, "lock", directory::LOST_AND_FOUND]
                .iter()
                .chain(&last_start::FILES)
                .all(|name| entry.file_name() != *name)
        });
        entries.sort_by_key(|entry| entry.path() == manifest);
        for entry in entries {
            directory::move_entry(&entry.path(), &pending.join(entry.file_name()))?;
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
    let root = &setup.config.data_dir;
    let kept = setup.config.data_dir.join(KEPT);
    let seeds = state_file::read(&kept.join(SEEDS));
    let Some(seeds) = seeds.map_err(|error| StartError::Manifest(kept.join(SEEDS), error.to_string()))?
    else {
        return Ok(());
    };
    if !setup.config.automatic.discovers()
        && Manifest::read(setup.program, root)?.is_none()
        && let Some(old) = Manifest::read(setup.program, &kept)?
    {
        let join = seeds.lines().map(Into::into).collect();
        let members = BTreeMap::new();
        setup.save(&Manifest { join, members, backup: None, tokens: Vec::new(), ..old.sharded_if(true) })?;
    }
    fs::remove_file(kept.join(SEEDS)).map_err(|error| StartError::DirectoryIo("write to", kept, error))
}
