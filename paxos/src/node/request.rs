//! User requests and their reply channels.

use std::{
    boxed::Box,
    mem,
    sync::{Arc, Mutex, PoisonError},
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::Instant,
};

use super::{admission::Weight, caught, lock, query::Inspection, trace::Trace};
use crate::{
    error::{ProposeError, ReadError},
    types::{Slot, Time},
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
    /// Answered from the local state, which may be stale, once the slot `at_least` has been applied.
    Stale {
        /// The slot to wait for. [`Slot::ZERO`] does not wait.
        at_least: Slot,
    },
}

/// The answers to a batch of reads; see `Group::query_all`.
#[derive(Clone, Debug)]
pub struct Answers {
    /// The answers to the first queries, in order, all from the same state.
    pub answers: Vec<Bytes>,
    /// The remaining queries, in order.
    pub unanswered: Vec<Bytes>,
}

pub(super) enum UserRequest {
    Propose { command: Bytes, reply: Reply, since: Instant, deadline: Option<Time> },
    ProposeAll { commands: Vec<Bytes>, batch: Arc<Batch>, since: Instant, deadline: Option<Time> },
    Read(ReadRequest),
}

impl UserRequest {
    pub(super) const fn since(&self) -> Instant {
        match self {
            Self::Propose { since, .. } | Self::ProposeAll { since, .. } => *since,
            Self::Read(request) => request.since,
        }
    }

    /// The number of commands or queries in the request.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Propose { .. } => 1,
            Self::ProposeAll { commands, .. } => commands.len(),
            Self::Read(request) => request.queries.all().len(),
        }
    }
}

pub(super) type Outcome = Result<Bytes, ProposeError>;

/// Receives the outcome of one proposal. Dropping it reports `Unknown` to the caller.
pub(super) enum Reply {
    One(oneshot::Sender<Outcome>, Trace),
    Callback(Callback, Trace),
    Batch { batch: Arc<Batch>, position: usize },
}

impl Reply {
    pub(super) fn trace(&self) -> &Trace {
        match self {
            Self::One(_, trace) | Self::Callback(_, trace) => trace,
            Self::Batch { batch, .. } => &batch.trace,
        }
    }

    pub(super) fn send(self, outcome: Outcome) {
        match self {
            // The caller may have stopped waiting.
            Self::One(reply, _) => drop(reply.send(outcome)),
            Self::Callback(mut callback, _) => callback.call(outcome),
            Self::Batch { batch, position } => lock(&batch.outcomes)[position] = outcome,
        }
    }
}

/// A callback that runs exactly once, at the latest when it is dropped.
pub(super) struct Callback(Option<Box<dyn FnOnce(Outcome) + Send>>);

impl Callback {
    pub(super) fn new(done: Box<dyn FnOnce(Outcome) + Send>) -> Self {
        Self(Some(done))
    }

    fn call(&mut self, outcome: Outcome) {
        if let Some(done) = self.0.take()
            && let Err(why) = caught("the callback of a proposal panicked", || done(outcome))
        {
            tracing::error!("{why}");
        }
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        self.call(Err(ProposeError::Unknown));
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

/// One read, or several that are answered from the same state.
pub(super) enum Queries {
    One(Bytes, oneshot::Sender<Result<Bytes, ReadError>>),
    Many {
        queries: Vec<Bytes>,
        max_answer_bytes: usize,
        reply: oneshot::Sender<Result<Answers, ReadError>>,
    },
    /// No query: the caller only waits for the read's slot to be applied.
    Barrier(oneshot::Sender<Result<Slot, ReadError>>),
    /// A closure instead of a query. It delivers its own result; the sender reports whether it ran.
    Inspect(Inspection, oneshot::Sender<Result<Slot, ReadError>>),
}

/// A barrier or an inspection counts as one empty query against the admission limits.
static BARRIER: Bytes = Bytes::new();

impl Queries {
    pub(super) fn all(&self) -> &[Bytes] {
        match self {
            Self::One(query, _) => std::slice::from_ref(query),
            Self::Many { queries, .. } => queries,
            Self::Barrier(_) | Self::Inspect(..) => std::slice::from_ref(&BARRIER),
        }
    }

    pub(super) const fn max_answer_bytes(&self) -> usize {
        match self {
            Self::Many { max_answer_bytes, .. } => *max_answer_bytes,
            Self::One(..) | Self::Barrier(_) | Self::Inspect(..) => usize::MAX,
        }
    }

    pub(super) const fn inspection(&self) -> Option<&Inspection> {
        match self {
            Self::Inspect(inspection, _) => Some(inspection),
            _ => None,
        }
    }

    /// Whether the caller has stopped waiting.
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Self::One(_, reply) => reply.is_closed(),
            Self::Many { reply, .. } => reply.is_closed(),
            Self::Barrier(reply) | Self::Inspect(_, reply) => reply.is_closed(),
        }
    }

    /// Sends the caller `answers`, which may cover only a prefix of the queries. A barrier gets the `applied`
    /// slot.
    pub(super) fn answer(self, answers: &mut Vec<Bytes>, applied: Slot) {
        match self {
            Self::One(_, reply) => drop(reply.send(Ok(answers.pop().unwrap_or_default()))),
            Self::Many { mut queries, reply, .. } => {
                let unanswered = queries.split_off(answers.len());
                drop(reply.send(Ok(Answers { answers: mem::take(answers), unanswered })));
            }
            Self::Barrier(reply) | Self::Inspect(_, reply) => drop(reply.send(Ok(applied))),
        }
    }

    pub(super) fn weight(&self) -> Weight {
        Weight::of(self.all())
    }

    pub(super) fn refuse(self, error: ReadError) {
        match self {
            Self::One(_, reply) => drop(reply.send(Err(error))),
            Self::Many { reply, .. } => drop(reply.send(Err(error))),
            Self::Barrier(reply) | Self::Inspect(_, reply) => drop(reply.send(Err(error))),
        }
    }
}

pub(super) struct ReadRequest {
    pub(super) read: Read,
    pub(super) queries: Queries,
    pub(super) since: Instant,
    pub(super) deadline: Time,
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
        let (called, heard) = std::sync::mpsc::channel();
        let callback = Callback::new(Box::new(move |outcome| called.send(outcome).unwrap()));
        drop(Reply::Callback(callback, Trace::default()));
        assert_eq!(heard.try_recv(), Ok(Err(ProposeError::Unknown)));

        let (reply, mut outcomes) = oneshot::channel();
        let batch = Batch::new(2, reply, Trace::default());
        Reply::Batch { batch: batch.clone(), position: 1 }.send(Ok(Bytes::from_static(b"done")));
        assert!(outcomes.try_recv().is_err(), "one command of the batch is still pending");
        drop(Reply::Batch { batch, position: 0 });
        let expected = std::vec![Err(ProposeError::Unknown), Ok(Bytes::from_static(b"done"))];
        assert_eq!(outcomes.try_recv(), Ok(expected));
    }
}
