//! User requests and their reply channels.

use std::{boxed::Box, mem, sync::Arc, vec::Vec};

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tracing::Span;

use super::{admission::Weight, trace::Trace};
use crate::{
    error::{ChangeError, ProposeError, ReadError, TransferError},
    host::{self, Commands, Query, Read},
    snapshot::SnapshotError,
    state_machine::packing::Packing,
    support::{
        quota::{Claim, FREE_BYTES, Quota},
        small_bytes::SmallBytes,
    },
    types::{Membership, NodeId, Slot, Time},
};

/// Small, because one query that waits for long keeps all of it.
const QUERY_BUFFER_BYTES: usize = 512;

/// The answers to a batch of reads; see `Group::query_all`.
#[derive(Clone, Debug)]
pub struct Answers {
    /// The answers to the first queries, in order, all from the same state.
    pub answers: Vec<Bytes>,
    /// The remaining queries, in order.
    pub unanswered: Vec<Bytes>,
}

pub(super) enum UserRequest {
    Propose { commands: Commands, reply: Reply, since: Time, deadline: Option<Time> },
    Read(ReadRequest),
}

impl UserRequest {
    pub(super) const fn since(&self) -> Time {
        match self {
            Self::Propose { since, .. } => *since,
            Self::Read(request) => request.since,
        }
    }

    /// Whether it holds commands or queries.
    pub(super) const fn is_from_client(&self) -> bool {
        !matches!(
            self,
            Self::Read(ReadRequest { query: Asked::Other(Query::Barrier | Query::Inspect(_)), .. })
        )
    }

    /// The number of commands or queries in the request.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Propose { commands, .. } => commands.all().len(),
            Self::Read(request) => request.query.weight().count,
        }
    }
}

pub(super) type Outcome = Result<Bytes, ProposeError>;

/// Receives the outcomes of a proposal. Dropping it reports `Unknown` to the caller.
pub(super) enum Reply {
    One(oneshot::Sender<Outcome>, Trace),
    Many(Box<Batch>),
}

pub(super) struct Batch {
    pub(super) parts: Vec<Part>,
    pub(super) reply: oneshot::Sender<Vec<Outcome>>,
    pub(super) trace: Trace,
}

/// One command of a batch.
pub(super) enum Part {
    Open { bytes: usize },
    Ended(Outcome),
}

impl Reply {
    fn trace(&self) -> &Trace {
        match self {
            Self::One(_, trace) => trace,
            Self::Many(batch) => &batch.trace,
        }
    }

    /// How many commands the proposal has, counting a pack as one.
    #[inline]
    pub(super) fn commands(&self) -> usize {
        if let Self::Many(batch) = self { batch.parts.len() } else { 1 }
    }

    /// How many commands have a reply so far.
    #[inline]
    pub(super) fn applied(&self) -> usize {
        let Self::Many(batch) = self else { return 0 };
        batch.parts.iter().filter(|part| matches!(part, Part::Ended(Ok(_)))).count()
    }

    /// Answers the caller, who may have stopped waiting. `rest` has the outcome of each command that is still open, by its
    /// size, which is `None` if it is the only one.
    #[inline]
    pub(super) fn send(self, mut rest: impl FnMut(Option<usize>) -> Outcome) {
        match self {
            Self::One(reply, _) => drop(reply.send(rest(None))),
            Self::Many(batch) => {
                let outcome = |part| match part {
                    Part::Open { bytes } => rest(Some(bytes)),
                    Part::Ended(outcome) => outcome,
                };
                drop(batch.reply.send(batch.parts.into_iter().map(outcome).collect()));
            }
        }
    }
}

/// An answer, as it waits for its caller.
pub(crate) enum Charged {
    Kept { answer: SmallBytes, _claim: Option<Claim> },
    Discarded { bytes: usize },
}

impl Charged {
    #[inline]
    fn new(answer: Bytes, quota: &Arc<Quota>) -> Self {
        let bytes = answer.len();
        let answer = answer.into();
        if bytes <= FREE_BYTES {
            return Self::Kept { answer, _claim: None };
        }
        quota
            .claim(bytes)
            .map_or(Self::Discarded { bytes }, |claim| Self::Kept { answer, _claim: Some(claim) })
    }
}

/// Receives the outcome of a read.
pub(super) enum ReadReply {
    One(oneshot::Sender<Result<Bytes, ReadError>>),
    Charged(oneshot::Sender<Result<Charged, ReadError>>),
    Many(oneshot::Sender<Result<Answers, ReadError>>),
    /// For a barrier or an inspection, which gets the applied slot.
    Slot(oneshot::Sender<Result<Slot, ReadError>>),
}

impl ReadReply {
    /// Sends the caller `answers`, which may cover only a prefix of the queries.
    pub(super) fn answer(self, query: Query, answers: &mut Vec<Bytes>, applied: Slot, quota: &Arc<Quota>) {
        match self {
            Self::One(reply) => drop(reply.send(Ok(answers.pop().unwrap_or_default()))),
            Self::Charged(reply) => {
                drop(reply.send(Ok(Charged::new(answers.pop().unwrap_or_default(), quota))));
            }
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
            Self::Charged(reply) => drop(reply.send(Err(error))),
            Self::Many(reply) => drop(reply.send(Err(error))),
            Self::Slot(reply) => drop(reply.send(Err(error))),
        }
    }
}

pub(super) struct ReadRequest {
    pub(super) read: Read,
    pub(super) query: Asked,
    pub(super) reply: ReadReply,
    pub(super) since: Time,
    pub(super) deadline: Time,
}

/// A query on its way to the worker.
pub(super) enum Asked {
    /// The worker gives the short queries of many callers one allocation.
    Short(SmallBytes),
    Other(Query),
}

impl Asked {
    #[inline]
    pub(super) fn weight(&self) -> Weight {
        match self {
            Self::Short(query) => Weight { count: 1, bytes: query.len() },
            Self::Other(query) => Weight::of(query.all(), Packing::NONE),
        }
    }

    #[inline]
    pub(super) fn into_query(self, buffer: &mut BytesMut) -> Query {
        match self {
            Self::Short(SmallBytes::Shared(query)) => Query::One(query),
            Self::Short(query) => {
                if buffer.capacity() < query.len() {
                    buffer.reserve(QUERY_BUFFER_BYTES);
                }
                buffer.extend_from_slice(&query);
                Query::One(buffer.split().freeze())
            }
            Self::Other(query) => query,
        }
    }
}

/// Whoever waits for a request that the host has taken.
pub(super) enum Caller {
    Proposal { reply: Reply, since: Time, weight: Weight },
    Read(Reader),
    Change(Responder<Result<Membership, ChangeError>>),
    Transfer(Responder<Result<NodeId, TransferError>>),
    Save(Responder<Result<Slot, SnapshotError>>),
    Sync(Responder<bool>),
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
            ReadReply::Charged(reply) => reply.is_closed(),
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
