//! The state of a replica that does not serve, for a backup.

use std::{
    io::{self, Write},
    sync::Arc,
};

use anyhow::{Result, bail};
use paxos::{
    Group, GroupId, SnapshotSource, StateMachine,
    internal::{GroupExt as _, subscription::replay_before_failure, tasks::spawn_blocking},
    node::{Poison, PoisonState},
};
use tokio::runtime::Handle;

use super::state::Frozen;

/// Opens a group's state machine on its own files. Blocks.
pub(super) type Reopen = Arc<dyn Fn(GroupId) -> io::Result<Box<dyn StateMachine>> + Send + Sync>;

pub(super) async fn freeze_as_it_is(group: &Group) -> Result<Frozen> {
    group.inspect_any(|machine| Ok((machine.applied(), machine.snapshot()?))).await?
}

/// The state before a poison command.
pub(super) async fn freeze(group: &Group, poison: &Poison, reopen: &Reopen) -> Result<Frozen> {
    match poison.state {
        PoisonState::Paused => freeze_as_it_is(group).await,
        // The node has dropped its machine, so this does what a restart would.
        PoisonState::Failed => {
            let group = group.clone();
            let reopen = Arc::clone(reopen);
            let replay = move || {
                let mut machine = reopen(group.id())?;
                Handle::current().block_on(replay_before_failure(&group, &mut machine))?;
                Ok((machine.applied(), Box::new(WithMachine(machine.snapshot()?, machine)) as _))
            };
            spawn_blocking(replay).await?
        }
        _ => bail!("its state machine is stalled; stop the node, and back up its --data-dir"),
    }
}

/// Keeps a database open while its snapshot is written.
struct WithMachine(Box<dyn SnapshotSource>, Box<dyn StateMachine>);

impl SnapshotSource for WithMachine {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let Self(snapshot, _machine) = *self;
        snapshot.write_to(to)
    }
}
