//! The description of a poison command, for operators.

use std::{string::String, vec::Vec};

use crate::{state_machine::ApplyCommand, types::Slot};

/// A command that keeps this node's state machine from making progress. See
/// `paxos/book/library/service.md#poison-commands`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Poison {
    /// What the state machine is doing about it.
    pub state: PoisonState,
    /// The command's slot. If it is not known exactly, the first slot that may hold it.
    pub slot: Slot,
    /// The commands that may be at fault: exactly one if the machine [tracks](ApplyCommand::track) its
    /// commands and failed within one. Empty while the machine is [stalled](PoisonState::Stalled).
    pub suspects: Vec<ApplyCommand>,
    /// What happened and what to do, for an operator.
    pub description: String,
}

/// The state of a machine that has met a [`Poison`] command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PoisonState {
    /// `apply` has been running for more than 10 seconds. It may still return.
    Stalled,
    /// `apply` panicked or returned an error, and the group has halted on this node until it is restarted.
    Failed,
    /// The machine waits before the command, and continues once the command is skipped.
    Paused,
    /// `apply` waits for something local, such as free space, and continues by itself. No command is suspected: this
    /// only mirrors [`Condition::Waiting`](crate::node::Condition::Waiting).
    Waiting,
}
