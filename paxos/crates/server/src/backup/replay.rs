//! The state machines on which an archive is replayed, or a backup is loaded.

use std::io;

use paxos::{GroupId, StateMachine};

use crate::{
    common::restore::Machines,
    data_dir::DataDir,
    state::{Open, Opened},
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

    /// With a directory for each group.
    pub(crate) fn temporary(open: Open<R>, data: DataDir) -> Self {
        Self { open, directory: Box::new(move |group| data.shard(group)) }
    }

    /// Opens `kept` in its own directory, and all other groups in the scratch directory, since their own may be in use.
    pub(crate) fn for_shard(open: Open<R>, data: DataDir, kept: GroupId) -> Self {
        let directory =
            move |group| if group == kept { data.shard(group) } else { data.scratch().shard(group) };
        Self { open, directory: Box::new(directory) }
    }
}

impl<R> Machines for ReplayMachines<R> {
    type Opened = Box<dyn Opened<R>>;

    fn open(&mut self, group: GroupId) -> io::Result<Self::Opened> {
        let data = (self.directory)(group);
        paxos::directory::create(&data.root)?;
        data.discard_unfinished_restore()?;
        (self.open)(&data)
    }

    fn machine(opened: &mut Self::Opened) -> &mut dyn StateMachine {
        opened.as_mut().machine()
    }
}
