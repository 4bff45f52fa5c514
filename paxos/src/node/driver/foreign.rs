//! Keeps a group from running on state that its log did not produce.

use std::{boxed::Box, format, io, vec::Vec};

use bytes::Bytes;

use super::{Driver, End};
use crate::{
    core::Output,
    node::machine::AnyMachine,
    recovery::BOOTSTRAP_ADVICE,
    state_machine::{Chosen, MachineError, QueryError, SnapshotSource, StateMachine},
    types::Slot,
};

/// The part of the machine's initial state that the log has not confirmed yet.
#[derive(Default)]
pub(in crate::node) struct Unconfirmed {
    /// The machine's slot at the start, if that was above everything known to be chosen; otherwise zero.
    slot: Slot,
    /// A machine whose database was written from another log. It is not used until a snapshot replaces its
    /// state.
    pub(super) distrusted: Option<Box<dyn AnyMachine>>,
}

impl Unconfirmed {
    /// Returns the machine that the group starts with: `machine` itself, or a placeholder if it is
    /// distrusted.
    pub(in crate::node) fn new(
        machine: Box<dyn AnyMachine>,
        chosen: Slot,
        is_distrusted: bool,
    ) -> (Self, Box<dyn AnyMachine>) {
        let slot = Some(machine.reaches()).filter(|reaches| *reaches > chosen).unwrap_or_default();
        if !is_distrusted {
            return (Self { slot, distrusted: None }, machine);
        }
        let placeholder = Box::new(Placeholder { may_block: machine.may_block() });
        (Self { slot, distrusted: Some(machine) }, placeholder)
    }
}

impl Driver {
    /// Halts the group if `output` shows that the machine's initial state came from another log. Every slot
    /// in that state must have been chosen before the group started on this node, so it cannot contain a
    /// command proposed since then, or lie above a read index.
    pub(super) fn check_history(&self, output: &Output) -> Result<(), End> {
        let held = self.unconfirmed.slot;
        let contradicts = match output {
            Output::Apply(entry) => {
                entry.slot <= held && entry.commands.iter().any(|command| command.token.is_some())
            }
            Output::ReadReady { slot, .. } => *slot < held,
            _ => false,
        };
        if contradicts { Err(self.reject_state()) } else { Ok(()) }
    }

    #[cold]
    pub(super) fn reject_state(&self) -> End {
        self.shared.metrics.alarms.increment();
        End::Halted(format!(
            "the state machine started at slot {}, which the log of group {} had not reached: its database \
             was written from another log. {BOOTSTRAP_ADVICE}",
            self.unconfirmed.slot, self.shared.id
        ))
    }
}

/// Stands in for a distrusted machine. The replica applies nothing before it installs a snapshot, so only
/// stale reads get here.
pub(in crate::node) struct Placeholder {
    may_block: bool,
}

pub(in crate::node) const UNAVAILABLE: &str =
    "the database was written from another log, and awaits a snapshot from a peer";

impl StateMachine for Placeholder {
    fn applied(&self) -> Slot {
        Slot::ZERO
    }

    fn may_block(&self) -> bool {
        self.may_block
    }

    fn apply(&mut self, _: Chosen<'_>, _: &mut Vec<Bytes>) -> Result<(), MachineError> {
        Err(MachineError::new(UNAVAILABLE))
    }

    fn query(&self, _: Bytes) -> Bytes {
        Bytes::new()
    }

    fn try_query(&self, _: Bytes) -> Result<Bytes, QueryError> {
        Err(QueryError::new(UNAVAILABLE))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Err(MachineError::new(UNAVAILABLE))
    }

    fn restore(&mut self, _: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        Err(MachineError::new(UNAVAILABLE))
    }
}
