//! What a [`Machine`](super::Machine) needs from a service's state, wherever that is.

use std::{boxed::Box, format, time::UNIX_EPOCH};

use bytes::Bytes;

use super::format::Timer;
use crate::{
    state_machine::{ApplyCommand, DigestSource, QueryError, StateMachine},
    typed::{Service, Typed, TypedStateMachine, encode_command},
    types::{ProposalId, Slot},
};

/// It receives each command once, without its session header and stamp. It gets a whole run at a time, because a database
/// commits that in one transaction. Its [`Dispatcher`](crate::typed::Dispatcher) enters each command's context.
pub(crate) trait Executor: StateMachine {
    fn timer(&self) -> Result<Option<Timer>, QueryError>;

    /// The state, for finding out whether a command changes it. The result may outlive a restore.
    fn fingerprint(&self) -> Option<Box<dyn DigestSource>>;

    fn kept_reply(&self, _: &ApplyCommand) -> Option<Bytes> {
        None
    }

    fn release_replies(&mut self, _: &[(Slot, ProposalId)]) {}
}

impl<S: TypedStateMachine> Executor for Typed<S> {
    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        timer_of(self.state())
    }

    fn fingerprint(&self) -> Option<Box<dyn DigestSource>> {
        self.freeze_digest()
    }
}

impl<S: Service + StateMachine> Executor for S {
    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        timer_of(self)
    }

    /// `freeze_digest` might scan a database.
    fn fingerprint(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(self.digest()?))
    }

    fn kept_reply(&self, command: &ApplyCommand) -> Option<Bytes> {
        Service::kept_reply(self, command)
    }

    fn release_replies(&mut self, commands: &[(Slot, ProposalId)]) {
        Service::release_replies(self, commands);
    }
}

fn timer_of(service: &impl Service) -> Result<Option<Timer>, QueryError> {
    let Some((at, command)) = service.next_timer()? else { return Ok(None) };
    let millis = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().div_ceil(1_000_000);
    let command = encode_command(&command)
        .map_err(|error| QueryError::new(format!("its command cannot be encoded: {error}")))?;
    Ok(Some(Timer { at_ms: millis.try_into().unwrap_or(u64::MAX), command }))
}
