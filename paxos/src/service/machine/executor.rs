//! What a [`Machine`](crate::service::Machine) needs from a service's state, wherever that is.

use std::{any::Any, boxed::Box, vec::Vec};

use bytes::Bytes;

use super::{
    format::{Entry, Timer},
    pack,
};
use crate::{
    forward_state_machine,
    planted::{self, Bug},
    state_machine::{Chosen, DigestSource, MachineError, QueryError, StateMachine, replies::Replies},
    typed::{Service, Typed, TypedStateMachine, call::Call, context},
    types::{ProposalId, Slot},
};

/// Its queries, snapshots and digests are those of its [`StateMachine`], whose `apply` a `Machine` does not call.
pub trait Executor: StateMachine + Any {
    /// Like `apply`, and pushes one reply per call. It gets a whole run, because a database commits that in one
    /// transaction.
    fn execute(&mut self, upto: Slot, calls: &[Call<'_>], replies: &mut Replies) -> Result<(), MachineError>;

    /// See [`Timer::of`].
    fn timer(&self) -> Result<Option<Timer>, QueryError>;

    /// The state, for finding out whether a command changes it. The result may outlive a restore.
    fn fingerprint(&self) -> Option<Box<dyn DigestSource>> {
        // `freeze_digest` might scan a database.
        Some(Box::new(self.digest()?))
    }

    /// The reply that a database has [kept](Call::keeps_reply) for a call that it has executed before a restart.
    fn kept_reply(&self, _: &Call<'_>) -> Option<Bytes> {
        None
    }

    /// The replies of these commands are no longer retained, so a database should delete them.
    fn release_replies(&mut self, _: &[(Slot, ProposalId)]) {}

    /// Whether it refuses a call that [reads too much](Call::limits_reads). That changes what a command does, so it begins with the
    /// next version of the service.
    fn can_limit_reads(&self) -> bool {
        false
    }

    /// Called once, on a state from a backup that is about to bootstrap a new group.
    fn restored(&mut self) -> Result<(), MachineError> {
        Ok(())
    }

    /// [`StateMachine::may_be_slow`] for a command as the log has it, which most executors need not parse.
    fn entry_may_be_slow(&self, _: &[u8]) -> bool {
        false
    }
}

impl<S: TypedStateMachine> Executor for Typed<S> {
    fn execute(&mut self, upto: Slot, calls: &[Call<'_>], replies: &mut Replies) -> Result<(), MachineError> {
        Self::execute(self, upto, calls, replies)
    }

    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        Timer::of(self.state())
    }

    fn fingerprint(&self) -> Option<Box<dyn DigestSource>> {
        self.freeze_digest()
    }
}

/// A machine that has only `apply`. Its [`Dispatcher`](crate::typed::Dispatcher) finds each command's context by its id.
pub(super) struct HandWritten<S>(pub(super) S);

impl<S: StateMachine> StateMachine for HandWritten<S> {
    forward_state_machine!(self.0);
}

impl<S: Service + StateMachine> Executor for HandWritten<S> {
    fn execute(&mut self, upto: Slot, calls: &[Call<'_>], replies: &mut Replies) -> Result<(), MachineError> {
        let commands: Vec<_> = calls.iter().map(Call::to_command).collect();
        let stamps = calls.iter().filter_map(|call| Some((call.id, call.stamp?))).collect();
        let mut own = Vec::with_capacity(calls.len());
        context::with_run(stamps, || self.0.apply(Chosen { upto, commands: &commands }, &mut own))?;
        for (index, reply) in own.into_iter().enumerate() {
            replies.push(&reply);
            calls.get(index).inspect(|call| call.charge_reply(replies));
        }
        Ok(())
    }

    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        Timer::of(&self.0)
    }

    fn entry_may_be_slow(&self, entry: &[u8]) -> bool {
        if planted::is(Bug::SlowCallGoesUnnoticed) {
            return self.0.may_be_slow(entry);
        }
        pack::entries(entry).filter_map(Entry::own_command).any(|command| self.0.may_be_slow(command))
    }
}
