//! Backs up the data directories of stopped nodes, for when a majority is permanently lost.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use paxos::{
    Chosen, GroupId, Slot, StateMachine, Storage,
    replay::{Replayed, replay},
    storage::Recovered,
};
use tempfile::TempDir;

use super::format::{self, BackupHeader};
use crate::{
    common::{
        node::{Manifest, offline, storage_engine},
        platform::open_copied_snapshots,
    },
    data_dir::DataDir,
    definition::Definition,
};

/// The open log of a temporary copy of a data directory.
struct NodeCopy {
    manifest: Manifest,
    data: DataDir,
    log: Box<dyn Storage>,
    recovered: Recovered,
    _directory: TempDir,
}

/// Takes each group from the most recent of `directories`, working on temporary copies in `copy_in`. Returns the
/// first header, with the caveats of all groups. Blocks.
pub(crate) async fn save_directories<R: 'static>(
    service: &Definition<R>,
    directories: &[PathBuf],
    copy_in: &Path,
    mut to: impl Write,
) -> Result<BackupHeader> {
    let mut copies: Vec<NodeCopy> = Vec::new();
    for directory in directories {
        let failed = || format!("cannot back up {}", directory.display());
        let copy = NodeCopy::open(service, directory, copy_in).await.with_context(failed)?;
        let is_same = copies.iter().all(|other| other.manifest.cluster == copy.manifest.cluster);
        ensure!(is_same, "{}: it belongs to another cluster", failed());
        copies.push(copy);
    }
    let nodes: Vec<_> = copies.iter().map(|copy| copy.manifest.owner().node).collect();
    let mut headers = Vec::new();
    for group in service.state.groups() {
        let (mut header, machine) = most_recent(service, &mut copies, group).await?;
        header.caveats.extend(headers.is_empty().then(|| offline::missing_nodes_caveat(&nodes)));
        format::write(&mut to, &header, machine.snapshot()?)?;
        headers.push(header);
    }
    headers.into_iter().reduce(BackupHeader::merge).context("the service has no group")
}

async fn most_recent<R: 'static>(
    service: &Definition<R>,
    copies: &mut [NodeCopy],
    group: GroupId,
) -> Result<(BackupHeader, Box<dyn StateMachine>)> {
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    for copy in copies {
        let Some(promised) = copy.recovered.groups.get(&group).map(|log| log.hard_state.promised) else {
            continue;
        };
        match copy.replay(service, group).await {
            Ok((replayed, machine)) => found.push((promised, replayed, (&copy.manifest, machine))),
            Err(error) => {
                unreadable.push(offline::unreadable_caveat(
                    group.0,
                    copy.manifest.owner().node,
                    &format!("{error:#}"),
                ));
            }
        }
    }
    let Some((replayed, (manifest, mut machine))) = offline::most_recent(found) else {
        unreadable.push("add a --data-dir for each node that is left".into());
        bail!("no directory has readable data of group {group}; {}", unreadable.join("; "));
    };
    // A database may be ahead of the log, and so of the session table.
    if machine.applied() < replayed.upto {
        machine.apply(Chosen { upto: replayed.upto, commands: &[] }, &mut Vec::new())?;
    }
    let mut header = BackupHeader::new(service.program, service.version, manifest, group, machine.applied());
    header.caveats = [offline::caveats(group.0, &replayed), unreadable].concat();
    Ok((header, machine))
}

impl NodeCopy {
    async fn open<R: 'static>(service: &Definition<R>, directory: &Path, copy_in: &Path) -> Result<Self> {
        let program = service.program;
        let manifest = Manifest::read_existing(program, directory)?;
        ensure!(!manifest.must_load_backup(), "its restore or import has not finished");
        ensure!(manifest.groups == service.state.group_count(), "it has another number of shards");
        let backend = storage_engine(program, Some(&manifest.storage))?;
        let copy = offline::temporary_copy(program, directory, copy_in, &["lost+found"])?;
        let data = DataDir::new(program, copy.path());
        let mut log = paxos_backends::open(backend, &data.log(), manifest.owner())?;
        Ok(Self { manifest, data, recovered: log.recover().await?, log, _directory: copy })
    }

    async fn replay<R: 'static>(
        &mut self,
        service: &Definition<R>,
        group: GroupId,
    ) -> Result<(Replayed, Box<dyn StateMachine>)> {
        let data = if self.manifest.is_sharded() { self.data.shard(group) } else { self.data.clone() };
        paxos::directory::create(&data.root)?;
        let mut machine = service.state.open_machine()(&data)?.into_machine();
        let stored = self.recovered.groups.remove(&group).unwrap_or_default();
        let snapshots = open_copied_snapshots(service.program.plugins, &self.data.snapshots())?;
        let replayed = replay(&mut self.log, &snapshots, group, &stored, &mut machine).await?;
        ensure!(replayed.upto > Slot::ZERO, "the node has not received any data; use another node");
        Ok((replayed, machine))
    }
}
