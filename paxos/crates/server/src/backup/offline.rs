//! Backs up the data directory of a stopped node, for when a majority is permanently lost.

use std::{io::Write, path::Path};

use anyhow::ensure;
use paxos::{Chosen, FileSnapshots, Slot, replay::replay};

use super::format::{self, BackupHeader};
use crate::{
    common::node::{Manifest, offline, storage_engine},
    data_dir::DataDir,
    definition::Definition,
    state::GROUP,
};

/// Works on a temporary copy in `copy_in`. Blocks.
pub(crate) async fn save_directory<R>(
    service: &Definition<R>,
    directory: &Path,
    copy_in: &Path,
    to: impl Write,
) -> anyhow::Result<BackupHeader> {
    let program = service.program;
    let manifest = Manifest::read_existing(program, directory)?;
    ensure!(!manifest.must_load_backup(), "its restore or import has not finished");
    let (backend, owner) = (storage_engine(program, Some(&manifest.storage))?, manifest.owner());
    let copy = offline::temporary_copy(program, directory, copy_in, &["lost+found"])?;
    let data = DataDir::new(program, copy.path());
    let mut log = paxos_backends::open(backend, &data.log(), owner)?;
    let stored = log.recover().await?.groups.remove(&GROUP).unwrap_or_default();
    let mut machine = (service.open)(&data)?.into_machine();
    let replayed =
        replay(&mut log, &FileSnapshots::open(data.snapshots())?, GROUP, &stored, &mut machine).await?;
    ensure!(replayed.upto > Slot::ZERO, "node {} has not received any data; use another node", owner.node);
    // A database may be ahead of the log, and so of the session table.
    if machine.applied() < replayed.upto {
        machine.apply(Chosen { upto: replayed.upto, commands: &[] }, &mut Vec::new())?;
    }
    let mut header =
        BackupHeader::new(program, service.version, manifest.cluster_label(), owner.node, machine.applied());
    header.caveats = offline::caveats(GROUP.0, &replayed);
    header.caveats.push(offline::single_node_caveat(owner.node));
    format::write(to, &header, machine.snapshot()?)?;
    Ok(header)
}
