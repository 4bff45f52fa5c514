//! Executes queries against a state machine or its parallel reader, on the caller's thread.

use std::{
    any::{Any, type_name},
    boxed::Box,
    format,
    string::String,
    sync::{Arc, Mutex},
    vec::Vec,
};

use bytes::Bytes;

use super::{
    caught,
    driver::{Placeholder, UNAVAILABLE},
    lock,
    machine::AnyMachine,
};
use crate::{
    core::Token,
    state_machine::{ParallelReader, QueryError, StateMachine},
};

/// Why a read has no answer. Either way only that read fails, because a query cannot change the state.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Error(QueryError),
    Panic(String),
}

type Inspect = dyn FnOnce(&dyn Any) -> Result<(), QueryError> + Send;

/// The closure of a [`Group::inspect`](super::Group::inspect). It is shared, so that the read still has it
/// when a [`Job`] is postponed.
#[derive(Clone)]
pub(super) struct Inspection(Arc<Mutex<Option<Box<Inspect>>>>);

impl Inspection {
    pub(super) fn new<M: StateMachine>(inspect: impl FnOnce(&M) + Send + 'static) -> Self {
        let inspect = |machine: &dyn Any| {
            if machine.is::<Placeholder>() {
                return Err(QueryError::new(UNAVAILABLE));
            }
            machine.downcast_ref().map(inspect).ok_or_else(|| {
                QueryError(format!(
                    "the group's state machine is not a `{}`; name the exact type that the group was started \
                     with, including wrappers such as `Sessions`",
                    type_name::<M>()
                ))
            })
        };
        Self(Arc::new(Mutex::new(Some(Box::new(inspect)))))
    }

    pub(super) fn run(&self, machine: &dyn AnyMachine) -> Result<(), Failure> {
        let inspect = lock(&self.0).take();
        guarded(|| inspect.map_or(Ok(()), |inspect| inspect(machine)))
    }
}

/// The queries of one read, copied for execution on another thread.
pub(super) struct Job {
    pub(super) token: Token,
    pub(super) queries: Vec<Bytes>,
    pub(super) max_answer_bytes: usize,
    /// Runs instead of the queries.
    pub(super) inspection: Option<Inspection>,
}

/// The result of a [`Job`].
pub(super) struct Executed {
    pub(super) token: Token,
    pub(super) answers: Result<Vec<Bytes>, Failure>,
}

impl Job {
    pub(super) fn on_machine(self, machine: &dyn AnyMachine) -> Executed {
        let mut answers = Vec::new();
        let result = match self.inspection {
            Some(inspection) => inspection.run(machine),
            None => on_machine(machine, &self.queries, self.max_answer_bytes, &mut answers),
        };
        Executed { token: self.token, answers: result.map(|()| answers) }
    }

    pub(super) fn on_reader(self, reader: &dyn ParallelReader) -> Executed {
        let mut answers = Vec::new();
        let result = guarded(|| {
            let mut view = reader.view()?;
            answer_each(&self.queries, self.max_answer_bytes, &mut answers, |query| view.query(query))
        });
        Executed { token: self.token, answers: result.map(|()| answers) }
    }
}

/// Appends the answers to `queries`: at least the first, then more until they total `max_answer_bytes`.
pub(super) fn on_machine(
    machine: &dyn StateMachine,
    queries: &[Bytes],
    max_answer_bytes: usize,
    answers: &mut Vec<Bytes>,
) -> Result<(), Failure> {
    guarded(|| answer_each(queries, max_answer_bytes, answers, |query| machine.try_query(query)))
}

fn answer_each(
    queries: &[Bytes],
    max_answer_bytes: usize,
    answers: &mut Vec<Bytes>,
    mut execute: impl FnMut(Bytes) -> Result<Bytes, QueryError>,
) -> Result<(), QueryError> {
    answers.reserve_exact(queries.len());
    let mut bytes = 0;
    for query in queries {
        let answer = execute(query.clone())?;
        bytes += answer.len();
        answers.push(answer);
        if bytes >= max_answer_bytes {
            break;
        }
    }
    Ok(())
}

fn guarded(execute: impl FnOnce() -> Result<(), QueryError>) -> Result<(), Failure> {
    caught("query panicked", execute).map_err(Failure::Panic)?.map_err(Failure::Error)
}
