//! Whether a command is taken at all, before it goes to its group.

mod clock;
mod facts;
mod gate;
mod time;

pub(super) use self::gate::watch;
pub use self::gate::{Gate, UpgradeOptions};
use super::Shared;
use crate::{
    commands::Flags,
    machine::operations::{self as op, Operation},
};

impl Shared {
    /// The error for the client, if a command with so many operands cannot be taken now.
    pub(super) fn admit(&self, operation: &Operation, operands: usize) -> Result<(), String> {
        let command = &operation.command;
        // With a deadline an old command is a new one.
        let needed = if operation.needs_time(operands) { &op::EXPIRE } else { operation };
        if let Some(refusal) = self.gate.refusal(command.name, needed) {
            return Err(refusal);
        }
        // Without a timestamp the command would fail on its own, inside a transaction that otherwise commits.
        if operation.is_write() && operation.needs_time(operands) && self.gate.clock.now().is_none() {
            return Err("LOADING the nodes have not agreed on the time yet".into());
        }
        // It counts what it refuses.
        if command.flags.has(Flags::DENYOOM)
            && let Some(refusal) = self.room.refusal()
        {
            return Err(refusal);
        }
        Ok(())
    }
}
