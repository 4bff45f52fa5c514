//! Executes queries against a state machine or its parallel reader, on whichever thread the caller is.

use std::{string::String, vec::Vec};

use bytes::Bytes;

use super::caught;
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

/// The queries of one read, copied for execution on another thread.
pub(super) struct Job {
    pub(super) token: Token,
    pub(super) queries: Vec<Bytes>,
    pub(super) max_answer_bytes: usize,
}

/// The result of a [`Job`].
pub(super) struct Executed {
    pub(super) token: Token,
    pub(super) answers: Result<Vec<Bytes>, Failure>,
}

impl Job {
    pub(super) fn on_machine(self, machine: &dyn StateMachine) -> Executed {
        let mut answers = Vec::new();
        let result = on_machine(machine, &self.queries, self.max_answer_bytes, &mut answers);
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
