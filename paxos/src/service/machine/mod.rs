//! The state machine of a service, which adds sessions, the time, idempotency keys and the feed to its
//! executor.
//!
//! At version 0 the machine is indistinguishable from its sessions. Nodes that run only those can therefore share a
//! group with it.

pub(crate) mod executor;
pub(crate) mod format;
mod frozen;
pub(crate) mod history;
pub(crate) mod idempotency;
pub(crate) mod pack;
pub(crate) mod pipelines;
pub(crate) mod position;
pub(crate) mod published;
mod reader;
pub(crate) mod state;
#[cfg(all(test, feature = "testing"))]
mod tests;
pub(crate) mod timer_runs;
pub(crate) mod untyped;
pub(crate) mod versions;
pub(crate) mod watchers;

use std::{any::Any, boxed::Box, fmt, io, marker::PhantomData};

use self::{
    executor::{Executor, HandWritten},
    position::Position,
    untyped::{Declaration, Untyped},
};
use crate::{
    forward_state_machine,
    sessions::{Limits, Sessions, ledger::Ledger},
    state_machine::{
        FileCheck, MachineError, Persistent, Provenance, SnapshotSource, StateMachine,
        interpreter::Interpreter,
    },
    typed::{Service, Typed, TypedStateMachine, context},
    types::Slot,
};

/// The state of the service `S` on one node, for [`Replica::start`](super::Replica::start).
///
/// It also opens the log and the snapshots of a group that has so far run `S` in [`Sessions`].
pub struct Machine<S> {
    pub(crate) untyped: Untyped,
    service: PhantomData<fn(S)>,
}

impl<S: TypedStateMachine> Machine<S> {
    /// A service in memory with this initial state, which must be the same on every node.
    pub fn new(state: S) -> Self {
        Self::of(Typed::new(state).profiled(), Limits::default())
    }

    /// Runs `inspect` in the context of a query. `None` if the machine is not from [`new`](Self::new).
    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&S) -> T) -> Option<(T, Position)> {
        let typed: &Typed<S> = (&*self.untyped.executor as &dyn Any).downcast_ref()?;
        let result = context::with_query(self.untyped.published.clone(), || inspect(typed.state()));
        Some((result, Position::new(self.untyped.end(), 0)))
    }
}

/// A service whose machine decodes its commands with a [`Dispatcher`](crate::typed::Dispatcher).
impl<S: Service + StateMachine> From<Sessions<S>> for Machine<S> {
    fn from(sessions: Sessions<S>) -> Self {
        Self::with_ledger(Box::new(HandWritten(sessions.machine)), sessions.ledger)
    }
}

impl<S: Service> Machine<S> {
    pub(crate) fn of(mut executor: impl Executor, limits: Limits) -> Self {
        let ledger = Ledger::new(limits, &mut executor);
        Self::with_ledger(Box::new(executor), ledger)
    }

    fn with_ledger(executor: Box<dyn Executor>, ledger: Ledger) -> Self {
        Self { untyped: Untyped::new(Declaration::of::<S>(), executor, ledger), service: PhantomData }
    }
}

impl<S: Service> StateMachine for Machine<S> {
    forward_state_machine!(self.untyped);
}

/// What only this project's crates need of a [`Machine`].
pub trait MachineExt<S> {
    /// A service that implements [`Executor`] itself.
    fn with_executor(executor: S, limits: Limits) -> Self
    where
        S: Executor;

    /// The executor, for a test of it.
    fn machine(&self) -> &dyn StateMachine;

    /// The executor, without the rest of the machine.
    fn into_machine(self) -> Box<dyn StateMachine>;
}

impl<S: Service> MachineExt<S> for Machine<S> {
    fn with_executor(executor: S, limits: Limits) -> Self
    where
        S: Executor,
    {
        Self::of(executor, limits)
    }

    fn machine(&self) -> &dyn StateMachine {
        &*self.untyped.executor
    }

    fn into_machine(self) -> Box<dyn StateMachine> {
        self.untyped.executor
    }
}

/// For a restored state that is about to bootstrap a new cluster.
pub fn set_time_back_to<S: Service>(machine: &mut Machine<S>, time_ms: u64) {
    machine.untyped.set_time_back_to(time_ms);
}

/// The state is saved and replayed together with the session table.
impl<S: Service> Persistent for Machine<S> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        self.untyped.interpreter()
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.untyped.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.untyped.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.untyped.checkpoint()
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.untyped.checkpoint_bytes()
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.untyped.file_check()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.untyped.reopen(upto, from)
    }
}

impl<S> fmt::Debug for Machine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("state", &self.untyped.state).finish_non_exhaustive()
    }
}
