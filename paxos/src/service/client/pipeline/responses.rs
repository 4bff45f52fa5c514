//! The half of a pipeline that returns results and changes, by ascending position.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, sleep_until},
};

use super::{
    error::PipelineError,
    retry::Retry,
    sender::{IDLE_CAPACITY, Request, Sender},
};
use crate::{
    service::{
        client::{
            feed::{Change, Feed, FeedError},
            handle::Handle,
        },
        error::{Error, decode_answer},
        machine::position::Position,
    },
    typed::Service,
};

/// What [`Responses::next`] returns.
pub enum Response<S: Service, T = ()> {
    /// The tag and the reply of a call.
    Reply(T, S::Reply),
    /// The tag and the answer of a query.
    Answer(T, S::Answer),
    /// A command of any client, while the pipeline [follows](Responses::follow) the feed.
    Change(Change<S>),
}

/// The results of a [`Pipeline`](super::Pipeline)'s requests. Dropping this ends the pipeline; some first
/// calls of those without a response may still be executed.
pub struct Responses<S, T = ()> {
    handle: Handle<S>,
    /// `None` after an error.
    sender: Option<Sender>,
    queue: mpsc::UnboundedReceiver<Queued<T>>,
    capacity: Capacity,
    /// One for each request that the sender has received, until its response is returned.
    open: VecDeque<Open<T>>,
    /// That of the oldest request, which waits for the changes before it.
    result: Option<(Position, Bytes)>,
    feed: Option<Feed<S>>,
}

pub(super) struct Queued<T> {
    pub(super) tag: T,
    /// What it holds of the capacity.
    pub(super) bytes: usize,
    pub(super) request: Request,
}

struct Open<T> {
    tag: T,
    bytes: usize,
    is_query: bool,
}

/// Wakes the other half at the end.
struct Capacity(Arc<Semaphore>);

impl Drop for Capacity {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<S: Service, T> Responses<S, T> {
    pub(super) fn new(
        handle: Handle<S>,
        sender: Sender,
        queue: mpsc::UnboundedReceiver<Queued<T>>,
        capacity: Arc<Semaphore>,
    ) -> Self {
        Self {
            handle,
            sender: Some(sender),
            queue,
            capacity: Capacity(capacity),
            open: VecDeque::new(),
            result: None,
            feed: None,
        }
    }

    /// Also returns the [feed's](Feed) changes after a position, usually that of the last response, or no
    /// longer with `None`. Each then precedes the first reply or answer that includes it, and follows all
    /// others.
    pub fn follow(&mut self, after: Option<Position>) {
        if self.feed.as_ref().map(Feed::position) != after {
            self.feed = after.map(|after| Feed::new(&self.handle, after));
        }
    }

    /// Waits for the next response, and returns it with the position of its state. `None` once the other half
    /// is dropped, and all requests have their responses. Cancel safe.
    ///
    /// It waits for as long as the service is overloaded. Without a leader, a request fails after 10 to 20 s.
    ///
    /// # Errors
    ///
    /// Any error ends the pipeline.
    pub async fn next(&mut self) -> Result<Option<(Position, Response<S, T>)>, PipelineError> {
        let next = self.advance().await;
        if next.is_err() {
            self.sender = None;
            self.feed = None;
            self.capacity.0.close();
        }
        next
    }

    async fn advance(&mut self) -> Result<Option<(Position, Response<S, T>)>, PipelineError> {
        let Self { sender, queue, open, result, feed, .. } = self;
        let sender = sender.as_mut().ok_or(PipelineError::Ended)?;
        // While a request is open, its response may belong before the next change.
        while open.is_empty() {
            open.shrink_to(IDLE_CAPACITY);
            tokio::select! {
                biased;
                queued = queue.recv() => match queued {
                    Some(queued) => admit(queued, sender, open),
                    None => return Ok(None),
                },
                change = next_change(feed.as_mut(), None), if feed.is_some() => {
                    return Ok(change?.map(|change| changed(change, sender)));
                }
            }
        }
        let (position, bytes) = match result {
            Some(result) => result.clone(),
            None => poll_fn(|cx| poll_result(queue, sender, open, cx)).await?,
        };
        if feed.is_some() {
            *result = Some((position, bytes.clone()));
            if let Some(change) = next_change(feed.as_mut(), Some(position)).await? {
                return Ok(Some(changed(change, sender)));
            }
        }
        *result = None;
        let Open { tag, bytes: held, is_query } = open.pop_front().ok_or(PipelineError::Ended)?;
        self.capacity.0.add_permits(held);
        if is_query {
            return Ok(Some((position, Response::Answer(tag, decode_answer(&bytes)?))));
        }
        match Handle::<S>::decode(&bytes) {
            Ok(reply) => Ok(Some((position, Response::Reply(tag, reply)))),
            // The service has skipped the command by itself, which does not stop the next.
            Err(error) if error.is_safe_to_retry() && sender.has_calls_in_flight() => {
                Err(Error::Unknown.into())
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn admit<T>(Queued { tag, bytes, request }: Queued<T>, sender: &mut Sender, open: &mut VecDeque<Open<T>>) {
    open.push_back(Open { tag, bytes, is_query: matches!(request, Request::Query(..)) });
    sender.push(request);
}

/// Passes on all requests that have been submitted, and returns the result of the oldest.
fn poll_result<T>(
    queue: &mut mpsc::UnboundedReceiver<Queued<T>>,
    sender: &mut Sender,
    open: &mut VecDeque<Open<T>>,
    cx: &mut Context<'_>,
) -> Poll<Result<(Position, Bytes), PipelineError>> {
    loop {
        while let Ok(queued) = queue.try_recv() {
            admit(queued, sender, open);
        }
        let result = sender.poll_next(cx);
        if result.is_ready() {
            return result;
        }
        let Poll::Ready(Some(queued)) = queue.poll_recv(cx) else { return Poll::Pending };
        admit(queued, sender, open);
    }
}

/// Waits for a change, or returns the next one up to `end`.
async fn next_change<S: Service>(
    feed: Option<&mut Feed<S>>,
    end: Option<Position>,
) -> Result<Option<Change<S>>, FeedError> {
    let Some(feed) = feed else { return Ok(None) };
    loop {
        let outcome = match end {
            Some(end) => feed.next_until(end).await,
            None => feed.next().await.map(Some),
        };
        let Err(FeedError::Request(error)) = outcome else { return outcome };
        let now = Instant::now();
        sleep_until(Retry::default().after(error, now, now)?).await;
        // A quiet feed would not show that an outage has ended. This waits as long as a query does.
        match feed.confirm_leader().await {
            Err(error) if !error.is_overload() => return Err(error.into()),
            _ => {}
        }
    }
}

fn changed<S: Service, T>(change: Change<S>, sender: &mut Sender) -> (Position, Response<S, T>) {
    sender.saw(change.position);
    (change.position, Response::Change(change))
}

impl<S, T> fmt::Debug for Responses<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responses").field("open", &self.open.len()).finish_non_exhaustive()
    }
}

impl<S, T: fmt::Debug> fmt::Debug for Response<S, T>
where
    S: Service<Command: fmt::Debug, Reply: fmt::Debug, Answer: fmt::Debug>,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(tag, reply) => f.debug_tuple("Reply").field(tag).field(reply).finish(),
            Self::Answer(tag, answer) => f.debug_tuple("Answer").field(tag).field(answer).finish(),
            Self::Change(change) => change.fmt(f),
        }
    }
}
