//! Loads the shards of a backup or an archive. Everything here blocks.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use paxos::GroupId;

use crate::{
    backup::{self, ReplayMachines},
    common::{
        node::{ConfigError, Setup},
        platform::Startup,
        restore::{Machines as _, Progress, Source},
    },
    state::Opened,
};

fn name(setup: &Setup) -> Result<&Path> {
    let config = &setup.config;
    Ok(config.restore.as_deref().ok_or_else(|| ConfigError::RestoreInterrupted(config.data_dir.clone()))?)
}

/// Fails unless `--restore` has all `count` shards, and a backup is intact.
pub(crate) fn check_source(setup: &Setup, count: u16, startup: &Startup) -> Result<()> {
    let name = name(setup)?;
    let check = || {
        let found = match Source::open(setup.program, &setup.config, name)? {
            Source::Archive(archive) => archive.groups(),
            Source::Backup(from, bytes) => {
                let from = Progress::begin(startup, "verifying the backup", bytes).reading(from);
                backup::verify(setup.program, from)?.shards.into()
            }
        };
        ensure!(found == usize::from(count), "this program has {count} shards, but it has {}", found.max(1));
        Ok(())
    };
    check().with_context(|| format!("cannot load {}", name.display()))
}

pub(super) fn load(
    setup: &Setup,
    mut machines: ReplayMachines<()>,
    group: GroupId,
) -> Result<Box<dyn Opened<()>>> {
    let name = name(setup)?;
    tracing::info!(%group, "loading {}", name.display());
    let mut load = || match Source::open(setup.program, &setup.config, name)? {
        Source::Archive(archive) => {
            let mut replayed = archive.run_selected(&mut machines, &Startup::default(), |it| it == group)?;
            Ok(replayed.pop().context("it lacks this group")?.0)
        }
        Source::Backup(from, _) => {
            let mut opened = machines.open(group)?;
            backup::restore(setup.program, from, Some(group), opened.machine())?;
            anyhow::Ok(opened)
        }
    };
    load().with_context(|| format!("cannot load {}", name.display()))
}
