//! Follows the answer to a query.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};
use tracing::Instrument as _;

use super::endpoint::{Cursor, Endpoint, hash};
use crate::{
    cause::UnavailableCause,
    planted::{self, Bug},
    service::error::{Error, decode_answer},
    support::tasks::spawn,
    typed::Service,
};

/// Keeps a caller that retries at once from spinning.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// An answer that its caller has not taken yet is replaced at most this often.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The current answer to a query, and then each later one; see [`Handle::watch`](crate::service::Handle::watch).
///
/// It never goes backward or misses the final state, through failovers, snapshots and restarts. Nothing is buffered, so
/// a slow reader skips intermediate answers and delays nobody. A [`Feed`](crate::service::Feed) returns every change instead.
pub struct Watch<S> {
    waiter: Waiter,
    query: Result<Bytes, Error>,
    /// The hash of the last answer that was returned, unless an error has followed.
    returned: Option<u64>,
    service: PhantomData<fn(S)>,
}

impl<S: Service> Watch<S> {
    pub(super) const fn new(endpoint: Arc<dyn Endpoint>, query: Result<Bytes, Error>) -> Self {
        Self { waiter: Waiter::new(endpoint), query, returned: None, service: PhantomData }
    }

    /// The first call is a linearizable query. Each later one waits until the serialized answer differs. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](Error::Unavailable) if the watch is cut off from the majority, or its node shuts down. The last
    /// answer may then be outdated. Call this again, which returns the current answer even if it is the same.
    pub async fn next(&mut self) -> Result<S::Answer, Error> {
        loop {
            let answer = self.waiter.next(self.query.clone()?).await.inspect_err(|_| self.returned = None)?;
            let hash = hash(&answer);
            if self.returned.replace(hash) != Some(hash) {
                return decode_answer(&answer);
            }
        }
    }
}

impl<S> fmt::Debug for Watch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// Returns answers from states that never go backward. They may repeat.
pub(super) struct Waiter {
    endpoint: Arc<dyn Endpoint>,
    cursor: Option<Cursor>,
    retry_at: Option<Instant>,
    request: Option<Request>,
}

impl Waiter {
    pub(super) const fn new(endpoint: Arc<dyn Endpoint>) -> Self {
        Self { endpoint, cursor: None, retry_at: None, request: None }
    }

    /// Lets the next call return at once, as it must for another query.
    pub(super) fn forget_query(&mut self) {
        self.request = None;
        if let Some(cursor) = &mut self.cursor {
            cursor.seen = None;
        }
    }

    pub(super) fn endpoint(&self) -> &dyn Endpoint {
        &*self.endpoint
    }

    /// Starts again with a linearizable read, after a pause.
    pub(super) fn fail(&mut self) {
        self.cursor = None;
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
    }

    /// After a call that was cancelled, `query` must be the same, unless it is
    /// [forgotten](Self::forget_query).
    pub(super) async fn next(&mut self, query: Bytes) -> Result<Bytes, Error> {
        if let Some(time) = self.retry_at {
            sleep_until(time).await;
            self.retry_at = None;
        }
        self.request.take_if(|_| planted::is(Bug::InterruptedWatchStartsAgain));
        let request =
            self.request.get_or_insert_with(|| Request::spawn(self.endpoint.clone(), query, self.cursor));
        // If the task ends without an outcome, the initial one is right.
        let _ = request.outcome.changed().await;
        let outcome = request.outcome.borrow().clone();
        self.request = None;
        let (answer, cursor) = outcome.inspect_err(|_| self.fail())?;
        self.cursor = Some(cursor);
        Ok(answer)
    }
}

/// Runs in a task, so that its timeouts elapse and it holds up nobody while its caller does something else.
struct Request {
    task: JoinHandle<()>,
    outcome: watch::Receiver<Result<(Bytes, Cursor), Error>>,
}

impl Request {
    fn spawn(endpoint: Arc<dyn Endpoint>, query: Bytes, mut cursor: Option<Cursor>) -> Self {
        let (sender, outcome) =
            watch::channel(Err(Error::unavailable(UnavailableCause::Stopped, "the watch's task has ended")));
        let is_established = cursor.is_some();
        let follow = async move {
            loop {
                match endpoint.watch(query.clone(), cursor).await {
                    Ok(answer) => {
                        cursor = Some(answer.1);
                        let _ = sender.send(Ok(answer));
                        sleep(REFRESH_INTERVAL).await;
                    }
                    Err(Error::Unavailable(_)) if cursor.is_some() => cursor = None,
                    // Other clients cause it, so it must not end a watch.
                    Err(error) if is_established && error.is_overload() => sleep(RETRY_DELAY).await,
                    Err(error) => return drop(sender.send(Err(error))),
                }
            }
        };
        Self { task: spawn(follow.in_current_span()), outcome }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.task.abort();
    }
}
