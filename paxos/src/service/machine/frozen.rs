//! The parts of a [`Machine`](crate::service::Machine)'s snapshots and checkpoints, in their order.

use std::{
    boxed::Box,
    format,
    io::{self, Read, Write},
};

use super::{
    history::{History, Page},
    idempotency::{FrozenKeys, Keys},
    pipelines::Pipelines,
    state::State,
};
use crate::state_machine::{MachineError, SnapshotSource};

pub(super) struct Frozen {
    pub(super) state: State,
    pub(super) history: Option<History>,
    pub(super) keys: FrozenKeys,
    pub(super) pipelines: Pipelines,
    pub(super) sessions: Box<dyn SnapshotSource>,
}

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        self.state.write(self.history.map(History::into_page), to)?;
        self.keys.write(to)?;
        self.pipelines.write(to)?;
        self.sessions.write_to(to)
    }
}

/// What precedes the sessions.
pub(super) struct Prefix {
    pub(super) state: State,
    pub(super) history: Option<Page>,
    pub(super) keys: Keys,
    pub(super) pipelines: Pipelines,
}

impl Prefix {
    /// In a program of version `own`. Also returns the rest of the snapshot.
    pub(super) fn read(from: &mut dyn Read, own: u32) -> Result<(Self, impl Read), MachineError> {
        let unreadable = |error| MachineError::new(format!("cannot read the snapshot: {error}"));
        let (state, history, rest) = State::read(from, own)?;
        let (keys, rest) = Keys::read(rest).map_err(unreadable)?;
        let (pipelines, rest) = Pipelines::read(rest).map_err(unreadable)?;
        Ok((Self { state, history, keys, pipelines }, rest))
    }
}
