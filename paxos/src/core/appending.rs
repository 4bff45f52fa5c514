//! Commands that are valid only in the state from which the leader has derived them.
//!
//! An ordinary proposal may end up in any later slot. An *appended* command is proposed for one slot, after all earlier
//! ones are chosen, and Paxos never moves a value to another slot. It has a sequence number like any proposal, which must
//! be used up even if another leader takes that slot. The node then forwards a *substitute* under that number.

use bytes::Bytes;

use super::{Replica, io::Input, role::Role};
use crate::types::{Slot, Time};

pub(crate) struct Append {
    /// The command is applied in the next slot, or never.
    pub(crate) after: Slot,
    pub(crate) command: Bytes,
    /// A command without an effect.
    pub(crate) substitute: Bytes,
}

impl Replica {
    /// Makes a leader queue new commands until `until` or the next [`append`](Self::append). Returns its last slot.
    pub(crate) fn hold_commands(&mut self, now: Time, until: Time) -> Option<Slot> {
        self.step(now, Input::Tick);
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(leader.hold_commands(until))
    }

    /// Returns whether the command was proposed. It is not if this node does not lead, or has assigned the slot.
    pub(crate) fn append(&mut self, now: Time, append: Append) -> bool {
        self.hold_commands(now, now);
        if self.base.log.quarantine().is_some() || append.command.len() > self.base.config.max_command_bytes {
            return false;
        }
        self.wake();
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.append(&mut self.base, append.after, append.command, append.substitute)
    }
}
