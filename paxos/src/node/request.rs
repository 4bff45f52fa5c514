//! User requests and their reply channels.

use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
    vec::Vec,
};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tracing::Span;

use super::{admission::Weight, trace::Trace};
use crate::{
    error::{ChangeError, ProposeError, ReadError, TransferError},
    host::{self, Query, Read},
    snapshot::SnapshotError,
    support::unwind::lock,
    types::{Membership, NodeId, Slot, Time},
};

/// The answers to a batch of reads; see `Group::query_all`.
#[derive(Clone, Debug)]
pub struct Answers {
    /// The answers to the first queries, in order, all from the same state.
    pub answers: Vec<Bytes>,
    /// The remaining queries, in order.
    pub unanswered: Vec<Bytes>,
}

pub(super) enum UserRequest {
    Propose { command: Bytes, reply: Reply, since: Time, deadline: Option<Time> },
    ProposeAll { commands: Vec<Bytes>, batch: Arc<Batch>, since: Time, deadline: Option<Time> },
    Read(ReadRequest),
}

impl UserRequest {
    pub(super) const fn since(&self) -> Time {
        match self {
            Self::Propose { since, .. } | Self::ProposeAll { since, .. } => *since,
            Self::Read(request) => request.since,
        }
    }

    /// Whether it holds commands or queries.
    pub(super) const fn is_from_client(&self) -> bool {
        !matches!(self, Self::Read(ReadRequest { query: Query::Barrier | Query::Inspect(_), .. }))
    }

    /// The number of commands or queries in the request.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Propose { .. } => 1,
            Self::ProposeAll { commands, .. } => commands.len(),
            Self::Read(request) => request.query.all().len(),
        }
    }
}

pub(super) type Outcome = Result<Bytes, ProposeError>;

/// Receives the outcome of one proposal. Dropping it reports `Unknown` to the caller.
pub(super) enum Reply {
    One(oneshot::Sender<Outcome>, Trace),
    Batch { batch: Arc<Batch>, position: usize },
}

impl Reply {
    fn trace(&self) -> &Trace {
        match self {
            Self::One(_, trace) => trace,
            Self::Batch { batch, .. } => &batch.trace,
        }
    }

    pub(super) fn send(self, outcome: Outcome) {
        match self {
            // The caller may have stopped waiting.
            Self::One(reply, _) => drop(reply.send(outcome)),
            Self::Batch { batch, position } => lock(&batch.outcomes)[position] = outcome,
        }
    }
}

/// Collects the outcomes of a batch of proposals, and sends them when the last reference is dropped.
pub(super) struct Batch {
    outcomes: Mutex<Vec<Outcome>>,
    reply: Option<oneshot::Sender<Vec<Outcome>>>,
    trace: Trace,
}

impl Batch {
    pub(super) fn new(commands: usize, reply: oneshot::Sender<Vec<Outcome>>, trace: Trace) -> Arc<Self> {
        Arc::new(Self {
            outcomes: Mutex::new(std::vec![Err(ProposeError::Unknown); commands]),
            reply: Some(reply),
            trace,
        })
    }

    /// Sets the outcome of all commands from `position` on.
    pub(super) fn set_from(&self, position: usize, outcome: Outcome) {
        lock(&self.outcomes)[position..].fill(outcome);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let outcomes = mem::take(self.outcomes.get_mut().unwrap_or_else(PoisonError::into_inner));
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(outcomes);
        }
    }
}

/// Receives the outcome of a read.
pub(super) enum ReadReply {
    One(oneshot::Sender<Result<Bytes, ReadError>>),
    Many(oneshot::Sender<Result<Answers, ReadError>>),
    /// For a barrier or an inspection, which gets the applied slot.
    Slot(oneshot::Sender<Result<Slot, ReadError>>),
}

impl ReadReply {
    /// Sends the caller `answers`, which may cover only a prefix of the queries.
    pub(super) fn answer(self, query: Query, answers: &mut Vec<Bytes>, applied: Slot) {
        match self {
            Self::One(reply) => drop(reply.send(Ok(answers.pop().unwrap_or_default()))),
            Self::Many(reply) => {
                let unanswered = match query {
                    Query::Many { mut queries, .. } => queries.split_off(answers.len()),
                    _ => Vec::new(),
                };
                drop(reply.send(Ok(Answers { answers: mem::take(answers), unanswered })));
            }
            Self::Slot(reply) => drop(reply.send(Ok(applied))),
        }
    }

    pub(super) fn refuse(self, error: ReadError) {
        match self {
            Self::One(reply) => drop(reply.send(Err(error))),
            Self::Many(reply) => drop(reply.send(Err(error))),
            Self::Slot(reply) => drop(reply.send(Err(error))),
        }
    }
}

pub(super) struct ReadRequest {
    pub(super) read: Read,
    pub(super) query: Query,
    pub(super) reply: ReadReply,
    pub(super) since: Time,
    pub(super) deadline: Time,
}

/// Whoever waits for a request that the host has taken.
pub(super) enum Caller {
    Proposal { reply: Reply, since: Time, bytes: usize },
    Read(Reader),
    Change(Responder<Result<Membership, ChangeError>>),
    Transfer(Responder<Result<NodeId, TransferError>>),
    Save(Responder<Result<Slot, SnapshotError>>),
}

/// The caller of a read.
pub(super) struct Reader {
    pub(super) reply: ReadReply,
    pub(super) since: Time,
    pub(super) read: Read,
    pub(super) weight: Weight,
}

impl host::Caller for Caller {
    fn is_abandoned(&self) -> bool {
        let Self::Read(Reader { reply, .. }) = self else { return false };
        match reply {
            ReadReply::One(reply) => reply.is_closed(),
            ReadReply::Many(reply) => reply.is_closed(),
            ReadReply::Slot(reply) => reply.is_closed(),
        }
    }

    fn span(&self) -> Option<&Span> {
        let Self::Proposal { reply, .. } = self else { return None };
        reply.trace().span()
    }
}

/// Answers an administrative request: status, leadership transfer, membership change or snapshot. If the
/// group ends, this is dropped and the caller sees the channel close.
pub(super) struct Responder<T> {
    // Declared first so that it is released before the caller wakes, since the caller may send another
    // request immediately.
    permit: OwnedSemaphorePermit,
    answer: oneshot::Sender<T>,
}

impl<T> Responder<T> {
    /// Takes one of the group's permits. `None` if too many requests are pending.
    pub(super) fn new(permits: &Arc<Semaphore>) -> Option<(Self, oneshot::Receiver<T>)> {
        let permit = permits.clone().try_acquire_owned().ok()?;
        let (answer, answered) = oneshot::channel();
        Some((Self { permit, answer }, answered))
    }

    pub(super) fn answer(self, answer: T) {
        drop(self.permit);
        // The caller may have stopped waiting.
        let _ = self.answer.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_reply_reports_an_unknown_outcome() {
        let (reply, mut outcomes) = oneshot::channel();
        let batch = Batch::new(2, reply, Trace::default());
        Reply::Batch { batch: batch.clone(), position: 1 }.send(Ok(Bytes::from_static(b"done")));
        assert!(outcomes.try_recv().is_err(), "one command of the batch is still pending");
        drop(Reply::Batch { batch, position: 0 });
        let expected = std::vec![Err(ProposeError::Unknown), Ok(Bytes::from_static(b"done"))];
        assert_eq!(outcomes.try_recv(), Ok(expected));
    }
}
