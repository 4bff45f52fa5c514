//! The state machine on which an archive is replayed.

use std::io;

use paxos::{GroupId, StateMachine};

use crate::{
    common::restore::Machines,
    data_dir::DataDir,
    state::{Open, Opened},
};

/// `data` must be temporary, or belong to an unfinished restore: its contents are deleted.
pub(crate) struct ReplayMachine<R> {
    pub(crate) open: Open<R>,
    pub(crate) data: DataDir,
}

impl<R> Machines for ReplayMachine<R> {
    type Opened = Box<dyn Opened<R>>;

    fn open(&mut self, _: GroupId) -> io::Result<Self::Opened> {
        self.data.discard_unfinished_restore()?;
        (self.open)(&self.data)
    }

    fn machine(opened: &mut Self::Opened) -> &mut dyn StateMachine {
        opened.as_mut().machine()
    }
}
