//! The watches of one connection, on the client's side and on the node's.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    Reason,
    service::{Cursor, Endpoint, Error, UnavailableCause},
};
use serde_bytes::ByteBuf;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot},
    task::{AbortHandle, JoinSet},
};

use super::protocol::{Failure, MAX_WATCH_BYTES, Request, Response};
use crate::lock::locked;

type Outcome = Result<(ByteBuf, Cursor), Failure>;

/// The client's side.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    table: Mutex<Table>,
    has_requests: Notify,
}

#[derive(Debug, Default)]
struct Table {
    responders: BTreeMap<u64, oneshot::Sender<Outcome>>,
    unsent: BTreeMap<u64, Request>,
    cancelled: BTreeSet<u64>,
}

impl Waiting {
    /// Never returns if the connection breaks. Dropping it ends the watch at the node.
    pub(super) async fn watch(&self, id: u64, query: Bytes, after: Option<Cursor>) -> Outcome {
        struct Cancel<'a>(&'a Waiting, u64);

        impl Drop for Cancel<'_> {
            fn drop(&mut self) {
                let mut table = locked(&self.0.table);
                if table.responders.remove(&self.1).is_some() && table.unsent.remove(&self.1).is_none() {
                    table.cancelled.insert(self.1);
                    self.0.has_requests.notify_one();
                }
            }
        }

        let (responder, response) = oneshot::channel();
        let _cancel = Cancel(self, id);
        {
            let mut table = locked(&self.table);
            table.responders.insert(id, responder);
            table.unsent.insert(id, Request::Watch { id, query: ByteBuf::from(query), after });
        }
        self.has_requests.notify_one();
        response.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Waits for requests to send. Cancel safe.
    pub(super) async fn requests(&self) -> Vec<Request> {
        self.has_requests.notified().await;
        let Table { unsent, cancelled, .. } = &mut *locked(&self.table);
        let cancelled = std::mem::take(cancelled).into_iter().map(|id| Request::CancelWatch { id });
        cancelled.chain(std::mem::take(unsent).into_values()).collect()
    }

    pub(super) fn answer(&self, id: u64, outcome: Outcome) {
        if let Some(responder) = locked(&self.table).responders.remove(&id) {
            let _ = responder.send(outcome);
        }
    }
}

/// More than a replica admits, so only a client that reads no responses reaches it.
const MAX_SERVED: usize = 1 << 18;

/// The node's side. Dropping it ends the watches.
pub(super) struct Served {
    endpoint: Option<Arc<dyn Endpoint>>,
    max_query_bytes: usize,
    max_response_bytes: usize,
    /// Bounds the answers that the client has not read yet.
    unread: Arc<Semaphore>,
    tasks: JoinSet<u64>,
    running: BTreeMap<u64, AbortHandle>,
}

impl Served {
    pub(super) fn new(
        endpoint: Option<Arc<dyn Endpoint>>,
        max_query_bytes: usize,
        max_response_bytes: usize,
        max_unread: usize,
    ) -> Self {
        let unread = Arc::new(Semaphore::new(max_unread));
        Self {
            endpoint,
            max_query_bytes,
            max_response_bytes,
            unread,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
        }
    }

    /// `None` if the client has broken the protocol.
    pub(super) fn start(
        &mut self,
        id: u64,
        query: Bytes,
        after: Option<Cursor>,
        respond: impl FnOnce(Response, OwnedSemaphorePermit) + Send + 'static,
    ) -> Option<()> {
        while let Some(ended) = self.tasks.try_join_next() {
            let _ = ended.map(|id| self.running.remove(&id));
        }
        let is_within_limits =
            query.len() <= self.max_query_bytes && self.tasks.len().max(self.running.len()) < MAX_SERVED;
        let endpoint = self.endpoint.clone().filter(|_| is_within_limits)?;
        let unread = self.unread.clone();
        let max = self.max_response_bytes;
        let task = self.tasks.spawn(async move {
            if let Some((outcome, slot)) = answer(&*endpoint, query, after, unread).await {
                let result = match outcome {
                    Ok((answer, _)) if answer.len() > max => {
                        Err(Failure::TooLarge { bytes: answer.len(), max })
                    }
                    Ok((answer, cursor)) => Ok((ByteBuf::from(answer), cursor)),
                    Err(error) => Err(failure_of(&error)),
                };
                respond(Response::watched(id, result), slot);
            }
            id
        });
        self.running.insert(id, task);
        Some(())
    }

    pub(super) fn cancel(&mut self, id: u64) {
        self.running.remove(&id).inspect(AbortHandle::abort);
    }
}

fn failure_of(error: &Error) -> Failure {
    match (error, error.unavailable_cause()) {
        (Error::Rejected(why), _) => Failure::Rejected(why.clone()),
        // Overload is no reason to try another node.
        (_, Some(UnavailableCause::Overloaded)) => {
            Failure::Overloaded { retry_after: Duration::from_secs(1) }
        }
        (_, Some(UnavailableCause::ReadersBusy)) => Failure::ReadersBusy,
        (Error::Unavailable(why), Some(cause)) => Failure::Stopped(Reason::unavailable(cause, why.clone())),
        _ => Failure::Unknown,
    }
}

/// If the client is slow, a large answer is dropped, and the query runs again once it can be sent.
async fn answer(
    endpoint: &dyn Endpoint,
    query: Bytes,
    after: Option<Cursor>,
    unread: Arc<Semaphore>,
) -> Option<(Result<(Bytes, Cursor), Error>, OwnedSemaphorePermit)> {
    let outcome = endpoint.watch(query.clone(), after).await;
    if let Ok(slot) = unread.clone().try_acquire_owned() {
        return Some((outcome, slot));
    }
    let kept =
        Some(outcome).filter(|outcome| !matches!(outcome, Ok((answer, _)) if answer.len() > MAX_WATCH_BYTES));
    let slot = unread.acquire_owned().await.ok()?;
    match kept {
        Some(outcome) => Some((outcome, slot)),
        None => Some((endpoint.watch(query, None).await, slot)),
    }
}
