//! Follows the answer to a query.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::{
    endpoint::{Cursor, Endpoint, hash},
    error::{Error, decode_answer},
};
use crate::typed::Service;

/// Keeps a caller that retries at once from spinning.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The current answer to a query, and then each later one; see [`Handle::watch`](super::Handle::watch).
///
/// It never goes backward or misses the final state, through failovers, snapshots and restarts. Nothing is buffered, so
/// a slow reader skips intermediate answers and delays nobody. A [`Feed`](super::Feed) returns every change instead.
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
}

impl Waiter {
    pub(super) const fn new(endpoint: Arc<dyn Endpoint>) -> Self {
        Self { endpoint, cursor: None, retry_at: None }
    }

    /// Lets the next call return at once, as it must for another query.
    pub(super) const fn forget_answer(&mut self) {
        if let Some(cursor) = &mut self.cursor {
            cursor.seen = None;
        }
    }

    /// Starts again with a linearizable read, after a pause.
    pub(super) fn fail(&mut self) {
        self.cursor = None;
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
    }

    pub(super) async fn next(&mut self, query: Bytes) -> Result<Bytes, Error> {
        if let Some(time) = self.retry_at {
            sleep_until(time).await;
            self.retry_at = None;
        }
        loop {
            match self.endpoint.watch(query.clone(), self.cursor).await {
                Ok((answer, cursor)) => {
                    self.cursor = Some(cursor);
                    return Ok(answer);
                }
                Err(Error::Unavailable(_)) if self.cursor.is_some() => self.cursor = None,
                Err(error) => {
                    self.fail();
                    return Err(error);
                }
            }
        }
    }
}
