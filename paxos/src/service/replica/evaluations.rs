//! Runs the queries of watches: equal ones once, and all at a pace that leaves the replica to other reads and to writes.

use std::{
    boxed::Box,
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::{
    error::ReadError,
    planted::{self, Bug},
    support::unwind::lock,
};

/// Half of the reads that a group admits under overload.
const MAX_RUNNING: u32 = 32;
/// Fewer queries run at a time if they take longer than this together.
const TARGET_LATENCY: Duration = Duration::from_millis(20);
/// Shorter than the deadline of a remote handle, which would take this node for dead.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(8);

/// A read whose callers share its results. They must keep polling, because they wait for each other.
#[derive(Default)]
pub(super) struct SharedRead<T> {
    started: AtomicU64,
    /// The number and the result of the last read.
    last: tokio::sync::Mutex<Option<(u64, Result<T, ReadError>)>>,
}

impl<T: Clone> SharedRead<T> {
    /// The result of a read that has started after this call, or the last one if it `is_current`.
    pub(super) async fn get<F: Future<Output = Result<T, ReadError>>>(
        &self,
        is_current: impl Fn(&T) -> bool,
        read: impl FnOnce() -> F,
    ) -> Result<T, ReadError> {
        let earlier = self.started.load(SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, result)) = &*last
            && (*number > earlier || result.as_ref().is_ok_and(is_current))
            && !planted::is(Bug::WatchesShareNothing)
        {
            return result.clone();
        }
        let number = self.started.fetch_add(1, SeqCst) + 1;
        // Boxed, because most watches are not reading.
        last.insert((number, Box::pin(read()).await)).1.clone()
    }
}

#[derive(Clone, Default)]
pub(super) struct Evaluated {
    pub(super) answer: Bytes,
    pub(super) hash: u64,
    /// The replica's epoch, and how many runs it had applied at least.
    pub(super) progress: (u64, u64),
}

/// The number of watches of a query, and their read.
type Watched = (usize, Arc<SharedRead<Evaluated>>);

pub(super) struct Evaluations {
    queries: Mutex<HashMap<Bytes, Watched>>,
    permits: Semaphore,
    /// The permits that a query takes.
    cost: AtomicU32,
    /// Queries wait here first, so that they pay the cost that applies when it is their turn.
    queue: tokio::sync::Mutex<()>,
}

/// One watch's part in the evaluation of its query.
pub(super) struct Share<'a> {
    evaluations: &'a Evaluations,
    query: &'a Bytes,
    pub(super) read: Arc<SharedRead<Evaluated>>,
}

impl Evaluations {
    pub(super) fn new() -> Self {
        Self {
            queries: Mutex::default(),
            permits: Semaphore::new(MAX_RUNNING as usize),
            cost: MAX_RUNNING.into(),
            queue: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn share<'a>(&'a self, query: &'a Bytes) -> Share<'a> {
        let mut queries = lock(&self.queries);
        let (count, read) = queries.entry(query.clone()).or_default();
        *count += 1;
        Share { evaluations: self, query, read: read.clone() }
    }

    pub(super) async fn paced<T>(
        &self,
        query: impl Future<Output = Result<T, ReadError>>,
    ) -> Result<T, ReadError> {
        let admitted = async {
            let _first = self.queue.lock().await;
            let cost = self.cost.load(SeqCst);
            (cost, self.permits.acquire_many(cost).await)
        };
        let overloaded = |_| ReadError::Overloaded { retry_after: Duration::from_secs(1) };
        let (cost, _permits) = timeout(MAX_QUEUE_TIME, admitted).await.map_err(overloaded)?;
        let began = Instant::now();
        let result = query.await;
        let fitting = (f64::from(cost) * began.elapsed().div_duration_f64(TARGET_LATENCY)).ceil() as u32;
        self.cost.store(fitting.clamp(cost.div_ceil(2), MAX_RUNNING), SeqCst);
        result
    }
}

impl Share<'_> {
    /// Frees the last answer, unless another watch may need it.
    pub(super) fn release_answer(&self) {
        // The other reference is the table's.
        if Arc::strong_count(&self.read) == 2
            && let Ok(mut last) = self.read.last.try_lock()
        {
            *last = None;
        }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut queries = lock(&self.evaluations.queries);
        match queries.get_mut(self.query) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => drop(queries.remove(self.query)),
        }
    }
}
