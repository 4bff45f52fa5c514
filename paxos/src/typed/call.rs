//! The input of a typed service's machine.

use std::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::context::{self, Stamp};
use crate::{
    recovery::poison::scope,
    state_machine::{ApplyCommand, Chosen, MachineError, replies::Replies},
    support::quota::Quota,
    types::ProposalId,
};

/// A command that the service executes, with all that belongs to it.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// As the log has it, possibly in a pack with others.
    pub logged: &'a ApplyCommand,
    /// Unlike the id of `logged`, it differs between the calls of a pack.
    pub id: ProposalId,
    /// The part of the logged bytes that is the service's own command.
    pub payload: &'a [u8],
    /// Whether a database must keep the reply, because the command is the first with its idempotency key.
    pub keeps_reply: bool,
    /// `None` at version 0.
    pub(crate) stamp: Option<Stamp>,
    /// What its reply counts against.
    pub(crate) quota: Option<&'a Arc<Quota>>,
}

impl<'a> Call<'a> {
    /// For a command that has come through [`StateMachine::apply`](crate::StateMachine::apply), which carries no context.
    pub(crate) fn of(command: &'a ApplyCommand) -> Self {
        Self {
            logged: command,
            id: command.id,
            payload: &command.payload,
            keeps_reply: false,
            stamp: context::find(command.id),
            quota: None,
        }
    }

    /// Whether the group limits what this command reads; see
    /// [`Executor::can_limit_reads`](crate::internal::service::Executor::can_limit_reads).
    pub fn limits_reads(&self) -> bool {
        self.stamp.is_some_and(|stamp| stamp.limits_reads)
    }

    /// The logged command with only the service's own bytes.
    pub fn to_command(&self) -> ApplyCommand {
        ApplyCommand { payload: self.logged.payload.slice_ref(self.payload), id: self.id, ..*self.logged }
    }

    /// Call it after pushing the reply. If the node cannot afford that, the caller learns only that the command was executed.
    #[inline]
    pub(crate) fn charge_reply(&self, replies: &mut Replies) {
        if let Some(quota) = self.quota
            && !replies.charge_last(quota)
        {
            quota.report_lost_reply();
            replies.push(&super::discarded_reply());
        }
    }

    /// Runs `execute` in the command's context, and [tracks](ApplyCommand::track) it.
    #[inline]
    pub(crate) fn enter<T, E>(&self, execute: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        scope::track(self.logged.slot, self.id, || context::with_stamp(self.stamp, execute))
    }
}

/// [`StateMachine::apply`](crate::StateMachine::apply) for a machine that executes calls.
pub fn apply_as_calls(
    chosen: Chosen<'_>,
    replies: &mut Vec<Bytes>,
    execute: impl FnOnce(&[Call<'_>], &mut Replies) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    let calls: Vec<_> = chosen.commands.iter().map(Call::of).collect();
    let mut written = Replies::default();
    execute(&calls, &mut written)?;
    replies.extend(written.into_each());
    Ok(())
}
