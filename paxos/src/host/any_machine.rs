//! A state machine of any type, and the calls into it that must survive its panics.

use std::{any::Any, boxed::Box, string::String};

use bytes::Bytes;

use crate::{
    snapshot::checkpoint,
    state_machine::{ApplyCommand, Provenance, SnapshotSource, StateMachine},
    support::unwind::caught,
};

/// A state machine whose concrete type can be recovered, for [`Group::inspect`](crate::Group::inspect).
pub(crate) trait AnyMachine: StateMachine + Any {
    /// Whether any of the commands [may be slow](StateMachine::may_be_slow). The loop is compiled for each
    /// machine type, so it costs nothing if the machine uses the default `may_be_slow`.
    fn declares_slow(&self, commands: &[ApplyCommand]) -> bool {
        let any = || commands.iter().any(|command| self.may_be_slow(&command.payload));
        // A panic in a hint must not halt the group, and the command is safe on either thread.
        caught("may_be_slow panicked", any).unwrap_or(true)
    }

    /// The same for [queries](StateMachine::query_may_be_slow).
    fn declares_slow_query(&self, queries: &[Bytes]) -> bool {
        let any = || queries.iter().any(|query| self.query_may_be_slow(query));
        caught("query_may_be_slow panicked", any).unwrap_or(true)
    }
}

impl<M: StateMachine> AnyMachine for M {}

impl dyn AnyMachine {
    /// Freezes the state. An error or a panic means that the machine cannot provide a snapshot.
    pub(super) fn try_snapshot(&self) -> Result<Box<dyn SnapshotSource>, String> {
        caught("snapshot panicked", || self.snapshot())?.map_err(|error| error.why)
    }

    /// Starts a checkpoint of a persistent machine.
    pub(super) fn try_checkpoint(&mut self, own: Provenance) -> Result<Box<dyn SnapshotSource>, String> {
        caught("checkpoint panicked", || checkpoint::start(self, own))?.map_err(|error| error.why)
    }

    /// See [`Persistent::checkpoint_bytes`](crate::Persistent::checkpoint_bytes).
    pub(super) fn checkpoint_bytes(&mut self) -> u64 {
        let bytes = || Some(self.persistent()?.checkpoint_bytes());
        caught("checkpoint_bytes panicked", bytes).ok().flatten().unwrap_or_default()
    }
}
