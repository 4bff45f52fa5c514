//! Loads a group from an archive or a backup. Everything here blocks.

use std::io;

use anyhow::{Context as _, Result, bail, ensure};
use paxos::{GroupId, StateMachine};

use crate::{
    backup::file,
    platform::Startup,
    program::Program,
    restore::{Machines, Source},
    service::{
        directory::DataDir,
        state::{Open, Opened},
    },
    shards::GROUP,
};

/// Opening a machine deletes the contents of its directory, which must be temporary or belong to an unfinished
/// restore.
pub(crate) struct ReplayMachines<R> {
    open: Open<R>,
    directory: Box<dyn Fn(GroupId) -> DataDir + Send>,
}

impl<R> ReplayMachines<R> {
    /// For a service that is not sharded.
    pub(crate) fn single(open: Open<R>, data: DataDir) -> Self {
        Self { open, directory: Box::new(move |_| data.clone()) }
    }

    /// Opens `kept` in its own directory, and all other groups in the scratch directory, since their own may be in use.
    pub(crate) fn for_shard(open: Open<R>, data: DataDir, kept: GroupId) -> Self {
        let directory =
            move |group| if group == kept { data.shard(group) } else { data.scratch().shard(group) };
        Self { open, directory: Box::new(directory) }
    }
}

impl<R> ReplayMachines<R> {
    /// Loads `shard`, or the state of a service without shards.
    pub(super) fn load(
        mut self,
        program: Program,
        shard: Option<GroupId>,
        source: Source,
        startup: &Startup,
    ) -> Result<Box<dyn Opened<R>>> {
        let group = shard.unwrap_or(GROUP);
        match source {
            Source::Archive(archive) => {
                ensure!(shard.is_some() || archive.groups() <= 1, "it has {} shards", archive.groups());
                Ok(archive.run(&mut self, startup, |it| it == group)?.pop().context("it lacks this group")?.0)
            }
            Source::Backup(from) => {
                let mut opened = self.open(group)?;
                file::restore(program, from, shard, opened.machine())?;
                Ok(opened)
            }
            Source::Import(_) => bail!("{program} cannot import a database"),
        }
    }
}

impl<R> Machines for ReplayMachines<R> {
    type Opened = Box<dyn Opened<R>>;

    fn open(&mut self, group: GroupId) -> io::Result<Self::Opened> {
        let data = (self.directory)(group);
        data.make_empty()?;
        (self.open)(&data)
    }

    fn machine(opened: &mut Self::Opened) -> &mut dyn StateMachine {
        opened.as_mut().machine()
    }
}
