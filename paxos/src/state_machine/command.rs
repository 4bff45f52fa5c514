//! The input of a state machine.

use bytes::Bytes;

use crate::types::{Ballot, ProposalId, Slot};

/// A chosen command, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyCommand {
    /// The slot of the log entry that holds the command.
    pub slot: Slot,
    /// The ballot of the leader that first proposed the command. It is the same on every replica and can
    /// serve as a fencing token. A machine that fences must keep the highest ballot it has seen, since a
    /// deposed leader's entries may still be chosen later.
    pub ballot: Ballot,
    /// Identifies the proposal and the node that made it.
    pub id: ProposalId,
    /// The command's bytes.
    pub payload: Bytes,
}

/// A *run*: a batch of consecutive chosen commands, in log order.
#[derive(Clone, Copy, Debug)]
pub struct Chosen<'a> {
    /// The last slot of the run. Afterwards the machine has applied all slots up to it, including those
    /// without commands.
    pub upto: Slot,
    /// The commands; may be empty.
    pub commands: &'a [ApplyCommand],
}
