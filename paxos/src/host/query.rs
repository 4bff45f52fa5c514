//! Reads, and their execution against a state machine or its parallel reader on the caller's thread.

use std::{
    any::{Any, type_name},
    boxed::Box,
    format, slice,
    string::String,
    sync::{Arc, Mutex},
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;

use super::any_machine::AnyMachine;
use crate::{
    core::Token,
    state_machine::{ParallelReader, QueryError, StateMachine},
    support::unwind::{caught, lock},
    types::Slot,
};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Read {
    /// Sees every write acknowledged before the read began, on any node.
    #[default]
    Linearizable,
    /// Linearizable, but a leader that holds a lease ([`core::Config::lease`](crate::core::Config::lease))
    /// answers without contacting other nodes. This falls back to [`Read::Linearizable`] on other nodes, and
    /// on a leader without a lease: leases are disabled, or the leader is new, is transferring leadership or
    /// has not heard from a quorum.
    ///
    /// **This relies on clocks.** A deposed leader may return stale data if the monotonic clocks of two nodes
    /// drift by more than [`Lease::max_drift_permille`](crate::core::Lease::max_drift_permille), or if a
    /// clock stops while its machine is suspended. A paused process is safe, because the lease is checked
    /// again after the query has run.
    Lease,
    /// Answered from the local state of any replica, including a learner, without a round trip. It sees every
    /// write that was acknowledged more than `max_staleness` before the read began, and every write that this
    /// node has acknowledged. Successive reads on one node never go back in time.
    ///
    /// While such reads arrive, the node confirms its state with the leader in the background, three times per
    /// `max_staleness`. A read falls back to [`Read::Linearizable`] if the last confirmation is too old. That
    /// applies to the first read after a minute without any, and on a node that lags or is disconnected.
    /// Choose at least twice the latency of a linearizable read, and at least 10 ms.
    ///
    /// The bound is measured on this node's monotonic clock, which may stop while its machine is suspended.
    /// A client outside the cluster can move between nodes, so it reads linearizably instead.
    Bounded {
        /// The age up to which other nodes' writes may be missing.
        max_staleness: Duration,
    },
    /// Answered from the local state, which may be stale, once the slot `at_least` has been applied.
    ///
    /// A service never answers from an older state than before a restart. Until its replica has caught up
    /// once, the read therefore waits or fails like a linearizable one.
    Stale {
        /// The slot to wait for. [`Slot::ZERO`] does not wait.
        at_least: Slot,
    },
}

/// What a read asks.
#[derive(Clone)]
pub(crate) enum Query {
    One(Bytes),
    /// Queries that are answered from the same state: at least the first, then more until their answers
    /// total `max_answer_bytes`.
    Many {
        queries: Vec<Bytes>,
        max_answer_bytes: usize,
    },
    /// No query: the caller only waits for the read's slot to be applied.
    Barrier,
    /// A closure instead of a query. It delivers its own result.
    Inspect(Inspection),
}

/// A barrier or an inspection counts as one empty query against the admission limits.
static BARRIER: Bytes = Bytes::new();

impl Query {
    pub(crate) fn all(&self) -> &[Bytes] {
        match self {
            Self::One(query) => slice::from_ref(query),
            Self::Many { queries, .. } => queries,
            Self::Barrier | Self::Inspect(_) => slice::from_ref(&BARRIER),
        }
    }

    pub(crate) const fn is_inspection(&self) -> bool {
        matches!(self, Self::Inspect(_))
    }

    /// Runs on the machine, and appends the answers.
    pub(super) fn run(&self, machine: &dyn AnyMachine, answers: &mut Vec<Bytes>) -> Result<(), Failure> {
        guarded(|| match self {
            Self::Inspect(inspection) => inspection.run(machine),
            _ => self.answer_each(answers, |query| machine.try_query(query)),
        })
    }

    fn answer_each(
        &self,
        answers: &mut Vec<Bytes>,
        mut execute: impl FnMut(Bytes) -> Result<Bytes, QueryError>,
    ) -> Result<(), QueryError> {
        let max_bytes =
            if let Self::Many { max_answer_bytes, .. } = self { *max_answer_bytes } else { usize::MAX };
        answers.reserve_exact(self.all().len());
        let mut bytes = 0;
        for query in self.all() {
            let answer = execute(query.clone())?;
            bytes += answer.len();
            answers.push(answer);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(())
    }
}

/// Why a read has no answer. Either way only that read fails, because a query cannot change the state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Error(QueryError),
    Panic(String),
}

type Inspect = dyn FnOnce(&dyn AnyMachine) -> Result<(), QueryError> + Send;

/// The closure of a [`Group::inspect`](crate::Group::inspect). It is shared, so that the read still has it
/// when its job postpones it.
#[derive(Clone)]
pub(crate) struct Inspection(Arc<Mutex<Option<Box<Inspect>>>>);

impl Inspection {
    pub(crate) fn new<M: StateMachine>(inspect: impl FnOnce(&M) + Send + 'static) -> Self {
        let inspect = |machine: &dyn AnyMachine| {
            (machine as &dyn Any).downcast_ref().map(inspect).ok_or_else(|| {
                QueryError::new(format!(
                    "the group's state machine is not a `{}`; name the exact type that the group was started \
                     with, including wrappers such as `Sessions`",
                    type_name::<M>()
                ))
            })
        };
        Self(Arc::new(Mutex::new(Some(Box::new(inspect)))))
    }

    pub(crate) fn of_any(inspect: impl FnOnce(&dyn StateMachine) + Send + 'static) -> Self {
        let inspect = |machine: &dyn AnyMachine| {
            inspect(machine);
            Ok(())
        };
        Self(Arc::new(Mutex::new(Some(Box::new(inspect)))))
    }

    fn run(&self, machine: &dyn AnyMachine) -> Result<(), QueryError> {
        let inspect = lock(&self.0).take();
        inspect.map_or(Ok(()), |inspect| inspect(machine))
    }
}

/// A read, copied for a job.
pub(super) struct Dispatched {
    pub(super) token: Token,
    pub(super) query: Query,
}

/// The result of a [`Dispatched`] read.
pub(crate) struct Executed {
    pub(super) token: Token,
    pub(super) answers: Result<Vec<Bytes>, Failure>,
}

impl Dispatched {
    pub(super) fn on_machine(self, machine: &dyn AnyMachine) -> Executed {
        let mut answers = Vec::new();
        let result = self.query.run(machine, &mut answers);
        Executed { token: self.token, answers: result.map(|()| answers) }
    }

    /// `None` if it `must_be_short`, and is not.
    pub(super) fn on_reader(&self, reader: &dyn ParallelReader, must_be_short: bool) -> Option<Executed> {
        let mut answers = Vec::new();
        let mut has_given_up = false;
        let result = guarded(|| {
            let mut view = reader.view()?;
            self.query.answer_each(&mut answers, |query| {
                let answer = if must_be_short { view.query_if_short(query) } else { Some(view.query(query)) };
                has_given_up = answer.is_none();
                answer.unwrap_or_else(|| Err(QueryError::new(String::new())))
            })
        });
        (!has_given_up).then(|| Executed { token: self.token, answers: result.map(|()| answers) })
    }
}

fn guarded(execute: impl FnOnce() -> Result<(), QueryError>) -> Result<(), Failure> {
    caught("query panicked", execute).map_err(Failure::Panic)?.map_err(Failure::Error)
}
