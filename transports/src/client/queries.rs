//! A connection's linearizable queries. Those that arrive together share a message and a deadline, but each is
//! answered as soon as its answer arrives.

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::oneshot, time::Instant};

use super::protocol::{Failure, Packed};
use crate::lock::locked;

/// A batch has the deadline of its first query, which costs the others at most this much of their time.
const MAX_DEADLINE_SPREAD: Duration = Duration::from_millis(10);

/// `None` if the deadline has passed.
pub(super) type Answer = Option<Result<Bytes, Failure>>;

/// Collects queries into batches.
#[derive(Debug)]
pub(super) struct Batches {
    newest: Mutex<Weak<Mutex<Option<Batch>>>>,
    max_queries: usize,
    max_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) queries: Packed,
    pub(super) deadline: Instant,
    callers: Vec<Option<oneshot::Sender<Answer>>>,
}

/// A batch that further queries may join until it is closed. Dropping it fails its queries.
pub(super) struct OpenBatch(Arc<Mutex<Option<Batch>>>);

/// The callers of a batch that has been sent. Each is answered once.
#[derive(Clone, Debug)]
pub(super) struct Callers(Arc<Mutex<Vec<Option<oneshot::Sender<Answer>>>>>);

impl Batches {
    pub(super) const fn new(max_queries: usize, max_bytes: usize) -> Self {
        Self { newest: Mutex::new(Weak::new()), max_queries, max_bytes }
    }

    pub(super) const fn takes(&self, query: &[u8]) -> bool {
        Packed::LENGTH_BYTES + query.len() <= self.max_bytes
    }

    /// Also returns the batch if the query begins a new one, which the caller must then send.
    pub(super) fn add(
        &self,
        query: &[u8],
        deadline: Instant,
    ) -> (oneshot::Receiver<Answer>, Option<OpenBatch>) {
        let (caller, answer) = oneshot::channel();
        let mut newest = locked(&self.newest);
        if let Some(open) = newest.upgrade()
            && let Some(batch) = locked(&open).as_mut()
            && batch.callers.len() < self.max_queries
            && batch.queries.bytes() + Packed::LENGTH_BYTES + query.len() <= self.max_bytes
            && deadline.max(batch.deadline) - deadline.min(batch.deadline) <= MAX_DEADLINE_SPREAD
        {
            batch.queries.push(query);
            batch.callers.push(Some(caller));
            return (answer, None);
        }
        let mut queries = Packed::default();
        queries.push(query);
        let open = Arc::new(Mutex::new(Some(Batch { queries, deadline, callers: vec![Some(caller)] })));
        *newest = Arc::downgrade(&open);
        (answer, Some(OpenBatch(open)))
    }
}

impl OpenBatch {
    pub(super) fn close(self) -> Option<(Batch, Callers)> {
        let mut batch = locked(&self.0).take()?;
        let callers = Callers(Arc::new(Mutex::new(std::mem::take(&mut batch.callers))));
        Some((batch, callers))
    }
}

impl Callers {
    pub(super) fn count(&self) -> usize {
        locked(&self.0).len()
    }

    pub(super) fn answer(&self, index: usize, answer: Result<Bytes, Failure>) {
        if let Some(caller) = locked(&self.0).get_mut(index).and_then(Option::take) {
            let _ = caller.send(Some(answer));
        }
    }

    /// Answers all that have had no answer.
    pub(super) fn end(&self, answer: &Answer) {
        locked(&self.0)
            .iter_mut()
            .filter_map(Option::take)
            .for_each(|caller| _ = caller.send(answer.clone()));
    }
}
